//! Configuration and shared state of a session, and connecting to a manager.
use super::{INITIAL_TIMING, families::routable};
use crate::managers::{self, Attempt, Handshake, ManagerSelector};
use anyhow::{Context, Result, bail};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use shoal_common::{Backoff, boxed, spawn_blocking};
use shoal_identity::{
    ConnectTimeouts, IdentityError, NodeCertificate, client_config, connect_measured,
};
use shoal_model::{NodeDescription, Role};
use shoal_rpc::{
    Announcement, LeaveRequest, ManagersInfo, announcement::News,
    dispatcher_client::DispatcherClient,
};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Response, Status, transport::Channel};

/// Usual timeout for connecting to a manager. It is short because there may be others to try.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Round trips of connecting: TCP, TLS, and the manager's first bytes.
const CONNECT_ROUND_TRIPS: u32 = 3;
/// Connecting that shows a longer round trip has lost a packet, or the manager was busy.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(400);
/// Round trips are reported in these steps, so that few sessions change the node's description.
const ROUND_TRIP_STEP_MS: u32 = 50;
/// Round trips that are added to the timeout of a call: four for each of two managers, the leader's
/// own calls, and lost packets.
const CALL_ROUND_TRIPS: u32 = 16;
/// How long a node that leaves waits for a manager's answer.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node's heartbeats end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Farewell {
    /// Containers and traffic go on, and the next daemon will take them over.
    DaemonEnds,
    /// All containers are about to be stopped.
    HostShutsDown,
}

/// Configuration and shared state of a session.
#[derive(Clone)]
pub struct SessionConfig {
    pub(crate) selector: Arc<Mutex<ManagerSelector>>,
    /// File that keeps the managers for the next daemon, if there is one. Locked during a write.
    pub(crate) managers_file: Option<Arc<Mutex<PathBuf>>>,
    /// The present certificate. An open connection keeps the one with which it was made.
    pub(crate) certificate: watch::Receiver<Arc<NodeCertificate>>,
    /// The role that the managers want this node to have.
    pub(crate) role: watch::Sender<Option<Role>>,
    /// What the managers require of its certificate.
    pub(crate) tls: watch::Sender<DesiredTls>,
    pub(crate) description: watch::Sender<NodeDescription>,
    /// WireGuard public key, base64.
    pub(crate) public_key: String,
    pub(crate) data_path_addr: String,
    pub(crate) data_path_port: u16,
    /// The address that this node advertises, and the one at which it reaches its own manager.
    pub(crate) own_manager: Option<(SocketAddr, SocketAddr)>,
}

/// A connection to a manager.
pub(super) struct Connection {
    pub(super) channel: Channel,
    /// The certificate that this node has shown.
    pub(super) certificate: Arc<NodeCertificate>,
    distance: Duration,
    round_trip: Duration,
}

/// What the managers require of a node's TLS.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DesiredTls {
    /// The roots to trust, PEM. `None` until a manager has sent them.
    pub trusted_roots: Option<String>,
    /// Incremented whenever a manager sends roots.
    pub roots_version: u64,
    /// Digest of the root that is to sign the node's certificate. `None`: any trusted one.
    pub signing_root: Option<String>,
    /// Incremented whenever a manager asks for a renewal.
    pub renewals: u64,
}

impl SessionConfig {
    /// For a node that starts with `managers` and saves none on disk.
    pub fn new(
        certificate: watch::Receiver<Arc<NodeCertificate>>,
        managers: &[SocketAddr],
        description: NodeDescription,
        public_key: String,
    ) -> SessionConfig {
        SessionConfig {
            selector: Arc::new(Mutex::new(ManagerSelector::new(Vec::new(), managers))),
            managers_file: None,
            certificate,
            role: watch::Sender::new(None),
            tls: watch::Sender::default(),
            description: watch::Sender::new(description),
            public_key,
            data_path_addr: String::new(),
            data_path_port: 0,
            own_manager: None,
        }
    }

    /// For calls of a node whose agent does not run, with the managers that it has saved in
    /// `state_dir`.
    pub fn saved(
        state_dir: &Path,
        certificate: NodeCertificate,
        managers: &[SocketAddr],
    ) -> SessionConfig {
        let certificate = watch::Sender::new(Arc::new(certificate)).subscribe();
        let saved = managers::load_managers(&state_dir.join(managers::MANAGERS_FILE));
        SessionConfig {
            selector: Arc::new(Mutex::new(ManagerSelector::new(saved, managers))),
            ..SessionConfig::new(certificate, &[], NodeDescription::default(), String::new())
        }
    }

    /// Lets a manager connect to itself at `local` instead of the address that it advertises.
    pub fn with_own_manager(self, advertised: SocketAddr, local: SocketAddr) -> SessionConfig {
        SessionConfig { own_manager: Some((advertised, local)), ..self }
    }

