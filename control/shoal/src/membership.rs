//! This node's membership in a cluster. A member has an agent, and a manager also has the manager
//! part.
//!
//! One lock serialises init, join and leave. All other calls use the present membership without it.
//! A join has a task of its own, which may outlast the call ([`join_task`]). Each member has a task
//! that applies the role and certificate that the cluster requires ([`crate::role`]). One task
//! follows the host's address ([`following`]).

mod autolock;
mod balancing;
mod bans;
mod diagnosis;
mod errors;
mod following;
mod forced;
mod join;
mod join_state;
mod join_task;
mod leave;
mod member;
mod nodes;
mod overlay;
mod ports;
mod resume;
mod swarm;

pub(crate) use member::Member;

use crate::{description::description, presence, record::Record, role, traffic::TrafficReaders};
use anyhow::Result;
use errors::{
    LOCKED, NO_SWARM, PREPARED, WORKER, is_locked, is_wrong_key, not_a_manager, not_resumed,
    unavailable,
};
use join_task::JoinTask;
use parking_lot::{Mutex, MutexGuard, RwLock};
use resume::Suspended;
use shoal_agent::{Agent, AgentConfig};
use shoal_api::DaemonInfo;
use shoal_common::{spawn, supervised};
use shoal_containers::Runtime;
use shoal_identity::{CertificateDir, Dialer, KeyLock, NodeCertificate, RelayHandler};
use shoal_image_sharing::Exchange;
use shoal_images::ImageStore;
use shoal_links::Links;
use shoal_manager::{Control, Manager, ManagerConfig};
use shoal_model::{ControlError, NodeDescription, Role};
use shoal_network::NodePlane;
use shoal_node_server::PeerServer;
use shoal_registry::Puller;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};
use tokio::sync::watch;

/// The host's part of the configuration, which does not depend on the membership.
pub(crate) struct Host {
    /// Directory of the cluster's state.
    pub(crate) state_dir: PathBuf,
    pub(crate) data_root: PathBuf,
    /// A unix socket of the API, as for `--host`.
    pub(crate) api_host: String,
    /// The API's certificate, if a socket has TLS.
    pub(crate) api_tls: Option<Arc<shoal_api::ServerTls>>,
    /// The node's data plane, also without a cluster.
    pub(crate) plane: Arc<NodePlane>,
    /// Default address or interface to advertise.
    pub(crate) default_advertise: Option<String>,
    pub(crate) has_secrets_on_disk: bool,
    pub(crate) daemon: Arc<DaemonInfo>,
    pub(crate) runtime: Runtime,
    pub(crate) images: Arc<ImageStore>,
    pub(crate) puller: Arc<Puller>,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) server: Arc<PeerServer>,
    pub(crate) dialer: Dialer,
    pub(crate) relay: RelayHandler,
    pub(crate) links: Links,
    pub(crate) traffic: Arc<TrafficReaders>,
}

/// This node's membership.
pub(crate) struct Membership {
    host: Host,
    member: RwLock<Option<Arc<Member>>>,
    /// The membership of a locked manager that waits for its unlock key.
    locked: Mutex<Option<Record>>,
    /// A membership that could not be resumed yet.
    suspended: Mutex<Option<Suspended>>,
    /// The last join, until the node leaves. It may still try to join, or may have failed.
    join_task: Mutex<Option<JoinTask>>,
    changing: tokio::sync::Mutex<()>,
    /// For tasks that outlast the call that starts them.
    this: Weak<Membership>,
}

