//! Sessions with the nodes' agents.
//!
//! Each session has a tokio task ([`SessionTask`]) that reads the agent's messages and sends it
//! settings and assignments. At most one assignment message waits to be sent. The task computes the
//! next difference only when the previous one has been sent, so a slow agent gets all changes since
//! then as one difference.
mod handshake;

use crate::{
    ca::authority::AuthorityCache,
    clock, edit,
    error::{chain, from_store, status_of},
    leader::{
        statuses,
        watchdog::{self, Heartbeats},
    },
    manager::Shared,
    raft::managers::role_of,
    sessions::{
        Outgoing, QUEUE, SessionHandle, Sessions, attachments, bans, call_backs,
        generations::Generations,
        messages::{messages, next_packed},
        publisher::{AssignmentPublisher, CommonSettings},
        registrations::RegistrationLimiter,
        silent_peers::SilentPeers,
        unneeded,
        update_limiter::{UpdateLimiter, UpdatePermit},
    },
};
use futures_util::{StreamExt, stream::BoxStream};
use serde::Serialize;
use shoal_common::boxed;
use shoal_decisions::{HOST_SHUT_DOWN, NODE_LEFT, Report, Subscriber, daemon_ends};
use shoal_identity::{Peer, unknown_node};
use shoal_model::{NodeDescription, NodeState, NodeTls, TaskStatus, Timestamp};
use shoal_row_packing::RowPacker;
use shoal_rpc::{
    AgentMessage, Announcement, AnnouncementAck, Assignment, AttachReply, AttachRequest, BanPart,
    CallBackRequest, CallBackTicket, ChangeBansReply, ChangeBansRequest, ContainerReport,
    ContainerReportAck, FindNetworkReply, FindNetworkRequest, FollowHttpRequest, HealthReport,
    HealthReportAck, HeartbeatAck, Holdings, HttpEntries, LeaveReply, LeaveRequest, LogAck,
    LogBatch, ManagerMessage, ManagersInfo, PathReport, PathReportAck, SessionSettings,
    TaskStatuses, Tls, TrafficAck, TrafficReport, TrustedRoots, Tunnels, WatchBansRequest,
    agent_message::Kind as FromAgent, announcement::News, dispatcher_server::Dispatcher,
    manager_message::Kind,
};
use shoal_store::Store;
use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::Instrument as _;

/// The gRPC service. Only the leader answers.
pub(crate) struct DispatcherService(pub(crate) Arc<Shared>);

