//! The session with the leader. It sends heartbeats and task statuses, and receives assignments.
//!
//! It is one tokio task, which reconnects to the leader, with growing delays, until it is
//! cancelled.
mod call_backs;
mod config;
mod families;
mod handler;
mod names;
mod round_trips;
mod subscriptions;

pub use config::{DesiredTls, Farewell, SessionConfig};
pub use handler::SessionHandler;

use config::Connection;
pub(crate) use config::{call_leader, notify_leave};
pub(crate) use names::NameFollower;
use round_trips::RoundTrips;
use subscriptions::Subscriptions;

use crate::{
    manager_timeout::no_answer,
    managers::{self, Attempt},
};
use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use prost::Message;
use shoal_common::{Backoff, RepeatedErrors, boxed};
use shoal_identity::{IdentityError, NodeCertificate, chain};
use shoal_model::{NodeDescription, manager_timeout};
use shoal_row_packing::RowUnpacker;
use shoal_rpc::{
    AgentMessage, Applied, Description, Hello, ManagerMessage, ManagersInfo, Resync,
    SLOW_ROUND_TRIP, TaskStatus, TaskStatuses, Tls, Tunnels, agent_message,
    dispatcher_client::DispatcherClient, manager_message::Kind,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::Instrument as _;

/// Timeout for a manager to accept the session, and again for its first message.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timing until the manager has sent its own settings, and bounds for these.
const INITIAL_TIMING: SessionTiming = SessionTiming {
    heartbeat_interval: Duration::from_secs(1),
    max_retry_delay: Duration::from_secs(1),
};
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Round trips that a response takes on a full line, which drops packets.
const SLOW_ROUND_TRIPS: u32 = 4;
/// Messages waiting to be sent.
const SEND_QUEUE: usize = 64;
/// Questions about tunnels that may wait for a check in progress.
const TUNNEL_QUESTIONS: usize = 64;
/// Largest message accepted, bytes. Managers split assignments at 16 KiB, but a single task may be
/// as large as the store's largest proposal.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// How often a node contacts its manager, and how often it tries to connect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SessionTiming {
    heartbeat_interval: Duration,
    /// Longest delay between attempts to connect.
    max_retry_delay: Duration,
}

impl SessionTiming {
    /// The longest time between two messages of a prompt manager. It answers every heartbeat.
    fn longest_gap(&self) -> Duration {
        managers::heartbeat_delay(self.heartbeat_interval, 1.0)
    }
}

/// State of the session, for `docker info`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SessionState {
    /// Whether the manager has answered in this session.
    pub connected: bool,
    /// Why the last session ended; empty when there is none.
    pub error: String,
    /// Whether that error shows a manager with an open port that is too slow for a handshake.
    pub is_overloaded: bool,
    /// Since when there has been no session, at most since the daemon started.
    pub disconnected_since: Option<SystemTime>,
}

/// A node's session with the leading manager.
pub struct Session<B> {
    /// Managers, certificate and description of the node.
    pub config: SessionConfig,
    /// Receives assignments and provides statuses.
    pub handler: Arc<B>,
    /// Published state of the session. Receivers are also notified of each message of the manager.
    pub state: watch::Sender<SessionState>,
}

impl<B: SessionHandler> Session<B> {
    /// Keeps a session open. Returns only if no manager is known.
    #[boxed]
    pub async fn run(self) {
        let mut assembler = B::AssignmentAssembler::default();
        let timing = watch::Sender::new(INITIAL_TIMING);
        // Those of each manager since the last session.
        let mut errors = RepeatedErrors::default();
        // Connections to managers that know no leader. A handshake for each of every node's
        // attempts would take the CPU time that the election needs.
        let mut kept = BTreeMap::new();
        loop {
            let Some(manager) = self.config.selector().target() else { return };
            let span = tracing::debug_span!("session", %manager);
            let ended =
                self.run_once(manager, &mut kept, &mut assembler, &timing).instrument(span).await;
            let mut attempt = match self.state.borrow().connected {
                true => Attempt::Connected,
                false => Attempt::Failed,
            };
            if attempt == Attempt::Connected {
                errors = RepeatedErrors::default();
            }
            if let Err(error) = ended {
                if let Some(IdentityError::Busy { .. }) = error.downcast_ref::<IdentityError>() {
                    attempt = Attempt::Busy;
                }
                let refusal = error.downcast_ref::<Status>();
                let refusal = refusal.filter(|s| !s.details().is_empty());
                let managers_info = refusal.and_then(|s| ManagersInfo::decode(s.details()).ok());
                if let Some(managers_info) = managers_info {
                    self.config.add_managers(&managers_info);
                    attempt = Attempt::Redirected;
                }
                let is_overloaded = matches!(
                    error.downcast_ref(),
                    Some(IdentityError::Busy { .. } | IdentityError::Late { .. })
                );
                let reason = chain(error.as_ref());
                if attempt == Attempt::Redirected && self.config.selector().leader().is_some() {
                    tracing::debug!(%manager, reason, "sent on to the leader");
                    let leader = self.config.selector().target();
                    kept.retain(|addr, _| Some(*addr) == leader);
                } else if errors.is_new(&manager.to_string(), &reason) {
                    tracing::warn!(%manager, "no session with the manager: {reason}");
                }
                self.state.send_modify(|state| {
                    state.connected = false;
                    state.error = reason;
                    state.is_overloaded = is_overloaded;
                    state.disconnected_since.get_or_insert_with(SystemTime::now);
                });
            }
            if attempt != Attempt::Redirected {
                kept.remove(&manager);
            }
            let longest = timing.borrow().max_retry_delay;
            let pause = self.config.selector().retry_delay(attempt, longest);
            sleep(Backoff::jittered(pause, rand::random())).await;
        }
    }

