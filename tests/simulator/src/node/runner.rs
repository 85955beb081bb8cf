//! The runner of a task, from its assignment to its end. It follows `control/node/agent/src/runner.rs`
//! state by state.
mod offline;

use super::runtime::{Container, ContainerState, Image};
use crate::{
    event::Event,
    stats::Count,
    time::{MINUTE, MS, Ns, SEC},
    volumes::volume_of,
    world::World,
};
use offline::End;
use shoal_model::{DependencyKind, NodeAssignment, Payload, Task, TaskState, references};
use std::{mem, rc::Rc, sync::Arc};

/// Time between the removal of a task as a backend and its stop signal.
const DRAIN: Ns = 500 * MS;
/// Time for which an ended container's veth pair stays.
const LINGER: Ns = 3 * SEC;
/// Docker's default grace period.
const GRACE: Ns = 10 * SEC;
/// Time between two looks at what keeps a task from its volume.
const LOOK_INTERVAL: Ns = 200 * MS;

/// The manager's present order for a task.
#[derive(Clone)]
pub(super) enum Order {
    /// Run the task at this index of the assignment.
    Assigned(Rc<NodeAssignment>, usize),
    Gone,
}

impl Order {
    fn desired(&self) -> Option<TaskState> {
        match self {
            Order::Assigned(..) => self.task().map(|task| task.desired),
            Order::Gone => None,
        }
    }

    fn task(&self) -> Option<&Task> {
        match self {
            Order::Assigned(all, at) => all.tasks.get(*at).map(|t| &t.task),
            Order::Gone => None,
        }
    }

    fn is_stop(&self) -> bool {
        self.desired().is_none_or(|d| d > TaskState::Running)
    }
}

pub(crate) struct Runner {
    order: Order,
    stage: Stage,
    /// Files of the container with secrets and configs.
    files: Vec<Arc<Payload>>,
    /// Number of the present step; events of earlier ones are ignored.
    step: u64,
    /// How often the node has started the task again without a manager.
    restarts: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Secrets or configs are missing until the next session.
    Waiting,
    Preparing {
        fails: bool,
    },
    /// Prepared, and waits for the order to run.
    Prepared,
    Starting {
        fails: bool,
    },
    Running,
    /// Ended, and waits for a manager before it starts again.
    Offline(End),
    /// Stopping; other nodes remove it as a backend.
    Draining,
    /// The stop signal was sent.
    Stopping,
    Lingering,
    /// Ended, and waits for its removal.
    Ended,
    /// Removed, while its container is still stopping.
    Erasing {
        draining: bool,
    },
}

impl World {
    /// Gives an order to a task's runner, which is created if needed.
    pub(super) fn order(&mut self, host: usize, task: &Rc<str>, order: Order) {
        if let Some(runner) = self.agents[host].runners.get_mut(task) {
            let is_back = runner.order.task().is_none() && order.task().is_some();
            runner.order = order;
            if is_back {
                self.resend_reports(host);
            }
            return self.follow_order(host, task);
        }
        let gone = order.desired().is_none();
        let runner = Runner { order, stage: Stage::Ended, files: Vec::new(), step: 0, restarts: 0 };
        self.agents[host].runners.insert(task.clone(), runner);
        if !gone {
            self.live(host, task);
        }
        self.follow_order(host, task);
    }

    fn live(&mut self, host: usize, task: &Rc<str>) {
        let agent = &self.agents[host];
        let Some(runner) = agent.runners.get(task) else { return };
        let Order::Assigned(all, at) = &runner.order else { return };
        let stops = runner.order.is_stop();
        let assigned = all.tasks[*at].task.status.state;
        let before = agent.reported(task).map_or(assigned, |s| s.state);
        if before.is_terminal() {
            // The report matters only to a restored state, and would change what other seeds do.
            if self.config.volumes {
                self.end_container(host, task, 143);
                self.report(host, task, before, "ended", "");
            }
            return; // it has already ended
        }
        let known = agent.containers.get(task).map(|c| (c.state, c.netns));
        match known.filter(|(state, _)| *state != ContainerState::Created) {
            Some((_, true)) => self.runs(host, task),
            _ if before >= TaskState::Starting => self.restart_or_report(host, task, End::Reboot),
            _ => {
                self.agents[host].containers.remove(task);
                if stops {
                    return self.finish(host, task, TaskState::Shutdown, "");
                }
                self.report(host, task, TaskState::Accepted, "accepted", "");
                self.report(host, task, TaskState::Preparing, "preparing", "");
                self.prepare(host, task);
            }
        }
    }