    /// Whether this node knows a manager on another node.
    pub fn has_other_manager(&self) -> bool {
        let own = self.certificate.borrow().identity().node_id.clone();
        let selector = self.selector();
        // A manager without an id was only named when the node joined.
        let named = selector.all().iter().any(|manager| manager.id == own);
        selector.all().iter().any(|manager| manager.id != own && !(named && manager.id.is_empty()))
    }

    /// Tells the leader why no more heartbeats follow. Returns whether it has heard that within
    /// `limit`; if not, it treats the node as any silent one.
    #[boxed]
    pub async fn say(&self, farewell: Farewell, limit: Duration) -> bool {
        let news = match farewell {
            Farewell::DaemonEnds => News::DaemonEnds,
            Farewell::HostShutsDown => News::HostShutsDown,
        };
        let announce = |mut leader: DispatcherClient<Channel>| async move {
            leader.announce(Announcement { news: news.into() }).await
        };
        let heard = call_leader(self, limit, announce).await;
        heard
            .inspect_err(|error| tracing::warn!(?farewell, "cannot tell the leader: {error:#}"))
            .is_ok()
    }

    /// Chooses the manager to connect to.
    pub(crate) fn selector(&self) -> MutexGuard<'_, ManagerSelector> {
        self.selector.lock()
    }

    pub(super) fn update_managers(&self, managers_info: &ManagersInfo) {
        let has_changed = self.selector().update(&routable(managers_info));
        self.save_managers_if(has_changed);
    }

    /// The same for the list in a refusal, which may be old.
    pub(super) fn add_managers(&self, managers_info: &ManagersInfo) {
        let has_changed = self.selector().add(&routable(managers_info));
        self.save_managers_if(has_changed);
    }

    fn save_managers_if(&self, has_changed: bool) {
        if has_changed && self.managers_file.is_some() {
            // Saved in the background, because the disk may be slow and the next heartbeat is due.
            spawn_blocking({
                let config = self.clone();
                move || config.save_managers()
            });
        }
    }

    /// Saves the present list of managers.
    fn save_managers(&self) {
        let Some(file) = &self.managers_file else { return };
        let file = file.lock();
        let managers = self.selector().all().to_vec();
        if let Err(error) = managers::save_managers(&file, &managers) {
            tracing::warn!(%error, "cannot save the managers' addresses to {}", file.display());
        }
    }

    /// The address to connect to for a manager, which may be this node itself.
    pub(crate) fn dialed_addr(&self, manager: SocketAddr) -> SocketAddr {
        let is_manager = self.certificate.borrow().identity().role == Role::Manager;
        let own = self.own_manager.filter(|(advertised, _)| is_manager && *advertised == manager);
        own.map_or(manager, |(_, local)| local)
    }

    /// Returns the `usual` timeout, or a longer one while managers respond late.
    pub(crate) fn stretch(&self, usual: Duration) -> Duration {
        self.selector().slowdown.stretch(usual, Instant::now())
    }

    pub(super) fn connect_timeout(&self, max_retry_delay: Duration) -> Duration {
        self.stretch(CONNECT_TIMEOUT.max(max_retry_delay / 4))
    }

    pub(super) async fn connect(
        &self,
        manager: SocketAddr,
        max_retry_delay: Duration,
    ) -> Result<Connection> {
        let certificate = self.certificate.borrow().clone();
        let tls = client_config(certificate.trust(), Some(&certificate))?;
        let limit = self.connect_timeout(max_retry_delay);
        let timeouts = ConnectTimeouts { reach: self.selector().reach_timeout(), handshake: limit };
        let began = Instant::now();
        let connected = connect_measured(timeouts, self.dialed_addr(manager), tls).await;
        let took = began.elapsed();
        let handshake = match &connected {
            Ok((_, distance)) => {
                Handshake::Done(took.saturating_sub(*distance * CONNECT_ROUND_TRIPS).min(limit))
            }
            Err(IdentityError::Late { .. }) => Handshake::Late(limit),
            Err(_) => Handshake::Failed,
        };
        self.selector().handle_handshake(manager, handshake, Instant::now());
        let (channel, distance) = connected?;
        let connection = Connection {
            channel,
            certificate,
            distance: distance.min(MAX_ROUND_TRIP),
            round_trip: (took / CONNECT_ROUND_TRIPS).min(MAX_ROUND_TRIP),
        };
        self.use_round_trip_of(&connection);
        Ok(connection)
    }

    pub(super) fn use_round_trip_of(&self, connection: &Connection) {
        let mut selector = self.selector();
        selector.distance = connection.distance;
        selector.round_trip = connection.round_trip;
    }

    /// Notes the last connection's round trip in the description, for the next leader. If the wait for
    /// a busy leader counted, it would have to store every node anew when it can least afford to.
    pub(super) fn describe_round_trip(&self) {
        let measured = u32::try_from(self.selector().distance.as_millis()).unwrap_or(u32::MAX);
        let rounded = measured - measured % ROUND_TRIP_STEP_MS;
        self.description.send_modify(|description| description.round_trip_ms = rounded);
    }

    /// The time that TCP may need to send a manager's message again.
    pub(super) fn retransmission_time(&self) -> Duration {
        self.selector().round_trip * 2
    }
}