    /// Leaves its connection in `kept` if no session starts.
    async fn run_once(
        &self,
        manager: SocketAddr,
        kept: &mut BTreeMap<SocketAddr, Connection>,
        assembler: &mut B::AssignmentAssembler,
        timing: &watch::Sender<SessionTiming>,
    ) -> Result<()> {
        let max_retry_delay = timing.borrow().max_retry_delay;
        let first_message_timeout = self.config.stretch(FIRST_MESSAGE_TIMEOUT);
        let mut accept_timeout = first_message_timeout;
        kept.retain(|_, open| Arc::ptr_eq(&open.certificate, &self.config.certificate.borrow()));
        let connection = match kept.remove(&manager) {
            Some(connection) => {
                self.config.use_round_trip_of(&connection);
                // The manager may have died since, which must cost no more than a new connection.
                accept_timeout = self.config.connect_timeout(max_retry_delay)
                    + self.config.retransmission_time();
                connection
            }
            None => self.config.connect(manager, max_retry_delay).await?,
        };
        let channel = connection.channel.clone();
        kept.insert(manager, connection);
        let far = self.config.retransmission_time();
        self.config.describe_round_trip();
        let known = self.handler.begin(assembler);
        let (tx, rx) = mpsc::channel(SEND_QUEUE);
        let mut description = self.config.description.subscribe();
        let hello = Hello {
            description: serde_json::to_vec(&*description.borrow_and_update())?,
            public_key: self.config.public_key.clone(),
            data_path_addr: self.config.data_path_addr.clone(),
            data_path_port: self.config.data_path_port.into(),
            tls: Some(tls_of(&self.config.certificate.borrow())),
            addresses: self.handler.addresses().into_iter().map(u32::from).collect(),
            known,
            generation: self.handler.generation(),
            running_tasks: self.handler.running_tasks(),
        };
        let hello = match B::ONLY_FOLLOWS {
            true => agent_message::Kind::Follow(hello),
            false => agent_message::Kind::Hello(hello),
        };
        tx.send(message(hello)).await?;
        let mut client =
            DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let opened = timeout(accept_timeout, client.session(ReceiverStream::new(rx))).await;
        let mut incoming = opened.context("the manager did not respond")??.into_inner();
        let first = timeout(first_message_timeout, incoming.message())
            .await
            .context("the manager accepted the session but sent nothing in time")??;
        let first = first.context("the manager closed the session")?;
        self.state.send_replace(SessionState { connected: true, ..SessionState::default() });
        tracing::debug!(%manager, "session started");
        kept.clear();
        self.config.selector().handle_session(manager, Instant::now());
        self.handler.reports().resend();
        let stretched = || self.config.stretch(manager_timeout(timing.borrow().max_retry_delay));
        // Only a message changes it, so other calls to a frozen leader cannot delay the failover.
        let response_timeout = Mutex::new(stretched());
        let max_silence = || timing.borrow().longest_gap() + *response_timeout.lock() + far;
        let last_received = watch::Sender::new(Instant::now());
        let round_trips = RoundTrips::new();
        let (ask, asked) = mpsc::channel(TUNNEL_QUESTIONS);
        let receive = async {
            let mut next = Some(first);
            let mut subscriptions = Subscriptions::new(manager, max_retry_delay);
            let mut unpacker = RowUnpacker::default();
            while let Some(mut received) = next {
                let gap = last_received.send_replace(Instant::now()).elapsed();
                // One long pause of this node only doubles the timeout.
                let delay = gap.saturating_sub(timing.borrow().longest_gap()).min(stretched());
                self.config.selector().slowdown.handle_delay(delay, Instant::now());
                self.state.send_modify(|_| {});
                if let Some(Kind::Assignment(part)) = &mut received.kind
                    && !part.packed.is_empty()
                {
                    part.rows.push(unpacker.unpack(&part.packed)?.into());
                }
                match received.kind {
                    // The manager repeats a question that a full queue drops.
                    Some(Kind::CheckTunnels(tunnels)) => drop(ask.try_send(tunnels.nodes)),
                    Some(Kind::HeartbeatAck(ack)) => {
                        let round_trip = round_trips.handle_ack(ack);
                        if let Some(slow) = round_trip.filter(|time| *time >= SLOW_ROUND_TRIP) {
                            let delay = slow * SLOW_ROUND_TRIPS;
                            self.config.selector().slowdown.handle_delay(delay, Instant::now());
                        }
                    }
                    Some(Kind::CallBack(ticket)) => {
                        call_backs::answer(&self.config, manager, &ticket)
                    }
                    _ => {
                        self.handle_message(received, assembler, &mut subscriptions, &tx, timing)
                            .await?;
                    }
                }
                *response_timeout.lock() = stretched();
                // Time spent in the handler is not the manager's delay.
                last_received.send_replace(Instant::now());
                next = incoming.message().await?;
            }
            bail!("the manager closed the session")
        };
        let report_health = self.handler.report_health(channel.clone());
        let follow_bans = self.handler.follow_bans(channel.clone());
        let follow_http = self.handler.follow_http(channel.clone());
        let report_traffic = self.handler.report_traffic(channel.clone());
        let share = self.handler.share(channel, self.config.certificate.clone());
        tokio::select! {
            result = receive => result,
            result = self.send(&tx, timing.subscribe(), description, &round_trips) => result,
            result = self.check_tunnels(asked, &tx) => result,
            () = share => bail!("the daemon ends"),
            () = report_health => bail!("the daemon ends"),
            () = follow_bans => bail!("the daemon ends"),
            () = follow_http => bail!("the daemon ends"),
            () = report_traffic => bail!("the daemon ends"),
            waited = no_answer(last_received.subscribe(), max_silence) => {
                self.config.selector().handle_silence(manager, *response_timeout.lock());
                bail!("the manager sent nothing for {waited:?}")
            }
        }
    }

