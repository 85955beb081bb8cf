//! The tasks that a manager runs only while it is the leader.
//!
//! One task ([`run`]) watches the leadership. It starts a term's tasks when this manager has
//! applied all entries that earlier leaders committed, and the tasks of its own earlier term have
//! ended. So the cluster has one reconciler, one watchdog and one status writer at a time. A
//! deposed leader may still send proposals. The log refuses them, or the state does because their
//! versions are outdated.
//!
//! | module | task |
//! |---|---|
//! | `reconciler` | runs orchestrator, allocator and scheduler on the state |
//! | `watchdog`, `tunnels` | marks nodes down that miss heartbeats, and later lost |
//! | `statuses` | writes the task statuses that agents report |
//! | `verdicts` | judges the steps of verified updates |
//! | `raft_members` | removes demoted managers from the Raft cluster |
//! | `scaler` | makes replicas follow the load |
//! | `sites` | has round trips measured, and stores the nodes' sites |
//! | `callees` | stores which services call each other |
//! | `moves` | directs the moves of volumes |
//! | `marks` | tells nodes the generations of their volumes |
//! | `polls` | calls nodes for the features' tasks ([`crate::feature`]) |
//! | `rotation` | rotates the root CA |
//!
//! The assignment publisher and the nodes' sessions are in [`crate::sessions`], and the tasks for the HTTP
//! proxy in [`crate::http`].

mod callees;
mod lateness;
mod moves;
pub(crate) mod polls;
pub(crate) mod raft_members;
pub(crate) mod reconciler;
mod rotation;
mod scaler;
pub(crate) mod sites;
mod slow_lines;
pub(crate) mod statuses;
mod tunnels;
mod verdicts;
pub(crate) mod watchdog;

use crate::{
    Manager, ManagerError,
    ca::{authority::AuthorityCache, certificates::CertificateIssuer},
    clock, edit,
    error::chain,
    feature::{self, ManagerPart, NewTerm},
    http::{self, Http},
    manager::Shared,
    requests::Requests,
    sessions::{
        Sessions, bans::BanPublisher, broker::LogBroker, dispatcher::SessionContext,
        health::HealthReports, images::ImageSources, paths::PathReports,
        publisher::AssignmentPublisher, registrations::RegistrationLimiter,
        update_limiter::UpdateLimiter,
    },
    supervise::Supervisor,
    traffic,
};
use moves::Moves;
use raft_members::RaftMembers;
use rotation::RootRotator;
use scaler::ScalerTask;
use shoal_common::boxed;
use shoal_model::{
    Change, Node, NodeState, Object, Role, State, manager_timeout, max_reconnect_interval,
    reconnect_spread,
};
use sites::SiteFinder;
use statuses::StatusWriter;
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use watchdog::{Heartbeats, Watchdog};

/// How long the tasks of a term may take to end.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Round trips that a node needs to find a lost leader's successor: it waits two longer, and needs
/// four for each of two managers.
const RETURN_ROUND_TRIPS: u32 = 10;

/// Longest round trip that a node is believed, milliseconds.
const MAX_ROUND_TRIP_MS: u32 = 400;

/// Pause after a term could not be started.
const RETRY: Duration = Duration::from_millis(100);

/// The parts of the present term that other modules use. Each of the term's tasks holds only the
/// fields that it needs itself.
pub(crate) struct Term {
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) session_context: Arc<SessionContext>,
    pub(crate) authorities: Arc<AuthorityCache>,
    pub(crate) issuer: CertificateIssuer,
    pub(crate) log_broker: Arc<LogBroker>,
    pub(crate) path_reports: Arc<PathReports>,
    pub(crate) health_reports: HealthReports,
    pub(crate) image_sources: Arc<ImageSources>,
    pub(crate) bans: Arc<BanPublisher>,
    pub(crate) http: Arc<Http>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) features: Vec<Arc<dyn ManagerPart>>,
    pub(crate) scaler: Arc<ScalerTask>,
    pub(crate) traffic: Arc<traffic::Reports>,
    /// Cancelled when the term ends.
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// Changes that the first term after a start makes to the state. They are dropped if another
/// manager leads before.
#[derive(Clone, Copy, Default)]
pub(crate) struct FirstTerm {
    /// No manager has led for a while, so the state of all nodes is unknown.
    pub(crate) nodes_unknown: bool,
    /// The other managers are lost, and their nodes become workers.
    pub(crate) only_manager: bool,
}

