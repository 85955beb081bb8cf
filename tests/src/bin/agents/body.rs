//! A simulated node without containers. A task starts after the time that a small container needs.
//! It ends when it is stopped and no node sends it connections any more.

use crate::intake::{self, Changes, DesiredTask, Intake};
use parking_lot::{Mutex, MutexGuard};
use shoal_agent::{AssignmentAssembler, AssignmentUpdate, Reports, SessionHandler};
use shoal_model::{NodeAssignment, Row, TableTask, TaskState, TaskStatus, Timestamp, WrongBase};
use shoal_rpc::{Assignment, LogSubscription, Section};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};
use tokio::{sync::watch, time::sleep};
use tonic::transport::Channel;

/// Time from the assignment to a prepared container, and from there until it runs. Measured in
/// BASELINES with a small image that is already on the node.
const PREPARE: Duration = Duration::from_millis(80);
const START: Duration = Duration::from_millis(40);
/// Maximum time that an agent waits for the release of a task.
const DRAIN: Duration = Duration::from_secs(5);

/// Totals of all simulated nodes.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Tasks that were started. More than the wanted number means needless starts.
    pub(crate) started: AtomicU64,
    /// Tasks that run.
    pub(crate) running: AtomicU64,
    /// Tasks that were stopped, or removed from the assignment while running.
    pub(crate) stopped: AtomicU64,
    /// Messages with assignments, their rows, and the rows' bytes.
    pub(crate) messages: AtomicU64,
    pub(crate) rows: AtomicU64,
    pub(crate) bytes: AtomicU64,
    /// Tables of the nodes that assemble them.
    tables: Mutex<Vec<Arc<Table>>>,
}

impl Counters {
    /// Returns the largest number of peers in one table, and the number of tasks in all tables
    /// whose node is not a peer.
    pub(crate) fn tables(&self) -> (u64, u64) {
        let tables = self.tables.lock();
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let peers = tables.iter().map(|table| read(&table.peers)).max();
        (peers.unwrap_or(0), tables.iter().map(|table| read(&table.tasks_without_peer)).sum())
    }
}

/// Contents of a node's table.
#[derive(Debug, Default)]
struct Table {
    peers: AtomicU64,
    /// Other nodes' tasks whose node is not a peer.
    tasks_without_peer: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Preparing,
    Ready,
    Starting,
    Running,
    Stopping,
    Ended,
}

#[derive(Debug)]
struct Held {
    stage: Stage,
    desired: TaskState,
}

/// A simulated node, as used by its session.
pub(crate) struct Simulated {
    tasks: Arc<Tasks>,
    applied: watch::Sender<u64>,
    /// The newest generation received.
    known: AtomicU64,
    /// The complete table, if this node assembles it.
    table: Option<Arc<Table>>,
}

/// The node's tasks.
struct Tasks {
    reports: Reports,
    held: Mutex<BTreeMap<String, Held>>,
    counters: Arc<Counters>,
}

/// What the node received: either complete tables or digests.
#[derive(Default)]
pub(crate) struct AssignmentState {
    intake: Intake,
    assembler: AssignmentAssembler,
}

impl Simulated {
    pub(crate) fn new(counters: Arc<Counters>, whole: bool) -> Arc<Simulated> {
        let table = whole.then(Arc::<Table>::default);
        if let Some(table) = &table {
            let mut all = counters.tables.lock();
            all.push(Arc::clone(table));
        }
        let tasks = Tasks { reports: Reports::default(), held: Mutex::default(), counters };
        Arc::new(Simulated {
            tasks: Arc::new(tasks),
            applied: watch::Sender::new(0),
            known: AtomicU64::new(0),
            table,
        })
    }
}

impl SessionHandler for Simulated {
    type AssignmentAssembler = AssignmentState;

    fn begin(&self, assignment_state: &mut AssignmentState) -> Vec<Section> {
        if self.table.is_some() {
            assignment_state.assembler.begin()
        } else {
            assignment_state.intake.begin()
        }
    }

    fn reports(&self) -> &Reports {
        &self.tasks.reports
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn take(
        &self,
        assignment_state: &mut AssignmentState,
        part: Assignment,
    ) -> anyhow::Result<Option<WrongBase>> {
        let counters = &self.tasks.counters;
        let bytes: usize = part.rows.iter().map(|row| row.len()).sum();
        counters.messages.fetch_add(1, Ordering::Relaxed);
        let rows = part.rows.iter().flat_map(|rows| Row::split(rows)).count();
        counters.rows.fetch_add(rows as u64, Ordering::Relaxed);
        counters.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let changes = if let Some(table) = &self.table {
            match assignment_state.assembler.take(part, self.known.load(Ordering::Relaxed))? {
                Some(AssignmentUpdate::Assignment(assignment)) => {
                    table.peers.store(assignment.table.peers.len() as u64, Ordering::Relaxed);
                    table
                        .tasks_without_peer
                        .store(tasks_without_peer(&assignment) as u64, Ordering::Relaxed);
                    intake::changes(&assignment)
                }
                Some(AssignmentUpdate::WrongBase(wrong)) => return Ok(Some(wrong)),
                None => return Ok(None),
            }
        } else {
            match assignment_state.intake.take(&part)? {
                Ok(Some(changes)) => changes,
                Ok(None) => return Ok(None),
                Err(wrong) => return Ok(Some(wrong)),
            }
        };
        self.known.fetch_max(changes.generation, Ordering::Relaxed);
        let generation = changes.generation;
        self.tasks.apply(changes);
        self.applied.send_replace(generation);
        Ok(None)
    }

    fn release(&self, tasks: Vec<String>) {
        tasks.iter().for_each(|task| self.tasks.end(task));
    }

    fn publish(
        self: &Arc<Self>,
        _: Channel,
        _: LogSubscription,
    ) -> impl Future<Output = ()> + Send + 'static {
        std::future::ready(()) // simulated tasks have no logs
    }
}