    /// Answers the manager's questions about other nodes' tunnels. Those that arrive during a check
    /// share the next one.
    async fn check_tunnels(
        &self,
        mut asked: mpsc::Receiver<Vec<String>>,
        tx: &mpsc::Sender<AgentMessage>,
    ) -> Result<()> {
        let mut questions = Vec::new();
        while asked.recv_many(&mut questions, TUNNEL_QUESTIONS).await > 0 {
            let nodes = BTreeSet::from_iter(questions.drain(..).flatten());
            let nodes = self.handler.answering_tunnels(nodes.into_iter().collect()).await;
            if !nodes.is_empty() && !B::ONLY_FOLLOWS {
                tx.send(message(agent_message::Kind::AnsweringTunnels(Tunnels { nodes }))).await?;
            }
        }
        bail!("the session has ended")
    }

    async fn send(
        &self,
        tx: &mpsc::Sender<AgentMessage>,
        mut timing: watch::Receiver<SessionTiming>,
        mut description: watch::Receiver<NodeDescription>,
        round_trips: &RoundTrips,
    ) -> Result<()> {
        let mut next_heartbeat = Instant::now();
        let mut certificate = self.config.certificate.clone();
        let mut applied = self.handler.applied();
        applied.mark_changed();
        let mut silent_peers = self.handler.silent_peers();
        loop {
            let kind = tokio::select! {
                // The description goes before the statuses of the tasks that made its volumes.
                biased;
                () = sleep_until(next_heartbeat) => {
                    next_heartbeat = Instant::now() + managers::heartbeat_delay(timing.borrow().heartbeat_interval, rand::random());
                    agent_message::Kind::Heartbeat(round_trips.heartbeat(&silent_peers.borrow_and_update()))
                }
                changed = timing.changed() => {
                    changed?;
                    let heartbeat_interval = timing.borrow_and_update().heartbeat_interval;
                    next_heartbeat = Instant::now() + managers::heartbeat_delay(heartbeat_interval, rand::random());
                    continue;
                }
                changed = certificate.changed(), if !B::ONLY_FOLLOWS => {
                    changed?;
                    agent_message::Kind::Tls(tls_of(&certificate.borrow_and_update()))
                }
                changed = description.changed() => {
                    changed?;
                    let json = serde_json::to_vec(&*description.borrow_and_update())?;
                    agent_message::Kind::Description(Description { json })
                }
                changed = applied.changed() => {
                    changed?;
                    let generation = *applied.borrow_and_update();
                    agent_message::Kind::Applied(Applied { generation })
                }
                Ok(()) = silent_peers.changed() => {
                    agent_message::Kind::Heartbeat(round_trips.heartbeat(&silent_peers.borrow_and_update()))
                }
                () = self.handler.reports().heartbeat_requested() => {
                    agent_message::Kind::Heartbeat(round_trips.heartbeat(&silent_peers.borrow_and_update()))
                }
                statuses = self.handler.reports().take() => {
                    let statuses = statuses.into_iter().map(|(task_id, status)| {
                        Ok(TaskStatus { task_id, status: serde_json::to_vec(&status)? })
                    });
                    let statuses = statuses.collect::<Result<_>>()?;
                    agent_message::Kind::Statuses(TaskStatuses { statuses })
                }
            };
            tx.send(message(kind)).await.context("the session was closed")?;
        }
    }

