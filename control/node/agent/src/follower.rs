//! The part of the agent that `shoal supervisor` runs while the node has no daemon: the data plane, and a
//! session that only receives. It starts and stops no container.
//!
//! It keeps assignment and routes in the run-time directory, since operators stop a daemon to copy or
//! replace its state. The next daemon takes them from there.
use crate::{
    assembler::{AssignmentAssembler, AssignmentUpdate},
    bans,
    checks::ResultFetcher,
    http::{self, HttpCopy},
    owner_watch::OwnerWatch,
    removed::with_removed_services,
    reports::Reports,
    saved::{ASSIGNMENT_FILE, SavedAssignment, load_assignment},
    session::{Session, SessionConfig, SessionHandler},
};
use anyhow::Result;
use shoal_common::{boxed, supervised};
use shoal_identity::Dialer;
use shoal_model::{NodeAssignment, NodeTable, TableTask, TaskState, WrongBase};
use shoal_network::{Bans, ClusterSettings, NodePlane, Plane};
use shoal_rpc::{Assignment, LogSubscription, Section};
use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder},
    net::IpAddr,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{sync::watch, task::JoinSet};
use tonic::transport::Channel;

/// What the daemon's agent had.
pub struct FollowerConfig<'a> {
    /// The node's data plane.
    pub plane: &'a NodePlane,
    /// What the cluster determines about it.
    pub settings: ClusterSettings<'a>,
    /// The node's address for other nodes, if a router translates it.
    pub public_address: Option<IpAddr>,
    /// Whether the proxies make spans. With another value they would be replaced.
    pub wants_spans: bool,
    /// `None` if the node's key is locked. The last table then stays.
    pub session: Option<SessionConfig>,
    /// Connects to other nodes. The follower provides its tunnel.
    pub dialer: &'a Dialer,
}

/// Keeps the data plane of a node without a daemon running and up to date.
pub struct Follower {
    node_id: String,
    plane: Arc<Plane>,
    bans: Arc<Bans>,
    http: Arc<HttpCopy>,
    assignments: watch::Sender<Option<Arc<NodeAssignment>>>,
    file: PathBuf,
    /// Always empty.
    reports: Reports,
}

impl Follower {
    /// Returns its tokio tasks. Traffic continues when they end.
    ///
    /// # Errors
    /// When the `shoal net` process does not start.
    pub async fn start(config: FollowerConfig<'_>) -> Result<JoinSet<()>> {
        let node_id = config.settings.node_id.clone();
        let directory = config.plane.supervisor_directory().join(&node_id);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let last = copy_if_newer(config.settings.state_dir, &directory);
        let (plane, _) = config.plane.join(config.settings).await?;
        if config.wants_spans {
            plane.ask_for_spans();
        }
        plane.set_public_address(config.public_address);
        let follower = Arc::new(Follower {
            node_id,
            plane: Arc::clone(&plane),
            bans: Arc::clone(config.plane.bans()),
            http: HttpCopy::open(Arc::clone(&plane), &directory).await,
            assignments: watch::Sender::new(last.clone()),
            file: directory.join(ASSIGNMENT_FILE),
            reports: Reports::default(),
        });
        last.iter().for_each(|last| follower.set_table(last));
        let mut tasks = JoinSet::new();
        run_plane(&mut tasks, &plane, Arc::clone(&follower.http));
        crate::tunnel::lend_tunnel(&mut tasks, &plane, config.dialer);
        tasks.spawn(boxed(OwnerWatch::of(config.plane).run(Arc::clone(&plane))));
        let received = (Arc::clone(&follower), follower.assignments.subscribe());
        tasks.spawn(supervised("assignments", received, |(follower, received)| {
            follower.apply(received)
        }));
        let dialer = config.dialer;
        if let Some(config) = config.session {
            let fetcher = ResultFetcher::new(&plane, &config, dialer, None);
            tasks.spawn(supervised("readiness results", fetcher, ResultFetcher::run));
            let session = Session { config, handler: follower, state: watch::Sender::default() };
            tasks.spawn(boxed(session.run()));
        }
        Ok(tasks)
    }

