//! Starting a membership: init, join, and init with `--force-new-cluster`.

use super::{
    Member, Membership,
    errors::{
        MEMBER_ALREADY, NO_MEMBER, WORKER, not_a_manager, still_joining, unavailable, unknown,
    },
    join_state::JoinState,
    join_task::{JoinRequest, JoinTask},
};
use crate::{
    addresses::{advertise, remotes},
    host_check::DATA_PATH_PORT,
    record::Record,
    role,
};
use anyhow::Result;
use shoal_api::Swarm;
use shoal_identity::{CertificateDir, NodeCertificate, chain};
use shoal_manager::{InitRequest, Manager, ManagerConfig};
use shoal_model::{Availability, ControlError, ErrorKind, Role, docker};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long init and join wait until the leader has answered this node (Docker's
/// `swarmConnectTimeout`). The attempt continues after that.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

impl Membership {
    /// Creates a cluster with this node as its only manager, or recreates it from this manager's
    /// state.
    pub(super) async fn init_cluster(
        &self,
        request: docker::SwarmInitRequest,
        availability: Availability,
    ) -> Result<String, ControlError> {
        let _changing = self.changing.lock().await;
        if let (Some(true), Some(member)) = (request.force_new_cluster, self.member()) {
            self.check_unchanged(&member, &request).await?;
            let spec = request.spec.clone().unwrap_or_default();
            let node_id = self.force_new_cluster(member, request).await?;
            self.apply_options(&node_id, &spec, availability).await?;
            return Ok(node_id);
        }
        self.not_member()?;
        let record = self
            .new_record(
                request.listen_addr.clone(),
                request.advertise_addr.clone(),
                request.data_path_addr.clone(),
                &[],
            )
            .await?;
        let (listen, advertised) = (record.listen(), record.advertise);
        self.check_control_ports(listen, advertised)?;
        // The manager refuses a number that is no port.
        let asked = request.data_path_port.filter(|port| *port != 0);
        if let Ok(port) = asked.map_or(Ok(DATA_PATH_PORT), u16::try_from) {
            self.check_data_path_port(port)?;
        }
        let config = self.manager_config(listen, advertised);
        let host_networks = self.host.plane.host_networks().await.map_err(unknown)?;
        let request = InitRequest { request, availability, host_networks };
        let manager = Manager::init(config, request).await?;
        let node_id = manager.node_id().to_owned();
        let port = manager.store().read(|s| s.cluster.as_ref().map(|c| c.data_path_port));
        let record = Record {
            data_path_port: port.unwrap_or_default(),
            managers: vec![advertised],
            ..record
        };
        let certificate = manager.certificate();
        let started = match self.save_state(&record, &certificate) {
            Ok(()) => self.start(record, certificate, (Some(manager), None), None).await,
            Err(error) => {
                manager.shutdown().await;
                Err(error)
            }
        };
        if let Err(error) = started {
            self.remove_state().map_err(unknown)?;
            return Err(unknown(error));
        }
        self.wait_until_connected().await?;
        Ok(node_id)
    }

    /// Makes this manager the only one of its cluster. Its agent and its tasks continue.
    async fn force_new_cluster(
        &self,
        member: Arc<Member>,
        request: docker::SwarmInitRequest,
    ) -> Result<String, ControlError> {
        let certificate = NodeCertificate::clone(&member.certificate.borrow());
        if certificate.identity().role != Role::Manager {
            return Err(not_a_manager(WORKER));
        }
        let record = &member.record;
        if let Some(asked) = request.advertise_addr.filter(|addr| !addr.is_empty()) {
            let advertised = advertise(&self.host.links, &asked, member.listen()).await?;
            if advertised != record.advertise {
                let text = format!(
                    "this node is known by {}, and --force-new-cluster cannot change that: leave out \
                     --advertise-addr",
                    record.advertise
                );
                return Err(ControlError::new(ErrorKind::InvalidArgument, text));
            }
        }
        member.stop_role_task().await;
        if let Some(manager) = member.manager() {
            member.set_manager(None);
            manager.shutdown().await;
        }
        let config = self.manager_config(member.listen(), record.advertise);
        let config = ManagerConfig { unlock_key: member.unlock_key(), ..config };
        let forced = Manager::force_new_cluster(config, certificate).await;
        let node_id = match forced {
            Ok(manager) => {
                let node_id = manager.node_id().to_owned();
                member.set_manager(Some(manager));
                Ok(node_id)
            }
            Err(error) => {
                // The role task starts the manager again, with the store that it has.
                member.set_start_error(Some(role::explain_start_error(&error)));
                Err(error.into())
            }
        };
        self.start_role_task(&member);
        node_id
    }

    /// Joins an existing cluster. If that takes long, returns an error and continues in the
    /// background.
    pub(super) async fn join_cluster(
        &self,
        request: docker::SwarmJoinRequest,
        availability: Availability,
    ) -> Result<(), ControlError> {
        let _changing = self.changing.lock().await;
        self.not_member()?;
        let given = request.remote_addrs.unwrap_or_default();
        let managers = remotes(&given).await?;
        let record = self
            .new_record(
                request.listen_addr,
                request.advertise_addr,
                request.data_path_addr,
                &managers,
            )
            .await?;
        if record.advertise.ip().is_loopback() || record.data_path.is_loopback() {
            let text = "a node that joins others needs an address they can reach: choose another \
                        --advertise-addr";
            return Err(ControlError::new(ErrorKind::InvalidArgument, text));
        }
        self.check_control_ports(record.listen(), record.advertise)?;
        let record = Record { manager_names: crate::addresses::names(&given)?, ..record };
        let token = request.join_token.unwrap_or_default();
        let request = JoinRequest { managers, token, availability, record };
        let membership = self.this.upgrade().expect("a membership is always in an Arc");
        let join_task = JoinTask::start(membership, request);
        let mut state = join_task.state();
        *self.join_task.lock() = Some(join_task);
        let limit = shoal_common::timer("SHOAL_JOIN_TIMEOUT", CONNECT_TIMEOUT);
        // After a timeout the state is still pending.
        let _ = timeout(limit, state.wait_for(|state| !state.is_pending())).await;
        let state = state.borrow().clone();
        match state {
            JoinState::Complete => Ok(()),
            JoinState::Failed(error) => {
                // The user has the error now, and may join at once with another token.
                self.join_task.lock().take();
                Err(error)
            }
            JoinState::Pending { .. } => Err(still_joining(&self.info().error)),
        }
    }

    /// Starts a new member. A manager first joins the Raft cluster.
    pub(super) async fn start_joined(
        &self,
        record: Record,
        certificate: NodeCertificate,
        managers: &[SocketAddr],
    ) -> Result<()> {
        self.save_state(&record, &certificate)?;
        let manager = match (certificate.identity().role, record.listen) {
            (Role::Manager, Some(listen)) => {
                let config = self.manager_config(listen, record.advertise);
                match Manager::join(config, certificate.clone(), managers).await {
                    Err(error) if error.is_unfinished() => {
                        tracing::warn!("{}; trying again", chain(&error));
                        None // the role task joins again
                    }
                    joined => Some(joined?),
                }
            }
            _ => None,
        };
        self.start(record, certificate, (manager, None), None).await
    }

    /// [`Record::new`], with the daemon's default for the advertised address.
    pub(super) async fn new_record(
        &self,
        listen_addr: Option<String>,
        advertise_addr: Option<String>,
        data_path_addr: Option<String>,
        managers: &[SocketAddr],
    ) -> Result<Record, ControlError> {
        let asked = advertise_addr.filter(|a| !a.is_empty());
        let asked = asked.or_else(|| self.host.default_advertise.clone());
        Record::new(&self.host.links, listen_addr, asked, data_path_addr, managers).await
    }

    pub(super) fn not_member(&self) -> Result<(), ControlError> {
        let joining = self.join_task.lock().is_some();
        let waits = self.locked().is_some() || self.suspended().is_some();
        match joining || waits || self.member().is_some() {
            false => Ok(()),
            true => Err(unavailable(MEMBER_ALREADY)),
        }
    }

    /// Saves everything that a restart needs. The record is written last, because it makes the node
    /// a member.
    fn save_state(&self, record: &Record, certificate: &NodeCertificate) -> Result<()> {
        CertificateDir::new(&self.host.data_root).save(certificate)?;
        record.save(&self.host.state_dir)
    }

    /// Waits for the session with the leader. Docker, too, answers only then.
    async fn wait_until_connected(&self) -> Result<(), ControlError> {
        let member = self.member().ok_or_else(|| not_a_manager(NO_MEMBER))?;
        let connected = member.agent.connected(CONNECT_TIMEOUT).await;
        connected.map_err(|error| still_joining(&format!("{error:#}")))
    }
}