    /// Prepares a task when all its secrets and configs are there. They are not on disk, so after a
    /// restart the node needs a session first.
    fn prepare(&mut self, host: usize, task: &Rc<str>) {
        match self.supplies(host, task) {
            Ok(files) => {
                if let Some(runner) = self.agents[host].runners.get_mut(task) {
                    runner.files = files;
                }
                let broken = self.calm.is_none() && self.image(host, task) == Image::Broken;
                let broken = broken && (self.config.fault_gap < MINUTE || self.rng.chance(300));
                let fails = broken || self.random_failure(self.config.runtime.unprepared);
                let takes = self.takes(5 * MS, 300 * MS);
                self.step(host, task, Stage::Preparing { fails }, takes);
            }
            Err(_) if !self.agents[host].has_session_assignment => {
                let stage = self.agents[host].runners.get(task).map(|r| r.stage);
                if stage != Some(Stage::Waiting) {
                    self.stats.add(Count::TasksWaited);
                }
                self.rest(host, task, Stage::Waiting);
            }
            Err((kind, id)) => {
                self.stats.add(Count::TasksMissed);
                self.checks.refused(task, kind, &id);
                self.finish(host, task, TaskState::Rejected, &format!("{kind} not found: {id}"));
            }
        }
    }

    /// Secrets and configs of a task, or the first one that is missing.
    fn supplies(
        &self,
        host: usize,
        task: &str,
    ) -> Result<Vec<Arc<Payload>>, (DependencyKind, String)> {
        let agent = &self.agents[host];
        let task = agent.runners.get(task).and_then(|runner| runner.order.task());
        let mut files = Vec::new();
        for (kind, id) in task.into_iter().flat_map(|task| references(&task.spec)) {
            match agent.knows().find(|known| known.kind == kind && known.id == id) {
                Some(known) => files.push(known.clone()),
                None => return Err((kind, id.to_owned())),
            }
        }
        Ok(files)
    }

    /// A random failure; only during the faults.
    fn random_failure(&mut self, permille: u64) -> bool {
        self.calm.is_none() && self.rng.chance(permille)
    }

    fn takes(&mut self, low: Ns, high: Ns) -> Ns {
        let slow = self.rng.chance(self.config.runtime.slow);
        self.rng.between(low, high) + if slow { self.rng.below(30 * SEC) } else { 0 }
    }

    fn image(&self, host: usize, task: &str) -> Image {
        let runner = self.agents[host].runners.get(task);
        let Some(Order::Assigned(all, at)) = runner.map(|r| &r.order) else { return Image::Stable };
        let container = all.tasks[*at].task.spec.container_spec.as_ref();
        Image::of(container.and_then(|c| c.image.as_deref()).unwrap_or_default())
    }

    fn step(&mut self, host: usize, task: &Rc<str>, stage: Stage, takes: Ns) {
        let Some(runner) = self.agents[host].runners.get_mut(task) else { return };
        runner.stage = stage;
        runner.step += 1;
        let step = runner.step;
        let boot = self.hosts[host].boot;
        self.after(takes, Event::Runner { host, boot, task: task.clone(), step });
    }

    fn rest(&mut self, host: usize, task: &str, stage: Stage) {
        if let Some(runner) = self.agents[host].runners.get_mut(task) {
            runner.stage = stage;
            runner.step += 1;
        }
    }