    fn set_table(&self, assignment: &NodeAssignment) {
        self.plane.set_task_clients(&assignment.tasks);
        self.plane.set_task_policies(&assignment.tasks);
        self.plane.set_table(assignment.generation, &assignment.table);
    }

    async fn apply(self: Arc<Self>, mut received: watch::Receiver<Option<Arc<NodeAssignment>>>) {
        let mut saved = SavedAssignment::new(self.file.clone());
        while received.changed().await.is_ok() {
            let Some(assignment) = received.borrow_and_update().clone() else { continue };
            saved.sync(&assignment);
            // The addresses of a task that the cluster has given up may go to another one.
            let tasks = assignment.tasks.iter().map(|assigned| &assigned.task);
            let known = tasks.filter(|task| task.status.state != TaskState::Orphaned);
            let known: BTreeSet<&String> = known.map(|task| &task.id).collect();
            for task in self.plane.attached_tasks() {
                if !known.contains(&task) {
                    self.plane.detach(&task).await;
                }
            }
            self.set_table(&assignment);
        }
    }
}

impl SessionHandler for Follower {
    type AssignmentAssembler = AssignmentAssembler;

    const ONLY_FOLLOWS: bool = true;

    fn begin(&self, assembler: &mut AssignmentAssembler) -> Vec<Section> {
        assembler.begin()
    }

    fn generation(&self) -> u64 {
        let received = self.assignments.borrow().as_ref().map_or(0, |a| a.generation);
        received.max(self.plane.net_status().generation)
    }

    fn reports(&self) -> &Reports {
        &self.reports
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.plane.applied()
    }

    fn take(
        &self,
        assembler: &mut AssignmentAssembler,
        part: Assignment,
    ) -> Result<Option<WrongBase>> {
        let last = self.assignments.borrow().clone().unwrap_or_default();
        match assembler.take(part, last.generation)? {
            Some(AssignmentUpdate::Assignment(mut next)) => {
                for own in &next.tasks {
                    keep_last_backends(
                        &mut next.table,
                        &last.table,
                        &own.task.service_id,
                        &self.node_id,
                    );
                }
                let runs = |task: &str| self.plane.netns_of(task).is_some();
                self.assignments.send_replace(Some(with_removed_services(
                    &last.table,
                    Arc::new(next),
                    runs,
                )));
                Ok(None)
            }
            Some(AssignmentUpdate::WrongBase(wrong)) => Ok(Some(wrong)),
            None => Ok(None),
        }
    }

    /// Tasks stop when the daemon is back, which is told again.
    fn release(&self, _tasks: Vec<String>) {}

    /// The leader asks only daemons for logs.
    fn publish(
        self: &Arc<Self>,
        _channel: Channel,
        _subscription: LogSubscription,
    ) -> impl Future<Output = ()> + Send + 'static {
        std::future::ready(())
    }

    fn silent_peers(&self) -> watch::Receiver<BTreeSet<String>> {
        self.plane.silent_peers()
    }

    async fn answering_tunnels(&self, nodes: Vec<String>) -> Vec<String> {
        self.plane.answering_tunnels(&nodes).await
    }

    fn follow_bans(&self, channel: Channel) -> impl Future<Output = ()> + Send {
        bans::follow(Arc::clone(&self.bans), channel)
    }

    fn follow_http(&self, channel: Channel) -> impl Future<Output = ()> + Send {
        Arc::clone(&self.http).follow(channel)
    }
}