    /// Handles a message of the manager.
    async fn handle_message(
        &self,
        received: ManagerMessage,
        assembler: &mut B::AssignmentAssembler,
        subscriptions: &mut Subscriptions,
        tx: &mpsc::Sender<AgentMessage>,
        timing: &watch::Sender<SessionTiming>,
    ) -> Result<()> {
        match received.kind {
            Some(Kind::Assignment(part)) => {
                if let Some(wrong) = self.handler.take(assembler, part)? {
                    tracing::info!("asking for the whole assignment: {wrong}");
                    tx.send(message(agent_message::Kind::Resync(Resync {}))).await?;
                }
            }
            Some(Kind::Release(release)) => self.handler.release(release.tasks),
            Some(Kind::Subscribe(subscription)) => {
                let (handler, id) = (Arc::clone(&self.handler), subscription.id.clone());
                let publish =
                    move |channel| async move { handler.publish(channel, subscription).await };
                subscriptions.begin(&self.config, id, publish);
            }
            Some(Kind::ProbePaths(probe)) => {
                let (handler, id) = (Arc::clone(&self.handler), probe.id.clone());
                let report =
                    move |channel| async move { handler.report_paths(channel, probe).await };
                subscriptions.begin(&self.config, id, report);
            }
            Some(Kind::Unsubscribe(gone)) => subscriptions.end(&gone.id),
            Some(Kind::ManagersInfo(managers_info)) => {
                self.config.update_managers(&managers_info);
                if let Some(role) = managers::role(&managers_info) {
                    self.config.role.send_replace(Some(role));
                }
            }
            Some(Kind::TrustedRoots(trust)) => {
                self.config.tls.send_modify(|tls| {
                    tls.trusted_roots = Some(trust.roots);
                    tls.roots_version += 1;
                });
            }
            Some(Kind::RenewCertificate(renew)) => {
                // The manager may have missed an earlier message with this certificate.
                let tls = tls_of(&self.config.certificate.borrow());
                tx.send(message(agent_message::Kind::Tls(tls))).await?;
                self.config.tls.send_modify(|tls| {
                    tls.signing_root = Some(renew.root);
                    tls.renewals += 1;
                });
            }
            Some(Kind::SessionSettings(settings)) => {
                let ms = |ms: u32| Duration::from_millis(ms.into());
                let heartbeat_interval = ms(settings.heartbeat_period_ms)
                    .clamp(MIN_HEARTBEAT_INTERVAL, MAX_HEARTBEAT_INTERVAL);
                let max_retry_delay = ms(settings.max_reconnect_interval_ms)
                    .clamp(INITIAL_TIMING.max_retry_delay, MAX_RETRY_DELAY);
                timing.send_replace(SessionTiming { heartbeat_interval, max_retry_delay });
            }
            Some(Kind::HeartbeatAck(_) | Kind::CheckTunnels(_) | Kind::CallBack(_)) | None => {}
        }
        Ok(())
    }
}

fn tls_of(certificate: &NodeCertificate) -> Tls {
    Tls { certificate: certificate.pem().to_owned(), trust: certificate.trust().pem() }
}

fn message(kind: agent_message::Kind) -> AgentMessage {
    AgentMessage { kind: Some(kind) }
}

#[cfg(test)]
mod tests;