/// Runs until the manager stops.
pub(crate) async fn run(shared: Arc<Shared>, mut first: FirstTerm) {
    let mut previous_leader = None;
    let mut leadership = shared.store.leadership();
    loop {
        let now = leadership.borrow_and_update().clone();
        shared.record_leader(now.leader.is_some());
        if now.ours {
            match start(&shared, first, previous_leader.take()).await {
                Ok(term) => {
                    first = FirstTerm::default();
                    tracing::info!(term = now.term, "this manager is the leader");
                    shared.term.send_replace(Some(term.clone()));
                    tokio::select! {
                        () = shared.stop.cancelled() => {}
                        _ = leadership.wait_for(|l| !l.ours || l.term != now.term) => {}
                    }
                    shared.term.send_replace(None);
                    end(&term).await;
                    tracing::info!(term = now.term, "this manager is no longer the leader");
                }
                Err(error) => {
                    tracing::warn!(
                        error = %chain(&error),
                        "cannot begin a term as the leader; trying again"
                    );
                    tokio::time::sleep(RETRY).await;
                }
            }
            if shared.stop.is_cancelled() {
                return;
            }
            continue;
        }
        if now.leader.as_ref().is_some_and(|leader| *leader != shared.node_id) {
            // The other leader knows the nodes' states, and has written them to the store.
            (first, previous_leader) = (FirstTerm::default(), now.leader);
        }
        tokio::select! {
            () = shared.stop.cancelled() => return,
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

/// Starts a term.
async fn start(
    shared: &Arc<Shared>,
    first: FirstTerm,
    previous_leader: Option<String>,
) -> Result<Arc<Term>, ManagerError> {
    let store = shared.store.clone();
    // All entries from before this term are applied already: `Leadership::ours` is set only then.
    store.migrate().await?;
    edit::all(&store, |state| first_changes(state, shared, first)).await?;
    let no_cluster = || ManagerError::NoCluster(shared.dir.display().to_string());
    let (cluster, nodes, tasks) =
        store.read(|state| (state.cluster.clone(), state.nodes.len(), state.tasks.len()));
    let cluster = cluster.ok_or_else(no_cluster)?;
    if cluster.id != shared.cluster_id {
        return Err(ManagerError::WrongCertificate);
    }
    let uptime = clock::Uptime::start();
    let heartbeats = Heartbeats::new(uptime, time_to_return(nodes, tasks, first));
    store.read(|state| {
        let round_trip = |node: &Node| node.description.as_ref().map_or(0, |d| d.round_trip_ms);
        // A node that was near the last leader may be far from this one.
        let of_managers = state.managers().map(round_trip).max().unwrap_or(0);
        for node in state.nodes.values() {
            let longest = round_trip(node).max(of_managers).min(MAX_ROUND_TRIP_MS);
            let far = Duration::from_millis(longest.into()) * RETURN_ROUND_TRIPS;
            heartbeats.expect_return(&node.id, far);
        }
    });
    // Nodes could not send heartbeats while there was no leader. But until the previous leader
    // failed, this manager received messages from it.
    if let Some(id) = previous_leader
        && let Some(time) = shared.peers.unresponsive_for(&id)
    {
        heartbeats.handle_previous_leader(&id, time);
    }
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    let (heartbeats, sessions) = (Arc::new(heartbeats), Arc::<Sessions>::default());
    let authorities = Arc::new(AuthorityCache::new(store.clone()));
    let update_limiter = Arc::<UpdateLimiter>::default();
    let publisher = Arc::new(AssignmentPublisher::new(
        shared.node_id.clone(),
        store.clone(),
        sessions.clone(),
        authorities.clone(),
    ));
    // Sessions need the common settings from their start. They cannot wait until the publisher has
    // read the whole state.
    store.read(|state| publisher.update_common(state));
    let (statuses, reports) = statuses::channel();
    let traffic = Arc::<traffic::Reports>::default();

    let supervisor = Supervisor { tasks: &tasks, stop: &stop };
    let strays = reconciler::Strays::default();
    supervisor.start("orchestration", (store.clone(), strays.clone()), reconciler::run);
    supervisor.start("verdicts", (store.clone(), traffic.clone()), verdicts::run);
    supervisor.start("assignments", publisher.clone(), AssignmentPublisher::run);
    let watchdog = Watchdog {
        store: store.clone(),
        sessions: sessions.clone(),
        heartbeats: heartbeats.clone(),
    };
    supervisor.start("heartbeats", (watchdog, publisher.clone()), |(watchdog, publisher), stop| {
        watchdog.run(publisher, stop)
    });
    let members = RaftMembers { store: store.clone(), node_id: shared.node_id.clone() };
    supervisor.start("Raft membership", members, RaftMembers::run);
    let rotator = RootRotator { store: store.clone(), sessions: sessions.clone() };
    supervisor.start("root CA rotation", rotator, RootRotator::run);
    let reports = Arc::new(Mutex::new(reports));
    let writer = StatusWriter { store: store.clone(), sessions: sessions.clone(), reports };
    supervisor.start("task statuses", writer, StatusWriter::run);
    let http = Http::new(store.clone());
    supervisor.start("routes", http.clone(), http::publisher::run);
    supervisor.start("certificates", http.clone(), http::certificates::run);
    let requests = Requests::new(traffic.clone(), store.clone());
    supervisor.start("requests", requests.clone(), Requests::run);
    let scaler = ScalerTask::new(store.clone(), traffic.clone(), http.clone());
    supervisor.start("scaling", scaler.clone(), ScalerTask::run);
    let path_reports = Arc::<PathReports>::default();
    let sites =
        SiteFinder::new(&shared.node_id, store.clone(), sessions.clone(), path_reports.clone());
    supervisor.start("sites", sites.clone(), SiteFinder::run);
    supervisor.start("callees", (store.clone(), traffic.clone()), callees::run);
    let moves = Moves::new(store.clone(), shared.credentials.subscribe(), shared.dialer.clone());
    supervisor.start("moves", moves.clone(), Moves::run);
    supervisor.start("marks", moves.clone(), Moves::keep_marks);
    let new_term =
        NewTerm { manager: Manager(shared.clone()), http: http.clone(), stop: stop.clone() };
    let features = feature::start_with_term(&new_term, &supervisor);
    tasks.spawn(boxed(update_limiter.clone().adapt(stop.clone())));

    let session_context = SessionContext {
        store: store.clone(),
        cluster_id: cluster.id.clone(),
        leader: shared.node_id.clone(),
        advertise: shared.advertise,
        authorities: authorities.clone(),
        sessions: sessions.clone(),
        heartbeats: heartbeats.clone(),
        registrations: RegistrationLimiter::new(uptime),
        update_limiter,
        publisher,
        statuses,
        sites,
        strays,
        stop: stop.clone(),
    };
    let issuer = CertificateIssuer {
        store: store.clone(),
        authorities: authorities.clone(),
        heartbeats,
        cluster_id: cluster.id,
        certificate: shared.credentials.subscribe(),
    };
    let bans = BanPublisher::new(store.clone());
    let log_broker = LogBroker::new(store, sessions.clone(), stop.clone(), tasks.clone());
    Ok(Arc::new(Term {
        sessions,
        session_context: Arc::new(session_context),
        authorities,
        issuer,
        log_broker: Arc::new(log_broker),
        path_reports,
        health_reports: HealthReports::default(),
        image_sources: Arc::default(),
        bans,
        http,
        requests,
        moves,
        features,
        scaler,
        traffic,
        stop,
        tasks,
    }))
}

/// How long nodes may take to connect to a new leader before their heartbeats count as missed.
/// During an election, managers refuse nodes at once and the nodes try again. In a large cluster
/// each attempt has a longer timeout. If no manager has answered for a while, nodes also pause
/// between attempts.
fn time_to_return(nodes: usize, tasks: usize, first: FirstTerm) -> Duration {
    let longest = max_reconnect_interval(nodes);
    let pause = if first.nodes_unknown { longest } else { Duration::ZERO };
    let additional_timeout =
        manager_timeout(longest).saturating_sub(manager_timeout(Duration::ZERO));
    reconnect_spread(nodes, tasks) + pause + additional_timeout
}

/// The first changes of a new leader: its own address, and those of [`FirstTerm`].
fn first_changes(state: &State, shared: &Shared, first: FirstTerm) -> Vec<Change> {
    let advertise = shared.advertise.to_string();
    let changes = state.nodes.values().filter_map(|present| {
        let mut node = present.clone();
        if first.nodes_unknown && node.status.state != NodeState::Down {
            node.status.state = NodeState::Unknown;
            node.status.message = "the manager was restarted".to_owned();
        }
        if node.id == shared.node_id && node.role == Role::Manager {
            node.manager_addr = Some(advertise.clone());
        } else if first.only_manager {
            (node.role, node.manager_addr) = (Role::Worker, None);
        }
        (node != *present).then_some(Change::Put(Object::Node(Box::new(node))))
    });
    changes.collect()
}

async fn end(term: &Term) {
    term.stop.cancel();
    term.sessions.close_all();
    term.tasks.close();
    if timeout(END_TIMEOUT, term.tasks.wait()).await.is_err() {
        tracing::warn!("some of the leader's tasks did not finish");
    }
}