#[boxed]
impl Dispatcher for DispatcherService {
    type SessionStream = BoxStream<'static, Outgoing>;
    type WatchBansStream = ReceiverStream<Result<BanPart, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let peer = Peer::of(&request)?.clone();
        let node = peer.node()?.node_id.clone();
        let term = self.0.term()?;
        self.0.store.read(|state| term.health_reports.handle_session(state, &node));
        let context = term.session_context.clone();
        let (messages, queued) = mpsc::channel(QUEUE);
        let (assignments, next) = mpsc::channel(1);
        let session = SessionHandle::new(messages);
        let task = SessionTask {
            permit: context.update_limiter.of_node(session.affected.clone()),
            subscriber: Subscriber::new(&node),
            context,
            remote_ip: peer.addr.ip().to_canonical(),
            node,
            session,
            assignments,
            unsent: VecDeque::new(),
            packer: RowPacker::default(),
            generations: Generations::default(),
            sent_settings: None,
            silent_peers: SilentPeers::default(),
        };
        let span = tracing::debug_span!("session", node = task.node, address = %task.remote_ip);
        term.tasks.spawn(boxed(task.run(request.into_inner()).instrument(span)));
        let (queued, next) = (ReceiverStream::new(queued), ReceiverStream::new(next));
        let outgoing = futures_util::stream::select(queued, next);
        Ok(Response::new(outgoing.boxed()))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<LogBatch>>,
    ) -> Result<Response<LogAck>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        let term = self.0.term()?;
        tokio::select! {
            () = term.stop.cancelled() => Err(stopping()),
            done = term.log_broker.publish(&node, request.into_inner()) => done.map(Response::new),
        }
    }

    async fn report_paths(
        &self,
        request: Request<PathReport>,
    ) -> Result<Response<PathReportAck>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        self.0.term()?.path_reports.receive(&node, request.into_inner())?;
        Ok(Response::new(PathReportAck {}))
    }

    async fn report_health(
        &self,
        request: Request<HealthReport>,
    ) -> Result<Response<HealthReportAck>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        self.0.term()?.health_reports.receive(&node, &request.get_ref().health)?;
        let samples_calls = self.0.store.read(|state| state.sites().are_several());
        Ok(Response::new(HealthReportAck { time: clock::now().0, samples_calls }))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Result<Response<LeaveReply>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        tracing::info!(node, "the node leaves");
        let term = self.0.term()?;
        watchdog::mark_lost(&self.0.store, &term.sessions, &node, NODE_LEFT).await?;
        attachments::detach_all(&self.0.store, &node).await?;
        Ok(Response::new(LeaveReply {}))
    }

    async fn announce(
        &self,
        request: Request<Announcement>,
    ) -> Result<Response<AnnouncementAck>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        let (term, store) = (self.0.term()?, &self.0.store);
        term.session_context.heartbeats.received(&node);
        match request.get_ref().news() {
            News::Alive => {}
            News::DaemonEnds => {
                tracing::info!(node, "the node's daemon is exiting; its tasks keep running");
                term.sessions.close(&node);
                let noted = edit::node(store, &node, daemon_ends).await;
                noted.map_err(|e| Status::unavailable(from_store(e).message))?;
            }
            News::HostShutsDown => {
                tracing::info!(node, "the node's host shuts down; its tasks move");
                watchdog::mark_lost(store, &term.sessions, &node, HOST_SHUT_DOWN).await?;
            }
        }
        Ok(Response::new(AnnouncementAck {}))
    }

    async fn attach(
        &self,
        request: Request<AttachRequest>,
    ) -> Result<Response<AttachReply>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        self.0.term()?;
        let container = &request.get_ref().container;
        let networks = attachments::attach(&self.0.store, &node, container).await?;
        Ok(Response::new(AttachReply { networks: json(&networks)? }))
    }

    async fn find_network(
        &self,
        request: Request<FindNetworkRequest>,
    ) -> Result<Response<FindNetworkReply>, Status> {
        self.0.term()?;
        let found = attachments::find(&self.0.store, &request.get_ref().name);
        let network = found.map(|network| json(&network)).transpose()?.unwrap_or_default();
        Ok(Response::new(FindNetworkReply { network }))
    }

    async fn find_unneeded(
        &self,
        request: Request<Holdings>,
    ) -> Result<Response<Holdings>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        unneeded::respond(&self.0, &node, request.into_inner()).await.map(Response::new)
    }

    async fn report_containers(
        &self,
        request: Request<ContainerReport>,
    ) -> Result<Response<ContainerReportAck>, Status> {
        let (node, term) = (Peer::of(&request)?.node()?.node_id.clone(), self.0.term()?);
        term.http.receive_containers(&node, &request.get_ref().containers).await?;
        Ok(Response::new(ContainerReportAck {}))
    }

    async fn change_bans(
        &self,
        request: Request<ChangeBansRequest>,
    ) -> Result<Response<ChangeBansReply>, Status> {
        let (node, term) = (Peer::of(&request)?.node()?.node_id.clone(), self.0.term()?);
        bans::change(&term, node, &request.get_ref().request).await.map(Response::new)
    }

    async fn follow_http(
        &self,
        request: Request<FollowHttpRequest>,
    ) -> Result<Response<HttpEntries>, Status> {
        let (node, term) = (Peer::of(&request)?.node()?.node_id.clone(), self.0.term()?);
        let followed = term.stop.run_until_cancelled(term.http.follow(&node, request.into_inner()));
        let answer = followed
            .await
            .ok_or_else(|| Status::unavailable("this manager is no longer the leader"))?;
        answer.map(Response::new)
    }

    async fn report_traffic(
        &self,
        request: Request<Streaming<TrafficReport>>,
    ) -> Result<Response<TrafficAck>, Status> {
        let (node, term) = (Peer::of(&request)?.node()?.node_id.clone(), self.0.term()?);
        let received = term.traffic.receive(&self.0.store, &node, request.into_inner());
        term.stop.run_until_cancelled(received).await.ok_or_else(stopping)??;
        Ok(Response::new(TrafficAck {}))
    }

    async fn request_call_back(
        &self,
        request: Request<CallBackRequest>,
    ) -> Result<Response<CallBackTicket>, Status> {
        let caller = Peer::of(&request)?.node()?;
        call_backs::request(&self.0, caller, &request.get_ref().node_id).map(Response::new)
    }

    async fn watch_bans(
        &self,
        request: Request<WatchBansRequest>,
    ) -> Result<Response<Self::WatchBansStream>, Status> {
        let (known, term) = (Timestamp(request.get_ref().stamp), self.0.term()?);
        Ok(Response::new(ReceiverStream::new(bans::watch(&term, known))))
    }
}

