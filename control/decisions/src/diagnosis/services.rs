//! Services whose tasks do not run, with the cause, and updates that have stopped.
mod listening;
mod slots;
mod transport;
mod updates;
mod waits;

use super::{explanation::why_waiting, finding, list, nodes::selector, plural, volumes};
use crate::{
    check_ports,
    filters::{Filters, Refusal, Refusals},
    spec::network_of,
    volumes::Volumes,
};
use shoal_model::{
    Availability, FailureCause, Fault, Finding, Load, Mode, Node, NodeNetwork, NodeState, Service,
    ServiceTaskCounts, Severity, SharedNetwork, State, Task, TaskState, TaskStatus, Timestamp,
    attachments, docker, uses_routing_mesh,
};
use slots::Slots;
use std::{cell::Cell, collections::BTreeMap, time::Duration};
pub(super) use updates::why_update_failed;

/// Failures within this time count together. The history usually has five tasks for each slot.
const FAILURE_WINDOW: Duration = Duration::from_secs(600);
/// From this number of failures of one slot on, a restart does not help.
const MIN_FAILURES: usize = 2;
/// How long just that many are named once all tasks run again. Two accidents are no crash loop.
const QUICK_RECOVERY: Duration = Duration::from_secs(15);
/// Shortest time for which a task must run until the crashes of its predecessors are over.
const MIN_PROOF: Duration = Duration::from_secs(15);
/// How long a service may be without any task, for example at its creation, until that is critical.
const WAIT_TOLERANCE: Duration = Duration::from_secs(10);
/// How long a task may take to start. Pulling a large image takes minutes.
const START_TOLERANCE: Duration = Duration::from_secs(300);
/// How often a node is compared with a service's requirements for one status. The state is locked
/// meanwhile, and after the loss of many nodes thousands of services may wait.
pub(super) const MAX_COMPARISONS: usize = 200_000;

/// `comparisons`: how many comparisons with nodes are left for this status.
pub(super) fn findings(
    state: &State,
    copies: &Volumes<'_>,
    service: &Service,
    counts: ServiceTaskCounts,
    now: Timestamp,
    comparisons: &Cell<usize>,
) -> Vec<Finding> {
    let slots = &Slots::of(state, service, now);
    let case = Case { state, service, counts, slots, now, comparisons };
    let is_unscheduled = service.schedule().is_none();
    let ended = super::schedules::fault(state, service)
        .or_else(|| case.failing().or_else(|| case.given_up()).filter(|_| is_unscheduled));
    let unplaced = volumes::unavailable(state, copies, service)
        .or_else(|| case.waits_for_daemon())
        .or_else(|| case.without_node());
    let causes = [case.not_allocated(), unplaced, ended];
    let mut found: Vec<Finding> = causes.into_iter().flatten().collect();
    if found.is_empty() && !shares_network_of_sleeper(state, service) {
        found.extend(case.not_serving().or_else(|| case.slow()).or_else(|| case.incomplete()));
    }
    found.extend(case.direct_across_nat());
    found.extend(
        volumes::unmerged(state, service).or_else(|| volumes::split(state, copies, service)),
    );
    found.extend(case.paused_update().or_else(|| case.rolled_back_update()));
    found.extend(case.unverified_update());
    found
}

/// Its task waits for a network namespace that exists only while the owner is awake.
fn shares_network_of_sleeper(state: &State, service: &Service) -> bool {
    let shared = SharedNetwork::of_service(&service.spec);
    shared.and_then(|shared| state.service_named(shared.owner)).is_some_and(|owner| {
        owner.mode() == Mode::Replicated { replicas: 0 }
            && state.service_config(&owner.id).traffic.wakes
    })
}

/// Whether no task of the service runs, although one should.
pub(super) fn is_stopped(service: &Service, counts: ServiceTaskCounts) -> bool {
    counts.running == 0 && counts.desired > 0 && !service.mode().is_job()
}