    /// A step is complete.
    pub(crate) fn runner_step(&mut self, host: usize, task: &Rc<str>, step: u64) {
        let Some(runner) = self.agents[host].runners.get(task).filter(|r| r.step == step) else {
            return;
        };
        match runner.stage {
            Stage::Preparing { fails: true } => {
                self.stats.add(Count::PreparationsFailed);
                self.finish(host, task, TaskState::Rejected, "cannot be prepared");
            }
            Stage::Preparing { fails: false } => {
                let volume = runner.order.task().and_then(volume_of);
                if let Some(volume) = volume {
                    self.edit_copy((host, volume), |_| ());
                }
                let id = self.next_serial();
                let agent = &mut self.agents[host];
                let files = agent.runners.get_mut(task).map(|r| mem::take(&mut r.files));
                let files = files.unwrap_or_default();
                let state = ContainerState::Created;
                let container = Container { id, state, netns: true, files, volume };
                agent.containers.insert(task.clone(), container);
                self.report(host, task, TaskState::Ready, "prepared", "");
                self.rest(host, task, Stage::Prepared);
                self.follow_order(host, task);
            }
            Stage::Starting { fails: true } => {
                self.stats.add(Count::StartsFailed);
                self.finish(host, task, TaskState::Failed, "starting container failed");
            }
            Stage::Starting { fails: false } => {
                self.stats.add(Count::TasksStarted);
                let image = self.image(host, task);
                let gap = self.config.fault_gap;
                let end = image.end(&mut self.rng, gap, self.calm.is_some());
                let agent = &mut self.agents[host];
                let Some(container) = agent.containers.get_mut(task) else { return };
                container.state = ContainerState::Running;
                if !container.files.is_empty() {
                    self.stats.add(Count::TasksSupplied);
                }
                if let Some(task) = agent.runners.get(task).and_then(|r| r.order.task()) {
                    self.checks.supplied(task, &container.files);
                }
                let container = container.id;
                if let Some((after, code)) = end {
                    self.after(after, Event::Exit { host, container, code });
                }
                self.runs(host, task);
                self.follow_order(host, task);
            }
            Stage::Offline(_) => self.restart_offline(host, task),
            Stage::Draining => self.signal(host, task, Stage::Stopping),
            Stage::Stopping => {
                self.end_container(host, task, 143);
                self.finish(host, task, TaskState::Shutdown, "");
            }
            Stage::Lingering => {
                if let Some(container) = self.agents[host].containers.get_mut(task) {
                    container.netns = false;
                }
                self.rest(host, task, Stage::Ended);
                self.follow_order(host, task);
            }
            Stage::Erasing { draining: true } => {
                self.signal(host, task, Stage::Erasing { draining: false });
            }
            Stage::Erasing { draining: false } => self.erased(host, task),
            Stage::Prepared => self.follow_order(host, task),
            Stage::Waiting | Stage::Running | Stage::Ended => {}
        }
    }

    /// The container runs, or did until just now.
    fn runs(&mut self, host: usize, task: &Rc<str>) {
        self.report(host, task, TaskState::Running, "started", "");
        self.rest(host, task, Stage::Running);
        let state = self.agents[host].containers.get(task).map(|c| c.state);
        if let Some(ContainerState::Exited(code)) = state {
            self.ended(host, task, code);
        }
    }

    fn ended(&mut self, host: usize, task: &Rc<str>, code: i64) {
        self.restart_or_report(host, task, End::Exit(code));
    }

    fn report_end(&mut self, host: usize, task: &Rc<str>, end: End) {
        match end {
            End::Reboot => {
                let reason = "the container did not survive a restart of the node";
                self.finish(host, task, TaskState::Failed, reason);
            }
            End::Exit(0) => self.finish(host, task, TaskState::Complete, ""),
            End::Exit(code) => {
                let reason = format!("task: non-zero exit ({code})");
                self.finish(host, task, TaskState::Failed, &reason);
            }
        }
    }

    fn signal(&mut self, host: usize, task: &Rc<str>, stage: Stage) {
        self.handle_stop_order(host, task);
        let stubborn = self.rng.chance(self.config.runtime.stubborn);
        let takes = if stubborn { GRACE } else { self.rng.between(5 * MS, 500 * MS) };
        self.step(host, task, stage, takes);
    }