/// Starts the loops of a cluster's data plane, which the daemon needs, too.
pub(crate) fn run_plane(tasks: &mut JoinSet<()>, plane: &Arc<Plane>, http: Arc<HttpCopy>) {
    tasks.spawn(supervised("unresponsive nodes", plane.clone(), Plane::watch_unresponsive_nodes));
    tasks.spawn(supervised("nearest tasks", plane.clone(), Plane::follow_nearness));
    tasks.spawn(supervised("plain paths", plane.clone(), Plane::probe_plain_paths));
    tasks.spawn(supervised("shoal net", plane.clone(), Plane::watch_net));
    tasks.spawn(supervised("the HTTP proxy", plane.clone(), Plane::run_proxy));
    tasks.spawn(supervised("its routes", http, HttpCopy::save));
    tasks.spawn(supervised("ended connections", plane.clone(), Plane::sweep_flows));
    tasks.spawn(supervised("the judge of tasks", plane.clone(), Plane::judge_tasks));
    tasks.spawn(supervised("the data plane", plane.clone(), Plane::run));
}

/// The assignment with which a daemon begins: its predecessor's, or a later one of the supervisor.
pub(crate) fn take_over(
    plane: &NodePlane,
    node_id: &str,
    state_dir: &Path,
) -> Option<Arc<NodeAssignment>> {
    let directory = plane.supervisor_directory();
    let newest = copy_if_newer(&directory.join(node_id), state_dir);
    // There is none after a quick restart.
    let _ = fs::remove_dir_all(directory);
    newest
}

/// Copies assignment and routes between directories. Returns the newer assignment.
fn copy_if_newer(from: &Path, to: &Path) -> Option<Arc<NodeAssignment>> {
    let [offered, present] = [from, to].map(|dir| load_assignment(&dir.join(ASSIGNMENT_FILE)));
    let known = present.as_ref().map(|present| present.generation);
    let Some(newer) = offered.filter(|offered| Some(offered.generation) > known) else {
        return present;
    };
    http::copy(from, to);
    SavedAssignment::new(to.join(ASSIGNMENT_FILE)).update(&newer);
    Some(newer)
}

/// After the node's grace its tasks are no backends, although they run. The node itself goes on using
/// them until the service has others. Otherwise following would end traffic that a stale table keeps.
fn keep_last_backends(next: &mut NodeTable, last: &NodeTable, service: &str, node: &str) {
    let Some((now, before)) = next.services.get(service).zip(last.services.get(service)) else {
        return;
    };
    if now.tasks.iter().any(|task| task.serving) {
        return;
    }
    let mut kept = now.clone();
    for task in kept.tasks.iter_mut().filter(|task| task.node_id == node && !task.ended) {
        let served = |old: &&TableTask| old.id == task.id && old.serving;
        if let Some(old) = before.tasks.iter().find(served) {
            task.clone_from(old);
        }
    }
    next.services.set(service, Some(kept));
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::TableService;

    /// A service with a task on the node `here` and one on `there`.
    fn table(serving: [bool; 2]) -> NodeTable {
        let task = |(node, serving): (&str, bool)| TableTask {
            id: node.into(),
            name: node.into(),
            host_names: vec![],
            slot: 1,
            node_id: node.into(),
            serving,
            ended: false,
            admission: Default::default(),
            networks: vec![],
        };
        let service = TableService {
            id: "db".into(),
            name: "db".into(),
            vips: vec![],
            ports: vec![],
            options: Default::default(),
            tasks: ["here", "there"].into_iter().zip(serving).map(task).collect(),
        };
        NodeTable { services: vec![service].into(), ..NodeTable::default() }
    }

    #[test]
    fn a_node_uses_its_own_tasks_until_their_service_has_others() {
        for (last, sent, used) in [
            ([true, true], [false, false], [true, false]),
            ([true, false], [false, true], [false, true]),
            ([false, true], [false, false], [false, false]),
        ] {
            let mut next = table(sent);
            keep_last_backends(&mut next, &table(last), "db", "here");
            assert_eq!(next, table(used));
        }
    }

    #[test]
    fn only_a_newer_assignment_replaces_the_saved_one() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for (generation, expected) in [(5, 5), (4, 5), (6, 6)] {
            let offered = Arc::new(NodeAssignment { generation, ..NodeAssignment::default() });
            SavedAssignment::new(from.path().join(ASSIGNMENT_FILE)).update(&offered);
            assert_eq!(copy_if_newer(from.path(), to.path()).unwrap().generation, expected);
        }
    }
}