/// One service at one time.
#[derive(Clone, Copy)]
struct Case<'a> {
    state: &'a State,
    service: &'a Service,
    counts: ServiceTaskCounts,
    slots: &'a Slots<'a>,
    now: Timestamp,
    comparisons: &'a Cell<usize>,
}

impl<'a> Case<'a> {
    fn tasks(self) -> impl Iterator<Item = &'a Task> {
        let iteration = self.service.iteration();
        let all = self.state.tasks_of_service(&self.service.id);
        all.filter(move |task| task.job_iteration == iteration)
    }

    /// Wanted tasks that have not ended.
    fn live(self) -> impl Iterator<Item = &'a Task> {
        self.tasks().filter(|task| task.is_wanted() && !task.status.state.is_terminal())
    }

    fn finding(
        self,
        fault: Fault,
        since: Option<Timestamp>,
        what: String,
        remedy: impl Into<String>,
    ) -> Finding {
        let stopped = is_stopped(self.service, self.counts);
        let severity = if stopped { Severity::Critical } else { Severity::Warning };
        let object = format!("service {}", self.service.name());
        Finding { since, ..finding(severity, fault, &object, what, remedy) }
    }

    /// The allocator cannot give the service or its tasks a port or an address.
    fn not_allocated(self) -> Option<Finding> {
        let endpoint = self.service.endpoint.as_ref().map(|endpoint| endpoint.err.as_str());
        let of_service = endpoint.filter(|err| !err.is_empty());
        let (err, since) = match of_service {
            Some(err) => (err, self.service.meta.updated),
            None => {
                let waits = |task: &&Task| {
                    task.awaits_addresses()
                        && task.status.state != TaskState::Pending
                        && !task.status.err.is_empty()
                };
                let task = self.live().find(waits)?;
                (task.status.err.as_str(), task.meta.created)
            }
        };
        // The allocator's texts end with the remedy.
        let (what, remedy) = err.rsplit_once(": ").unwrap_or((err, "change the service"));
        Some(self.finding(self.allocation_fault(), Some(since), what.to_owned(), remedy))
    }

    fn allocation_fault(self) -> Fault {
        let Case { state, service, .. } = self;
        let missing = |attachment: &docker::NetworkAttachmentConfig| {
            network_of(state, attachment).is_none() && NodeNetwork::of(attachment).is_none()
        };
        let no_ingress = state.ingress().is_none() && uses_routing_mesh(&service.spec);
        if check_ports(state, Some(&service.id), &service.spec).is_err() {
            Fault::PortConflict
        } else if no_ingress || attachments(&service.spec).iter().any(missing) {
            Fault::NetworkMissing
        } else {
            Fault::AddressesExhausted
        }
    }

    /// No node may take a task.
    fn without_node(self) -> Option<Finding> {
        // The scheduler writes its reason into the status, with a new time whenever it changes.
        let refused = |task: &&Task| task.awaits_scheduling() && !task.status.err.is_empty();
        let waiting: Vec<&Task> = self.live().filter(refused).collect();
        let first = waiting.iter().min_by_key(|task| (task.meta.created, &task.id))?;
        let since = Some(first.meta.created);
        let tasks = plural(waiting.len(), "task");
        // The task of a global service may run on one node only.
        let nodes: Vec<&Node> = match &first.node_id {
            Some(id) => self.state.nodes.get(id).into_iter().collect(),
            None => self.state.nodes.values().collect(),
        };
        let needed = if first.node_id.is_some() { 0 } else { nodes.len() };
        let Some(left) = self.comparisons.get().checked_sub(needed) else {
            let what = format!("{tasks} cannot be placed: {}", first.status.err);
            let name = self.service.name();
            let remedy = format!("`shoal service explain {name}` shows the reason for each node");
            return Some(self.finding(Fault::NoSuitableNode, since, what, remedy));
        };
        self.comparisons.set(left);
        let (filters, unused) = (Filters::of(self.state, first), Load::default());
        let mut on_nodes: BTreeMap<&str, u64> = BTreeMap::new();
        for node in self.live().filter_map(|task| task.occupied_node()) {
            *on_nodes.entry(node).or_default() += 1;
        }
        let mut refusals = Refusals::default();
        // The nodes that the task could ever run on: those that take no tasks, and the others.
        let (mut away, mut any_present) = (Vec::new(), false);
        for node in nodes {
            let load = self.state.load(&node.id).unwrap_or(&unused);
            let count = || on_nodes.get(node.id.as_str()).copied().unwrap_or(0);
            // Without a refusal the scheduler is about to assign the task.
            let refusal = filters.refusal(node, load, count)?;
            refusals.count(refusal);
            match filters.requirements.refusal(node) {
                None if refusal == Refusal::NotReady => away.push(node),
                None => any_present = true,
                Some(_) => {}
            }
        }
        let closest = refusals.closest();
        let explain = format!(
            "`shoal service explain {}` shows the reason for each node",
            self.service.name()
        );
        if let (Some(node), false) = (away.first(), any_present) {
            let names: Vec<String> = away
                .iter()
                .map(|node| format!("{} ({})", node.hostname(), absence(node)))
                .collect();
            let names = list(&names.iter().map(String::as_str).collect::<Vec<_>>());
            let what = format!("{tasks} cannot be placed: no node is suitable but {names}");
            let remedy = format!("{}; {explain}", self.bring_back(node));
            return Some(self.finding(Fault::NoSuitableNode, since, what, remedy));
        }
        let fault = match closest {
            Some(Refusal::Plugin) => Fault::PluginMissing,
            Some(Refusal::HostPort) => Fault::PortConflict,
            _ => Fault::NoSuitableNode,
        };
        let what = format!("{tasks} cannot be placed: {}", refusals.no_suitable_node());
        let constraints = first.spec.placement.as_ref().and_then(|p| p.constraints.as_ref());
        let remedy = match (away.first(), constraints) {
            (Some(node), _) => format!("{}, or {}", self.bring_back(node), advice(closest)),
            // A node that has the label but no room is refused before its labels are read.
            (None, _) if any_present && closest == Some(Refusal::Constraint) => {
                advice(Some(Refusal::Resources)).to_owned()
            }
            (None, Some(all)) if closest == Some(Refusal::Constraint) => {
                format!("no node satisfies {}: {}", all.join(" and "), advice(closest))
            }
            (None, _) => advice(closest).to_owned(),
        };
        Some(self.finding(fault, since, what, format!("{remedy}; {explain}")))
    }

    /// What makes a node take tasks again.
    fn bring_back(self, node: &Node) -> String {
        let (name, selector) = (node.hostname(), selector(self.state, node));
        match (node.status.state, node.availability) {
            (NodeState::Ready, Availability::Active) => format!("see the findings for node {name}"),
            (NodeState::Ready, _) => format!(
                "let {name} take tasks again: `shoal node update --availability active {selector}`"
            ),
            _ => format!("start {name} and its daemon, and make sure it can reach the managers"),
        }
    }

    /// Tasks fail, and restarts do not help.
    fn failing(self) -> Option<Finding> {
        let version = self.service.spec_version;
        // A task that ends without an error has done its work, unless it is started again.
        let restarts = !self.service.mode().is_job() && self.live().next().is_some();
        let failed = self.tasks().filter(|task| task.spec_version == version).filter_map(|task| {
            let failed = match task.status.state {
                // That is no fault of the service.
                TaskState::Failed if task.status.failure() == FailureCause::NodeRestarted => false,
                TaskState::Failed | TaskState::Rejected => true,
                TaskState::Complete => restarts,
                _ => false,
            };
            let ended = task.times.ended.filter(|_| failed)?;
            (self.now.since(ended) <= FAILURE_WINDOW).then_some((ended, task))
        });
        let mut failed: Vec<(Timestamp, &Task)> = failed.collect();
        failed.sort_by_key(|(ended, task)| (*ended, &task.id));
        let (last, newest) = *failed.last()?;
        let incomplete = match self.service.mode() {
            Mode::ReplicatedJob { total, .. } => self.counts.completed < total,
            Mode::GlobalJob => false,
            Mode::Replicated { .. } | Mode::Global => {
                // An old task may still serve in the slot.
                let is_retried =
                    |task: &Task| task.is_wanted() && task.status.state == TaskState::Rejected;
                self.slots.has_failed() || self.tasks().any(is_retried)
            }
        };
        let is_loop = most_in_a_slot(&failed) > MIN_FAILURES;
        let recovery = if is_loop { Task::RECOVERY_TIME } else { QUICK_RECOVERY };
        if !incomplete && (self.now.since(last) > recovery || self.has_recovered(&failed)) {
            return None;
        }
        if most_in_a_slot(&failed) < MIN_FAILURES && self.live().next().is_some() {
            return None; // its successor may run
        }
        let err = why_ended(&newest.status.err);
        let ran = failed.iter().any(|(_, task)| has_run(task));
        let fault = failure_fault(newest, ran);
        let failures = plural(failed.len(), "task");
        let what = match ran {
            true => format!("{failures} exited in the last few minutes, the last one with: {err}"),
            false => format!("{failures} could not start, the last one with: {err}"),
        };
        let since = failed.iter().filter_map(|(_, task)| task.failing_since()).min();
        let remedy = match self.slots.given_up.is_empty() {
            true => self.remedy(fault, newest),
            false => format!("{}; or {}", self.remedy(fault, newest), self.start_again()),
        };
        Some(self.finding(fault, since, what, remedy))
    }

    /// Whether the successors of failed tasks have come further than those: they run, and after
    /// crashes for twice as long.
    fn has_recovered(self, failed: &[(Timestamp, &Task)]) -> bool {
        let lives = failed.iter().filter(|(_, task)| has_run(task)).map(|(ended, task)| {
            task.times.running.map_or(Duration::ZERO, |began| ended.since(began))
        });
        // The first one may have run for weeks.
        let longest = lives.rev().take(failed.len().saturating_sub(1).max(1)).max();
        let proof = longest.map_or(Duration::ZERO, |life| MIN_PROOF.max(life * 2));
        let mut successors = self.live().filter(|task| task.times.failing_since.is_some());
        let has_ended_well = |task: &Task| task.status.state == TaskState::Complete;
        match self.service.mode() {
            Mode::GlobalJob => failed.iter().all(|(_, one)| {
                self.tasks().any(|task| task.node_id == one.node_id && has_ended_well(task))
            }),
            _ => successors
                .all(|task| task.times.running.is_some_and(|at| self.now.since(at) >= proof)),
        }
    }

    /// Tasks have ended, and the restart policy does not replace them.
    fn given_up(self) -> Option<Finding> {
        let ended = &self.slots.given_up;
        let end = |task: &Task| task.times.stop_requested.or(task.failing_since());
        let last = ended.iter().max_by_key(|task| (task.meta.updated, &task.id))?;
        let what = format!(
            "the service's restart policy does not replace {}",
            plural(ended.len(), "task")
        );
        let again = self.start_again();
        let (fault, what, remedy) = match last.status.err.as_str() {
            "" => {
                (Fault::TasksMissing, format!("{what} of nodes that were down or drained"), again)
            }
            err => {
                let fault = failure_fault(last, has_run(last));
                let remedy = format!("{}; or {again}", self.remedy(fault, last));
                (fault, format!("{what}, the last one exited with: {err}"), remedy)
            }
        };
        Some(self.finding(fault, ended.iter().filter_map(|task| end(task)).min(), what, remedy))
    }

    fn start_again(self) -> String {
        format!("start them again: `shoal service update --force {}`", self.service.name())
    }

    /// What to do about the failure of this task.
    fn remedy(self, fault: Fault, task: &Task) -> String {
        let name = self.service.name();
        match fault {
            _ if task.status.failure() == FailureCause::OutOfMemory => self.more_memory(task),
            _ if task.status.failure() == FailureCause::NotServing => format!(
                "see `shoal service logs {name}`; make the service listen on 0.0.0.0, at the port \
                 that its labels specify; if it is only slow, wait, and give it more time with \
                 the label {}",
                shoal_model::START_TIMEOUT_LABEL
            ),
            Fault::ImageMissing if self.service.image_id.is_some() => format!(
                "the service's image was built, sent or loaded, and no reachable node has it: \
                 repeat your stack deploy --build or --send; or load the image on a manager, and \
                 then: `shoal service update --force --with-registry-auth {name}`"
            ),
            Fault::ImageMissing => format!(
                "correct the image's name: `shoal service update --image IMAGE {name}`; or log in to \
                 its registry or load it on a manager, and then: `shoal service update --force \
                 --with-registry-auth {name}`"
            ),
            Fault::Unhealthy => format!(
                "see `shoal service logs {name}`, and what its health check says, on the task's node: \
                 `shoal inspect {}`",
                task.name
            ),
            Fault::PortConflict => {
                "stop what uses the port on the node, or publish another one".to_owned()
            }
            Fault::DiskFull => "free up disk space on the task's node".to_owned(),
            Fault::SecretMissing => {
                "create it again, and update the service with --secret-add or --config-add"
                    .to_owned()
            }
            _ if task.status.failure() == FailureCause::Exit
                && let Some(own) = listening::own_name(self.service, task) =>
            {
                format!(
                    "see `shoal service logs {name}`; if the server cannot bind to {own}, make it \
                     listen on 0.0.0.0, because that name can resolve to the service's VIP; \
                     otherwise correct its command, image or environment"
                )
            }
            _ => format!(
                "see `shoal service logs {name}` and `shoal service ps --no-trunc {name}`, and \
                 correct its command, image or environment"
            ),
        }
    }

    fn more_memory(self, task: &Task) -> String {
        let limits = task.spec.resources.as_ref().and_then(|resources| resources.limits.as_ref());
        let name = self.service.name();
        match limits.and_then(|limits| limits.memory_bytes).filter(|bytes| *bytes > 0) {
            Some(bytes) => format!(
                "raise the memory limit of {} MiB \
                 (`shoal service update --limit-memory SIZE {name}`), or reduce the service's \
                 memory use",
                bytes >> 20
            ),
            None => format!(
                "the service has no memory limit, so the memory of its node was used up: reserve \
                 what it needs (`shoal service update --reserve-memory SIZE {name}`), and limit \
                 the other services there"
            ),
        }
    }

    /// A task's program runs, but does not serve a port.
    fn not_serving(self) -> Option<Finding> {
        let silent = self.live().filter(|task| task.status.cause == Some(FailureCause::NotServing));
        let task = silent.min_by_key(|task| task.status.since)?;
        let TaskStatus { state, err, since, .. } = &task.status;
        let what = format!("task {} is {}, but {err}", task.name, state.as_str());
        let fault =
            if *state == TaskState::Running { Fault::BackendEjected } else { Fault::TasksMissing };
        Some(self.finding(fault, Some(*since), what, self.remedy(fault, task)))
    }

    /// A task takes long to start.
    fn slow(self) -> Option<Finding> {
        let starting = |task: &&Task| {
            (TaskState::Assigned..TaskState::Running).contains(&task.status.state)
                && task.desired == TaskState::Running
                && !slots::is_stranded(self.state, task)
                && self.now.since(task.status.since.max(task.meta.created)) >= START_TOLERANCE
        };
        let task = self.live().filter(starting).min_by_key(|task| task.status.since)?;
        let node = task.node_id.as_ref().and_then(|id| self.state.nodes.get(id))?.hostname();
        let what = format!("task {} on {node} is still {}", task.name, task.status.state.as_str());
        let remedy = format!(
            "the task may still be pulling its image, or its health check never succeeds: see the \
             log of the daemon on {node}"
        );
        Some(self.finding(Fault::NeverStarts, Some(task.status.since), what, remedy))
    }

    /// Tasks are on their way, and nothing is known to be wrong with them.
    fn incomplete(self) -> Option<Finding> {
        let Slots { running, waiting, .. } = self.slots;
        let since = |task: &Task| task.times.failing_since.unwrap_or(task.meta.created);
        let first = waiting.iter().min_by_key(|task| (since(task), &task.id));
        let (since, reason) = match first {
            Some(task) => {
                let node = task.node_id.as_ref().and_then(|id| self.state.nodes.get(id));
                let place = node.map(|node| format!(" on {}", node.hostname())).unwrap_or_default();
                let reason = why_waiting(self.state, task, self.now);
                (since(task), format!("{}{place} does not: {reason}", task.name))
            }
            None if self.slots.empty > 0 => {
                (self.service.meta.updated, "the others are being created".to_owned())
            }
            None => return None,
        };
        let what = format!("{running} of {} tasks run; {reason}", self.slots.wanted());
        let remedy = format!(
            "wait; `shoal service explain {}` shows what each task waits for",
            self.service.name()
        );
        let mut found = self.finding(Fault::TasksMissing, Some(since), what, remedy);
        if self.now.since(since) < WAIT_TOLERANCE {
            found.severity = Severity::Warning;
        }
        Some(found)
    }
}