impl Membership {
    /// Starts the membership in `record`. `unlock_key` opens the sealed files of a locked manager.
    async fn start_member(&self, record: Record, unlock_key: Option<String>) -> Result<()> {
        let lock = unlock_key.as_deref().map(KeyLock::of);
        let dir = CertificateDir::new(&self.host.data_root);
        let Some(certificate) = dir.load_with(lock.as_ref())? else {
            let state = self.host.state_dir.display();
            anyhow::bail!(
                "{state} says this node is in a cluster, but its certificate is gone; restore {}",
                dir.path().display(),
            )
        };
        let manager = self.restart_manager(&record, &certificate, unlock_key.clone()).await;
        let (manager, start_error) = match manager {
            Ok(manager) => (manager, None),
            Err(error) if is_locked(&error) || is_wrong_key(&error) => return Err(error),
            // The containers on this node must not wait until the disk has room or the store is
            // restored. The role task starts the manager then.
            Err(error) => {
                let reason = match Manager::check_free_space(&self.host.state_dir).await {
                    Err(full) => role::explain_start_error(&full),
                    Ok(()) => role::explain_start_error(error.as_ref()),
                };
                tracing::error!("{reason}; the daemon starts without it ({error:#})");
                (None, Some(reason))
            }
        };
        self.start(record, certificate, (manager, start_error), unlock_key).await
    }