    fn end_container(&mut self, host: usize, task: &str, code: i64) {
        if let Some(container) = self.agents[host].containers.get_mut(task)
            && container.state == ContainerState::Running
        {
            container.state = ContainerState::Exited(code);
        }
    }

    fn finish(&mut self, host: usize, task: &Rc<str>, state: TaskState, err: &str) {
        let message = match state {
            TaskState::Shutdown => "shutdown",
            TaskState::Complete => "finished",
            TaskState::Rejected => "preparing",
            _ => "started",
        };
        self.report(host, task, state, message, err);
        let agent = &mut self.agents[host];
        if let Some(container) = agent.containers.get_mut(task) {
            container.files.clear();
        }
        if let Some(runner) = agent.runners.get_mut(task) {
            runner.files.clear();
        }
        let is_attached = self.agents[host].containers.get(task).is_some_and(|c| c.netns);
        if is_attached {
            self.step(host, task, Stage::Lingering, LINGER);
        } else {
            self.rest(host, task, Stage::Ended);
            self.follow_order(host, task);
        }
    }

    /// Compares the order with the present stage, and acts on it.
    fn follow_order(&mut self, host: usize, task: &Rc<str>) {
        let agent = &self.agents[host];
        let Some(runner) = agent.runners.get(task) else { return };
        let running =
            agent.containers.get(task).is_some_and(|c| c.state == ContainerState::Running);
        let (stop, desired) = (runner.order.is_stop(), runner.order.desired());
        match runner.stage {
            Stage::Waiting | Stage::Prepared if stop => {
                self.finish(host, task, TaskState::Shutdown, "");
            }
            Stage::Waiting => self.prepare(host, task),
            Stage::Offline(end) if agent.is_connected() => self.report_end(host, task, end),
            Stage::Prepared if desired.is_some_and(|d| d >= TaskState::Running) => {
                if let Order::Assigned(all, at) = runner.order.clone()
                    && !self.mount_volume(host, &all, at)
                {
                    return self.step(host, task, Stage::Prepared, LOOK_INTERVAL);
                }
                self.report(host, task, TaskState::Starting, "starting", "");
                let fails = self.random_failure(self.config.runtime.unstarted);
                let slow = self.image(host, task) == Image::Slow;
                let takes = self.takes(5 * MS, if slow { 20 * SEC } else { 300 * MS });
                self.step(host, task, Stage::Starting { fails }, takes);
            }
            Stage::Running if stop && running => self.step(host, task, Stage::Draining, DRAIN),
            Stage::Running if stop => self.finish(host, task, TaskState::Shutdown, ""),
            Stage::Ended if desired.is_none() && running => {
                self.step(host, task, Stage::Erasing { draining: true }, DRAIN);
            }
            Stage::Ended if desired.is_none() => self.erased(host, task),
            _ => {}
        }
    }

    /// The task is removed completely. If it was assigned again meanwhile, it starts again.
    fn erased(&mut self, host: usize, task: &Rc<str>) {
        let agent = &mut self.agents[host];
        agent.containers.remove(task);
        agent.forget(task);
        let again = agent.runners.remove(task).map(|r| r.order).filter(|o| o.desired().is_some());
        if let Some(order) = again {
            self.order(host, task, order);
        }
    }

    /// A container ends by itself, if it still runs.
    pub(crate) fn container_exits(&mut self, host: usize, id: u64, code: i64) {
        let all = self.agents[host].containers.iter_mut();
        let Some((task, container)) = all.into_iter().find(|(_, c)| c.id == id) else { return };
        let task = task.clone();
        let was = mem::replace(&mut container.state, ContainerState::Exited(code));
        if was != ContainerState::Running {
            container.state = was;
            return;
        }
        self.stats.add(Count::Exits);
        let stage = self.agents[host].runners.get(&task).map(|r| r.stage);
        if self.hosts[host].up && stage == Some(Stage::Running) {
            self.ended(host, &task, code);
        }
    }
}