/// Why a node takes no tasks.
fn absence(node: &Node) -> &'static str {
    match (node.status.state, node.availability) {
        (NodeState::Down, _) => "down",
        (NodeState::Ready, Availability::Drain) => "drained",
        (NodeState::Ready, Availability::Pause) => "paused",
        _ => "not ready",
    }
}

/// The error of an ended task, or that it had none.
fn why_ended(err: &str) -> &str {
    if err.is_empty() { "the task exited without an error" } else { err }
}

/// Whether an ended task has run. The node reports only the end of one that ran for a moment.
fn has_run(task: &Task) -> bool {
    task.times.running.is_some()
        || task.status.state == TaskState::Complete
        || matches!(
            task.status.failure(),
            FailureCause::Exit | FailureCause::OutOfMemory | FailureCause::Unhealthy
        )
}

/// Number of failures in the slot with most of them. Several slots fail once each if their node
/// restarts.
fn most_in_a_slot(failed: &[(Timestamp, &Task)]) -> usize {
    let mut slots: BTreeMap<(u64, Option<&str>), usize> = BTreeMap::new();
    for (_, task) in failed {
        // The slots of global services are nodes.
        let node = task.node_id.as_deref().filter(|_| task.slot == 0);
        *slots.entry((task.slot, node)).or_default() += 1;
    }
    slots.into_values().max().unwrap_or(0)
}