/// What the sessions of one term share.
pub(crate) struct SessionContext {
    pub(crate) store: Store,
    pub(crate) cluster_id: String,
    /// This manager's node id.
    pub(crate) leader: String,
    /// Address at which other nodes reach this manager.
    pub(crate) advertise: SocketAddr,
    pub(crate) authorities: Arc<AuthorityCache>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) registrations: RegistrationLimiter,
    pub(crate) update_limiter: Arc<UpdateLimiter>,
    pub(crate) publisher: Arc<AssignmentPublisher>,
    pub(crate) statuses: statuses::Sender,
    pub(crate) sites: Arc<crate::leader::sites::SiteFinder>,
    pub(crate) strays: crate::leader::reconciler::Strays,
    pub(crate) stop: CancellationToken,
}

/// The task of one session.
struct SessionTask {
    context: Arc<SessionContext>,
    node: String,
    /// Source address of the agent's connection.
    remote_ip: IpAddr,
    session: SessionHandle,
    assignments: mpsc::Sender<Outgoing>,
    permit: UpdatePermit,
    subscriber: Subscriber,
    /// Messages of the present difference that are still to be sent. Their number is bounded by the
    /// size of the node's whole assignment.
    unsent: VecDeque<Assignment>,
    packer: RowPacker,
    generations: Generations,
    /// The settings and the role that were last sent to the node.
    sent_settings: Option<(Arc<CommonSettings>, &'static str)>,
    silent_peers: SilentPeers,
}

impl SessionTask {
    async fn run(mut self, mut incoming: Streaming<AgentMessage>) {
        let ended = match self.handshake(&mut incoming).await {
            Ok(()) => {
                tracing::debug!(node = self.node, daemon = self.is_of_daemon(), "session started");
                self.context.sessions.insert(&self.node, self.session.clone());
                self.context.publisher.session_started(&self.node);
                let ended = self.serve(&mut incoming).await;
                self.context.sessions.remove(&self.node, &self.session);
                ended
            }
            refused => refused,
        };
        if self.is_of_daemon() {
            self.context.heartbeats.session_ended(&self.node);
        }
        if let Err(status) = ended {
            if status.code() == Code::FailedPrecondition {
                // A node that is too old asks every few seconds, and its first refusal was logged.
                tracing::debug!(node = self.node, %status, "session refused");
            } else {
                tracing::info!(node = self.node, %status, "session ended");
            }
            let _ = self.session.messages.try_send(Err(status)); // the agent may have disconnected
        }
    }

    fn is_of_daemon(&self) -> bool {
        self.session.follower.is_none()
    }