/// Notifies the leader that this node leaves the cluster. Without this, the leader marks the node
/// as down after missed heartbeats.
pub(crate) async fn notify_leave(config: &SessionConfig) -> Result<()> {
    let leave =
        |mut client: DispatcherClient<Channel>| async move { client.leave(LeaveRequest {}).await };
    call_leader(config, LEAVE_TIMEOUT, leave).await.map(drop)
}

/// Calls the leader on a connection of its own. Tries the managers until one has accepted or
/// refused the call, for at most `limit` and [`CALL_ROUND_TRIPS`]. The session does not notice.
pub(crate) async fn call_leader<T, F>(
    config: &SessionConfig,
    limit: Duration,
    call: impl Fn(DispatcherClient<Channel>) -> F,
) -> Result<T>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    Ok(find_and_call_leader(config, limit, call).await?.reply)
}

pub(super) struct LeaderAnswer<T> {
    pub(super) leader: SocketAddr,
    pub(super) reply: T,
}

/// Like [`call_leader`], and also returns which manager has answered.
pub(super) async fn find_and_call_leader<T, F>(
    config: &SessionConfig,
    limit: Duration,
    call: impl Fn(DispatcherClient<Channel>) -> F,
) -> Result<LeaderAnswer<T>>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut selector = config.selector().clone();
    let far = selector.round_trip * CALL_ROUND_TRIPS;
    let answered = async {
        loop {
            let manager = selector.target().context("no manager is known")?;
            let answer = async {
                let channel =
                    config.connect(manager, INITIAL_TIMING.max_retry_delay).await?.channel;
                anyhow::Ok(call(DispatcherClient::new(channel)).await?.into_inner())
            };
            let error = match answer.await {
                Ok(reply) => return anyhow::Ok(LeaderAnswer { leader: manager, reply }),
                Err(error) => error,
            };
            let refusal = error.downcast_ref::<Status>();
            if let Some(status) = refusal.filter(|status| is_final(status.code())) {
                // As Docker shows an error of its managers.
                bail!("rpc error: code = {:?} desc = {}", status.code(), status.message());
            }
            let attempt = match refusal.and_then(|s| ManagersInfo::decode(s.details()).ok()) {
                Some(managers_info) if !managers_info.managers.is_empty() => {
                    selector.add(&routable(&managers_info));
                    Attempt::Redirected
                }
                _ => Attempt::Failed,
            };
            tracing::debug!(%manager, "the manager does not answer a call: {error:#}");
            sleep(Backoff::jittered(selector.retry_delay(attempt, limit), rand::random())).await;
        }
    };
    timeout(limit + far, answered).await.context("no manager responded")?
}

/// Whether the same call would be refused again.
fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unimplemented
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_identity::{NODE_VALIDITY, NodeKey, RootCa};
    use shoal_model::Timestamp;
    use shoal_rpc::ManagerAddress;
    use shoal_test_support::{PATIENCE, eventually};
    use std::{env, fs, process};
    use tokio::runtime::Runtime;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    fn certificate() -> NodeCertificate {
        let (ca, key) = (RootCa::create(NOW).unwrap(), NodeKey::create().unwrap());
        let csr = key.csr_pem().unwrap();
        let pem = ca.sign_node(&csr, "node", Role::Worker, "c", NOW, NODE_VALIDITY).unwrap();
        NodeCertificate::new(key, &pem, ca.certificate().clone()).unwrap()
    }

    fn one_manager(id: &str) -> ManagersInfo {
        let manager = ManagerAddress {
            node_id: id.to_owned(),
            addr: "192.0.2.1:2377".to_owned(),
            other_addr: String::new(),
        };
        ManagersInfo { managers: vec![manager], ..ManagersInfo::default() }
    }

    #[test]
    fn a_slow_disk_does_not_hold_up_the_session_and_gets_the_newest_managers() {
        let path = env::temp_dir().join(format!("shoal-managers-{}", process::id()));
        let file = Arc::new(Mutex::new(path.clone()));
        let certificate = watch::Sender::new(Arc::new(certificate())).subscribe();
        let config = SessionConfig {
            managers_file: Some(Arc::clone(&file)),
            ..SessionConfig::new(certificate, &[], NodeDescription::default(), String::new())
        };
        let runtime = Runtime::new().unwrap();
        // As during a write that takes long.
        let writing = file.lock();
        let session = runtime.spawn(async move {
            config.update_managers(&one_manager("old"));
            config.update_managers(&one_manager("new"));
        });
        let ended = runtime.block_on(async { timeout(PATIENCE, session).await });
        ended.expect("the session waits for the disk").unwrap();
        drop(writing);
        eventually("the newest managers are saved", || {
            managers::load_managers(&path).first().is_some_and(|manager| manager.id == "new")
        });
        // Waits for the second write.
        drop(runtime);
        fs::remove_file(path).unwrap();
    }
}