    /// Restarts the manager part of an earlier daemon. The role task completes an interrupted
    /// promotion; an interrupted demotion is completed here.
    async fn restart_manager(
        &self,
        record: &Record,
        certificate: &NodeCertificate,
        unlock_key: Option<String>,
    ) -> Result<Option<Manager>> {
        if certificate.identity().role == Role::Worker {
            role::remove_store(&self.host.state_dir)?;
            return Ok(None);
        }
        let config = self.manager_config(record.listen(), record.advertise);
        let config = ManagerConfig { unlock_key, ..config };
        match Manager::restart(config, certificate.clone()).await {
            Ok(manager) => Ok(Some(manager)),
            Err(error) if error.is_missing_store() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Starts the agent and sets the membership. The manager part may be missing, with the reason.
    async fn start(
        &self,
        record: Record,
        certificate: NodeCertificate,
        (manager, start_error): (Option<Manager>, Option<String>),
        unlock_key: Option<String>,
    ) -> Result<()> {
        if unlock_key.is_some() && self.host.has_secrets_on_disk {
            tracing::warn!(
                "autolock does not protect the secrets that --secrets-on-disk saves on this \
                 manager: remove that option, or encrypt the disk"
            );
        }
        let certificate = watch::Sender::new(Arc::new(certificate));
        let api_tls = self.host.api_tls.clone();
        let config = AgentConfig {
            state_dir: self.host.state_dir.clone(),
            plane: Arc::clone(&self.host.plane),
            certificate: certificate.subscribe(),
            api_certificate_ends: Arc::new(move || {
                api_tls.as_ref()?.near_end(shoal_manager::clock::now())
            }),
            managers: record.managers.clone(),
            manager_names: record.manager_names.clone(),
            description: NodeDescription {
                control_addr: Some(record.advertise),
                other_addr: record.other_addr(),
                listen_port: Some(record.listen().port()).filter(|p| *p != record.advertise.port()),
                ..description(&self.host.daemon)
            },
            images: Arc::clone(&self.host.images),
            puller: Arc::clone(&self.host.puller),
            exchange: Arc::clone(&self.host.exchange),
            server: Arc::clone(&self.host.server),
            dialer: self.host.dialer.clone(),
            listen: record.listen(),
            control_addr: record.advertise,
            own_manager: record.own_manager(),
            data_path_addr: record.local(),
            overlay_endpoint: SocketAddr::new(
                record.data_path,
                record.public_port.unwrap_or(record.data_path_port),
            ),
            data_path_port: record.data_path_port,
            has_secrets_on_disk: self.host.has_secrets_on_disk,
            wants_spans: self.host.traffic.spans.is_some(),
        };
        let agent = match Agent::start(config, self.host.runtime.clone()).await {
            Ok(agent) => agent,
            Err(error) => {
                if let Some(manager) = manager {
                    manager.shutdown().await;
                }
                return Err(error);
            }
        };
        spawn(Arc::clone(&self.host.traffic).read(agent.traffic()));
        let member = Arc::new(Member {
            record,
            certificate,
            manager: RwLock::new(manager),
            start_error: Mutex::new(start_error),
            join_error: Mutex::default(),
            agent,
            unlock_key: Mutex::new(unlock_key),
            role_task: Mutex::default(),
        });
        self.start_role_task(&member);
        *self.member.write() = Some(member);
        Ok(())
    }

    /// Starts the task that applies the member's role and certificate.
    fn start_role_task(&self, member: &Arc<Member>) {
        let context = (Arc::clone(member), role::RoleContext::of(&self.host));
        let run = |(member, context)| role::run(member, context);
        let role_task = spawn(supervised("role and certificate", context, run));
        *member.role_task.lock() = Some(role_task);
    }

    /// Ends agent and manager. Containers, traffic and DNS continue.
    pub(crate) async fn shutdown(&self) {
        // An attempt to resume holds the lock.
        let suspended = self.suspended.lock().take();
        if let Some(suspended) = suspended {
            suspended.abort().await;
        }
        let _changing = self.changing.lock().await;
        let join_task = self.join_task.lock().take();
        if let Some(join_task) = join_task {
            join_task.abort().await;
        }
        let member = self.member.write().take();
        let Some(member) = member else { return };
        member.stop_role_task().await;
        member.agent.shutdown(presence::farewell().await).await;
        if let Some(manager) = member.manager() {
            manager.shutdown().await;
        }
    }

    /// Calls `look` with the agent, if there is one.
    pub(crate) fn with_agent<R>(&self, look: impl FnOnce(&Agent) -> R) -> Option<R> {
        self.member().map(|member| look(&member.agent))
    }

    /// Calls `look` with the manager, if there is one.
    pub(crate) fn with_manager<R>(&self, look: impl FnOnce(&Manager) -> R) -> Option<R> {
        self.member().and_then(|member| member.manager().as_ref().map(look))
    }

    pub(crate) fn data_root(&self) -> &Path {
        &self.host.data_root
    }

    pub(crate) fn api_tls(&self) -> Option<&shoal_api::ServerTls> {
        self.host.api_tls.as_deref()
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.host.runtime
    }

    pub(crate) fn traffic(&self) -> &TrafficReaders {
        &self.host.traffic
    }

    /// Sends changed labels of the daemon to the managers.
    pub(crate) fn set_engine_labels(&self, labels: BTreeMap<String, String>) {
        self.with_agent(|agent| agent.set_engine_labels(labels));
    }

    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.member.read().clone()
    }

    fn manager(&self) -> Result<Manager, ControlError> {
        let member = self.member().ok_or_else(|| self.absent(NO_SWARM))?;
        member.manager().ok_or_else(|| match member.certificate.borrow().identity().role {
            Role::Manager => match member.start_error().or_else(|| member.join_error()) {
                Some(reason) => not_a_manager(&format!("{PREPARED} {reason}")),
                None => not_a_manager(PREPARED),
            },
            Role::Worker => not_a_manager(WORKER),
        })
    }

    /// The error for calls that need a membership, while there is none. `otherwise` is for a node
    /// that is in no cluster.
    fn absent(&self, otherwise: &str) -> ControlError {
        if self.locked().is_some() {
            return unavailable(LOCKED);
        }
        match self.suspended() {
            Some(reason) => unavailable(&not_resumed(&reason)),
            None => not_a_manager(otherwise),
        }
    }

    /// The control API of the cluster.
    fn control(&self) -> Result<Control, ControlError> {
        Ok(self.manager()?.control())
    }

    fn locked(&self) -> MutexGuard<'_, Option<Record>> {
        self.locked.lock()
    }

    /// Whether the disk says that this host is in no cluster.
    pub(crate) fn is_unrecorded(&self) -> bool {
        matches!(Record::load(&self.host.state_dir), Ok(None))
    }

    fn manager_config(&self, listen: SocketAddr, advertise: SocketAddr) -> ManagerConfig {
        let state_dir = self.host.state_dir.clone();
        let routes = self.host.server.routes();
        ManagerConfig {
            state_dir,
            listen,
            advertise,
            unlock_key: None,
            routes,
            dialer: self.host.dialer.clone(),
            relay: self.host.relay.clone(),
            api_host: self.host.api_host.clone(),
            features: crate::features::of_managers(),
        }
    }
}