    /// Runs work for which the node has to wait. The session reads nothing from the node meanwhile,
    /// so its heartbeats count as received, and the manager sends heartbeats to the node.
    async fn keep_alive<T>(&self, work: impl Future<Output = T>) -> T {
        let interval = self.context.publisher.common().heartbeat_period / 2;
        let mut work = pin!(work);
        loop {
            match tokio::time::timeout(interval, work.as_mut()).await {
                Ok(done) => return done,
                Err(_) => {
                    self.context.heartbeats.received(&self.node);
                    if self.sent_settings.is_some() {
                        // Dropped if the queue is full: a node that gets no answers
                        // ends the session itself.
                        let _ = self.session.send(Kind::HeartbeatAck(HeartbeatAck::default()));
                    }
                }
            }
        }
    }

    /// Runs until the agent disconnects, the session is closed, or the node is removed.
    async fn serve(&mut self, incoming: &mut Streaming<AgentMessage>) -> Result<(), Status> {
        // The settings are sent first, because the node sends heartbeats only after it has received
        // them. Its assignment may take longer: a new leader has to read the whole state first.
        self.send_settings()?;
        // Assignments are sent once the tables contain the node's registration.
        let registered = self.context.store.read(|state| state.version);
        let mut versions = self.context.publisher.versions();
        let closed = self.session.closed.clone();
        let (stop, changed) = (self.context.stop.clone(), self.session.changed.clone());
        let (mut in_tables, mut outdated) = (false, false);
        loop {
            let deadline = self.permit.deadline();
            let has_unsent = !self.unsent.is_empty();
            let may_send =
                deadline.is_some() && (has_unsent || outdated && self.permit.is_unused());
            tokio::select! {
                () = stop.cancelled() => return Err(stopping()),
                () = closed.cancelled() => return Err(Status::aborted("the session was ended by the manager")),
                message = incoming.message() => match message {
                    Ok(Some(message)) => {
                        outdated |= matches!(message.kind, Some(FromAgent::Resync(_)));
                        self.handle_message(message).await?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => {
                        tracing::debug!(node = self.node, %status, "the agent has disconnected");
                        return Ok(());
                    }
                },
                reached = async { versions.wait_for(|v| *v >= registered).await.is_ok() }, if !in_tables => {
                    if !reached {
                        return Err(stopping());
                    }
                    (in_tables, outdated) = (true, true);
                }
                () = changed.notified(), if in_tables => {
                    self.send_settings()?;
                    outdated = true;
                }
                () = self.permit.acquire(), if (outdated || has_unsent) && deadline.is_none() => {}
                connected = async { self.assignments.reserve().await.is_ok() }, if may_send => {
                    if !connected {
                        return Ok(());
                    }
                    if !has_unsent {
                        outdated = false;
                        self.compute_difference()?;
                    }
                    self.send_next_part();
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    self.permit.release();
                }
            }
        }
    }

    async fn handle_message(&mut self, message: AgentMessage) -> Result<(), Status> {
        if self.is_of_daemon() {
            self.context.heartbeats.received_in_session(&self.node);
        } else if !matches!(
            message.kind,
            Some(FromAgent::Heartbeat(_) | FromAgent::Applied(_) | FromAgent::Resync(_))
        ) {
            return Err(Status::invalid_argument("only a daemon reports on its node"));
        }
        match message.kind {
            // Dropped if the queue is full: a node that gets no answers
            // ends the session itself.
            Some(FromAgent::Heartbeat(heartbeat)) => {
                if self.is_of_daemon() {
                    let round_trip = Duration::from_millis(heartbeat.round_trip_ms.into());
                    self.context.heartbeats.handle_delay(&self.node, round_trip);
                    self.context.sites.handle_heartbeat(&self.node, round_trip);
                }
                let ack = HeartbeatAck { sent_ms: heartbeat.sent_ms };
                let _ = self.session.send(Kind::HeartbeatAck(ack));
                self.tell_silent_peers(heartbeat.silent_peers);
            }
            Some(FromAgent::Statuses(statuses)) => self.queue_statuses(statuses).await?,
            Some(FromAgent::Applied(applied)) => {
                let version = self.generations.version_of(applied.generation);
                self.session.applied.fetch_max(version, Ordering::Relaxed);
                self.permit.applied(version);
                self.context.publisher.applied(&self.node, version);
            }
            Some(FromAgent::Resync(_)) => {
                tracing::info!(node = self.node, "the node asks for its whole assignment");
                self.unsent.clear();
                self.subscriber.reset();
                self.permit.release();
            }
            Some(FromAgent::Tls(tls)) => self.update_tls(&tls).await?,
            Some(FromAgent::Description(description)) => {
                self.update_description(&description.json).await?;
            }
            Some(FromAgent::AnsweringTunnels(tunnels)) => {
                self.context.heartbeats.tunnels_answered(&tunnels.nodes);
            }
            Some(FromAgent::Hello(_) | FromAgent::Follow(_)) => {
                return Err(Status::invalid_argument(
                    "hello was sent already; begin a new session",
                ));
            }
            None => return Err(Status::invalid_argument("a message of unknown kind")),
        }
        if let Some(progress) = &self.session.follower {
            let applied = self.session.applied.load(Ordering::Relaxed);
            progress.lock().handle_message(applied, Instant::now());
        }
        Ok(())
    }

    /// Asks the peers that do not answer this node to check their tunnels to it. They also check the
    /// tunnel to the leader, so that a TLS connection is ready if they need a relay.
    fn tell_silent_peers(&mut self, silent: Vec<String>) {
        let sessions = &self.context.sessions;
        let has_session = |peer: &str| sessions.get(peer).is_some();
        for peer in self.silent_peers.handle_report(silent, has_session, Instant::now()) {
            tracing::debug!(peer, "telling a peer that it does not answer this node");
            let nodes = vec![self.node.clone(), self.context.leader.clone()];
            if let Some(session) = sessions.get(&peer) {
                // A full queue drops the request, and a later heartbeat repeats it.
                session.send(Kind::CheckTunnels(Tunnels { nodes }));
            }
        }
    }

    /// Checks the certificate and the trusted roots that the node reports.
    fn check_tls(&self, tls: &Tls) -> Result<NodeTls, Status> {
        let authority = self.context.authorities.present().map_err(|e| status_of(&e))?;
        let (identity, tls) = authority
            .check_report(&tls.certificate, &tls.trust)
            .map_err(|e| Status::invalid_argument(chain(&e)))?;
        match identity.node_id == self.node && identity.cluster_id == self.context.cluster_id {
            true => Ok(tls),
            false => Err(Status::invalid_argument(format!("it has a certificate of {identity}"))),
        }
    }

    async fn update_description(&self, json: &[u8]) -> Result<(), Status> {
        let description = description(json)?;
        let updated = edit::node(&self.context.store, &self.node, |node| {
            node.description = Some(description.clone());
        });
        updated.await.map_err(|e| Status::unavailable(from_store(e).message))
    }

    async fn update_tls(&self, tls: &Tls) -> Result<(), Status> {
        let tls = self.check_tls(tls)?;
        let updated =
            edit::node(&self.context.store, &self.node, |node| node.tls = Some(tls.clone()));
        updated.await.map_err(|e| Status::unavailable(from_store(e).message))
    }

    async fn queue_statuses(&self, statuses: TaskStatuses) -> Result<(), Status> {
        for reported in statuses.statuses {
            let status: TaskStatus = serde_json::from_slice(&reported.status).map_err(|e| {
                let task = &reported.task_id;
                Status::invalid_argument(format!("cannot read the status of task {task}: {e}"))
            })?;
            tracing::debug!(
                task = reported.task_id,
                node = self.node,
                state = ?status.state,
                cause = ?status.cause,
                "a node reported a task's state"
            );
            let report = Report { node: self.node.clone(), task: reported.task_id, status };
            self.keep_alive(self.context.statuses.send(report)).await.map_err(|_| stopping())?;
        }
        Ok(())
    }

    /// Sends the list of managers, the node's role, the heartbeat period and the trusted roots,
    /// each if it has changed. Fails if the node was removed or marked as down.
    fn send_settings(&mut self) -> Result<(), Status> {
        let node = &self.node;
        let common = self.context.publisher.common();
        let present = self
            .context
            .store
            .read(|state| state.nodes.get(node).map(|n| (n.status.state, role_of(n))));
        let role = match present {
            None => return Err(unknown_node(node)),
            // The node was marked as down while it registered. Only a new registration changes
            // that.
            Some((NodeState::Down | NodeState::Disconnected, _)) if self.is_of_daemon() => {
                return Err(Status::aborted("the node was marked down; it has to register again"));
            }
            Some((_, role)) => role,
        };
        let before = self.sent_settings.as_ref();
        let same_managers = |(sent, sent_role): &(Arc<CommonSettings>, &str)| {
            *sent_role == role
                && (Arc::ptr_eq(sent, &common) || sent.managers_info == common.managers_info)
        };
        if !before.is_some_and(same_managers) {
            let role = role.to_owned();
            self.send(Kind::ManagersInfo(ManagersInfo { role, ..common.managers_info.clone() }))?;
        }
        let times =
            |common: &CommonSettings| (common.heartbeat_period, common.max_reconnect_interval);
        if before.is_none_or(|(sent, _)| times(sent) != times(&common)) {
            let ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
            self.send(Kind::SessionSettings(SessionSettings {
                node_id: node.clone(),
                heartbeat_period_ms: ms(common.heartbeat_period),
                max_reconnect_interval_ms: ms(common.max_reconnect_interval),
            }))?;
        }
        if before.is_none_or(|(sent, _)| sent.roots != common.roots) && !common.roots.is_empty() {
            self.send(Kind::TrustedRoots(TrustedRoots { roots: common.roots.clone() }))?;
        }
        self.sent_settings = Some((common, role));
        Ok(())
    }

    fn send(&self, kind: Kind) -> Result<(), Status> {
        let sent = self.session.send(kind).then_some(());
        sent.ok_or_else(|| {
            Status::resource_exhausted("the node does not receive what the manager sends")
        })
    }

    /// Computes the difference between the node's last assignment and the present one, split into
    /// messages.
    fn compute_difference(&mut self) -> Result<(), Status> {
        self.session.affected.store(false, Ordering::Relaxed);
        let (publisher, subscriber) = (&self.context.publisher, &mut self.subscriber);
        let delta = self.context.store.read(|state| publisher.difference(state, subscriber));
        let Some(mut delta) = delta else {
            self.permit.release();
            return Ok(());
        };
        self.permit.sending(delta.generation);
        if let Some(progress) = &self.session.follower {
            progress.lock().handle_sent(delta.generation);
        }
        delta.generation = self.generations.generation_of(delta.generation);
        delta.base = delta.base.map(|base| self.generations.generation_of(base));
        tracing::debug!(
            node = self.node,
            generation = delta.generation,
            base = delta.base,
            "sending an assignment"
        );
        self.unsent = messages(&delta).map_err(|e| {
            tracing::error!(self.node, error = %chain(&e), "cannot write the assignment");
            Status::internal("the assignment cannot be written")
        })?;
        Ok(())
    }

    /// Sends the next message of the difference.
    fn send_next_part(&mut self) {
        // Rows are packed only now, since the node must get all that was packed.
        if let Some(part) = next_packed(&mut self.unsent, &mut self.packer) {
            let message = ManagerMessage { kind: Some(Kind::Assignment(part)) };
            // The channel has room: this task is its only sender.
            let _ = self.assignments.try_send(Ok(message));
        }
    }
}

fn json(value: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(value).map_err(|e| Status::internal(format!("cannot write a response: {e}")))
}

fn description(json: &[u8]) -> Result<NodeDescription, Status> {
    serde_json::from_slice(json)
        .map_err(|e| Status::invalid_argument(format!("cannot read the description: {e}")))
}

fn stopping() -> Status {
    Status::unavailable("the manager is stopping")
}