/// The fault that a task's failure shows. `ran`: some of the failed tasks had been running.
fn failure_fault(task: &Task, ran: bool) -> Fault {
    match task.status.failure() {
        FailureCause::ImageMissing => Fault::ImageMissing,
        FailureCause::DependencyMissing => Fault::SecretMissing,
        FailureCause::ImageNotStored => Fault::DiskFull,
        FailureCause::Unhealthy => Fault::Unhealthy,
        FailureCause::PortInUse => Fault::PortConflict,
        _ if ran => Fault::RestartLoop,
        _ => Fault::NeverStarts,
    }
}

/// What makes the closest nodes suitable.
fn advice(refusal: Option<Refusal>) -> &'static str {
    match refusal {
        None => "add a node to the cluster",
        Some(Refusal::NotReady) => "start or activate a node",
        Some(Refusal::Resources) => "reserve less CPU or memory, or add a node",
        Some(Refusal::Privilege) => {
            "allow it with --allow-tasks in the daemon of a node that has it"
        }
        Some(Refusal::Plugin) => "start the plugin on a node",
        Some(Refusal::Constraint) => "change the constraints, or give a node the label",
        Some(Refusal::Platform) => "use an image for the platform of a node",
        Some(Refusal::HostPort) => "publish another port, or add a node",
        Some(Refusal::MaxReplicas) => "allow more tasks on each node, or add a node",
    }
}