/// Counts other nodes' tasks whose node is not a peer.
fn tasks_without_peer(assignment: &NodeAssignment) -> usize {
    let own: BTreeSet<&str> = assignment.tasks.iter().map(|own| own.task.id.as_str()).collect();
    let peers = assignment.table.peers.iter().map(|peer| peer.node_id.as_str());
    let peers: BTreeSet<&str> = peers.collect();
    let tasks = assignment.table.services.iter().flat_map(|service| &service.tasks);
    let without_peer =
        |t: &&TableTask| !own.contains(t.id.as_str()) && !peers.contains(t.node_id.as_str());
    tasks.filter(without_peer).count()
}

impl Tasks {
    fn held(&self) -> MutexGuard<'_, BTreeMap<String, Held>> {
        self.held.lock()
    }

    fn apply(self: &Arc<Self>, changes: Changes) {
        let mut held = self.held();
        let gone: Vec<String> = if changes.whole {
            let named = |task: &String| {
                changes.desired_tasks.iter().any(|desired_task| desired_task.task == *task)
            };
            held.keys().filter(|task| !named(task)).cloned().collect()
        } else {
            changes.gone
        };
        for task in gone {
            let Some(gone) = held.remove(&task) else { continue };
            self.leaves(gone.stage);
            self.reports.forget(&task);
        }
        for desired_task in changes.desired_tasks {
            self.apply_task(&mut held, desired_task);
        }
    }

    fn apply_task(self: &Arc<Self>, held: &mut BTreeMap<String, Held>, desired_task: DesiredTask) {
        let DesiredTask { task, desired, known } = desired_task;
        let Some(present) = held.get_mut(&task) else {
            let begins = desired <= TaskState::Running && known < TaskState::Running;
            let stage = if begins { Stage::Preparing } else { Stage::Ended };
            held.insert(task.clone(), Held { stage, desired });
            if begins {
                self.counters.started.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(Arc::clone(self).prepare(task));
            } else if !known.is_terminal() {
                self.report(&task, TaskState::Shutdown, "shutdown");
            }
            return;
        };
        present.desired = desired;
        match present.stage {
            Stage::Stopping | Stage::Ended => {}
            stage if desired > TaskState::Running => {
                present.stage = Stage::Stopping;
                self.leaves(stage);
                tokio::spawn(Arc::clone(self).stop(task));
            }
            Stage::Ready if desired == TaskState::Running => {
                present.stage = Stage::Starting;
                tokio::spawn(Arc::clone(self).start(task));
            }
            _ => {}
        }
    }

    async fn prepare(self: Arc<Self>, task: String) {
        self.report(&task, TaskState::Accepted, "accepted");
        self.report(&task, TaskState::Preparing, "preparing");
        sleep(PREPARE).await;
        if !self.step(&task, Stage::Preparing, Stage::Ready) {
            return;
        }
        self.report(&task, TaskState::Ready, "prepared");
        let wanted = self.held().get(&task).is_some_and(|held| held.desired == TaskState::Running);
        if wanted && self.step(&task, Stage::Ready, Stage::Starting) {
            self.start(task).await;
        }
    }

    async fn start(self: Arc<Self>, task: String) {
        self.report(&task, TaskState::Starting, "starting");
        sleep(START).await;
        if self.step(&task, Stage::Starting, Stage::Running) {
            self.counters.running.fetch_add(1, Ordering::Relaxed);
            self.report(&task, TaskState::Running, "started");
        }
    }

    async fn stop(self: Arc<Self>, task: String) {
        sleep(DRAIN).await;
        self.end(&task);
    }

    fn end(&self, task: &str) {
        if self.step(task, Stage::Stopping, Stage::Ended) {
            self.report(task, TaskState::Shutdown, "shutdown");
        }
    }

    /// Moves a task to its next stage. Returns `false` if the task is in another stage, or gone.
    fn step(&self, task: &str, from: Stage, to: Stage) -> bool {
        let mut held = self.held();
        let Some(held) = held.get_mut(task).filter(|held| held.stage == from) else {
            return false;
        };
        held.stage = to;
        true
    }

    /// Counts a task that must not run any more.
    fn leaves(&self, stage: Stage) {
        if matches!(stage, Stage::Stopping | Stage::Ended) {
            return; // already counted
        }
        self.counters.stopped.fetch_add(1, Ordering::Relaxed);
        if stage == Stage::Running {
            self.counters.running.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn report(&self, task: &str, state: TaskState, message: &str) {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let since = Timestamp(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX));
        let (message, err) = (message.to_owned(), String::new());
        self.reports
            .report(task, TaskStatus { state, since, message, err, cause: None, container: None });
    }
}
