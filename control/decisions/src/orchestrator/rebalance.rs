//! Moves tasks of replicated services until they are evenly spread, on request.
//!
//! Only stable services are rebalanced: every slot has one task, running and current, and no update
//! is in progress or paused. If two nodes differ by two tasks or more, one task moves from the node
//! with most to the suitable one with fewest. For that, another task is made in its slot for this
//! node, and the old one stops when the new one runs. A failed move changes nothing, and the
//! service is not moved for a while. Tasks that are tied to their volumes never move, and
//! neither does a primary.
//!
//! With several sites, a task also moves to a site that suits its service better ([`Affinity`]).
//! Only a spread preference moves one to a worse site.
use super::{
    plan::{NewTask, Plan, SlotId},
    slots::{self, Slots, live},
};
use crate::{
    filters,
    generic::Generic,
    serving::Serving,
    sites::{Affinity, SitePreference},
    spec::host_ports,
    volumes::is_tied,
};
pub use shoal_labels::REBALANCE as REBALANCE_LABEL;
use shoal_labels::Rebalance;
use shoal_model::{
    Load, MadeBy, Mode, Node, Service, State, Task, TaskState, Timestamp, UpdateStatus,
    bugs::{self, Bug},
    docker,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Interval between the start of a moved task and the service's next move.
const MOVE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a service is not moved after a failed move.
const BACK_OFF: Duration = Duration::from_secs(300);

/// Maximum number of moves in progress in the cluster.
const MAX_MOVES: usize = 10;

/// Minimum difference between two nodes. With one task, a move would change nothing.
const MIN_DIFFERENCE: usize = 2;

/// Removes a single request for rebalancing from a specification. Returns whether there was one.
pub fn take_rebalance_once(spec: &mut docker::ServiceSpec) -> bool {
    let Some(labels) = &mut spec.labels else { return false };
    let once = Rebalance::Once.is_in(labels);
    if once {
        labels.remove(REBALANCE_LABEL);
    }
    once
}

/// Whether the task is a recently failed move.
pub(super) fn is_backing_off(plan: &mut Plan<'_>, task: &Task) -> bool {
    is_failed_move(task) && !plan.is_due(task.meta.created.after(BACK_OFF))
}

fn is_failed_move(task: &Task) -> bool {
    let unfinished = task.made_by == MadeBy::Rebalance && task.times.running.is_none();
    unfinished && (task.status.state.is_terminal() || !slots::is_live(task))
}

/// Whether rebalancing is requested for the service or for the whole cluster.
pub(super) fn is_wanted(state: &State, service: &Service) -> bool {
    let everywhere =
        state.cluster.as_ref().is_some_and(|c| Rebalance::Always.is_in(&c.spec.labels));
    everywhere || service.rebalance || Rebalance::Always.is_in(&service.spec.labels)
}

/// Moves one task of each service, as far as the cluster's limit allows.
pub(super) fn rebalance(plan: &mut Plan<'_>, wanted: &BTreeSet<String>) {
    let state = plan.state;
    let services: Vec<&Service> = wanted.iter().filter_map(|id| state.services.get(id)).collect();
    let moves = |s: &&Service| state.tasks_of_service(&s.id).filter(|t| is_under_way(t)).count();
    let mut room = MAX_MOVES.saturating_sub(services.iter().map(moves).sum());
    let mut affinity = Affinity::of(state);
    for service in services {
        let moved =
            room > 0 && plan.is_settled(&service.id) && move_one_task(plan, &mut affinity, service);
        room -= usize::from(moved);
    }
}

/// The node at a better site to which rebalancing would move a task of the service first.
pub(crate) fn nearer_move<'a>(
    state: &'a State,
    affinity: &mut Affinity<'a>,
    service: &'a Service,
) -> Option<&'a Node> {
    let Mode::Replicated { .. } = service.mode() else { return None };
    let sites = affinity.for_running_tasks(service)?;
    let tasks = state.tasks_of_service(&service.id);
    let running = tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    let running = Vec::from_iter(running);
    // A move in progress is in both places.
    if state.tasks_of_service(&service.id).any(is_under_way) {
        return None;
    }
    let mut no_id = String::new;
    let mut plan = Plan::new(state, Timestamp::default(), &mut no_id);
    let (task, to) = next_move(&mut plan, sites, service, &running)?;
    let from = state.nodes.get(task.node_id.as_ref()?)?;
    let to = state.nodes.get(&to.id)?;
    (sites.of_node(to) < sites.of_node(from)).then_some(to)
}

fn is_under_way(task: &Task) -> bool {
    task.made_by == MadeBy::Rebalance
        && slots::is_live(task)
        && task.times.running.is_none()
        && !task.status.state.is_terminal()
}

/// Moves a task of the service if needed. Returns whether it did.
fn move_one_task<'a>(
    plan: &mut Plan<'a>,
    affinity: &mut Affinity<'a>,
    service: &'a Service,
) -> bool {
    let Mode::Replicated { replicas } = service.mode() else {
        drop_single_request(plan, service);
        return false;
    };
    let mut tasks: Slots<'_> = Slots::new();
    for task in plan.state.tasks_of_service(&service.id) {
        tasks.entry(SlotId::Slot(task.slot)).or_default().push(task);
    }
    let Some(running) = tasks_if_stable(plan, service, replicas, &tasks) else { return false };
    let all = || tasks.values().flatten().filter(|t| t.made_by == MadeBy::Rebalance);
    let failed = all().filter(|t| is_failed_move(t)).map(|t| t.meta.created.after(BACK_OFF)).max();
    if failed.is_some_and(|until| !plan.is_due(until)) {
        drop_single_request(plan, service);
        return false;
    }
    let last = all().filter_map(|t| t.times.running).max();
    if last.is_some_and(|at| !plan.is_due(at.after(MOVE_INTERVAL))) {
        return false;
    }
    let sites = affinity.for_running_tasks(service).unwrap_or(SitePreference::NONE);
    let Some((task, node)) = next_move(plan, sites, service, &running) else {
        drop_single_request(plan, service);
        return false;
    };
    tracing::debug!(task = task.id, to = node.hostname(), "rebalancing moves a task");
    plan.create(
        service,
        NewTask {
            slot_id: SlotId::Slot(task.slot),
            node: Some(&node.id),
            desired: TaskState::Running,
            not_before: plan.now,
            made_by: MadeBy::Rebalance,
            restarts: task.restarts,
            failing_since: None,
            replaces: None,
            expectation: None,
        }
        .succeeding([task], true),
    );
    true
}

/// Ends a single request that is satisfied or cannot be.
fn drop_single_request(plan: &mut Plan<'_>, service: &Service) {
    if service.rebalance {
        plan.put_service(Service { rebalance: false, ..service.clone() });
    }
}

/// The task of each slot, if the service is stable.
fn tasks_if_stable<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    replicas: u64,
    slots: &Slots<'a>,
) -> Option<Vec<&'a Task>> {
    let updating = |u: &UpdateStatus| u.in_progress() || u.is_paused();
    if service.update_status.as_ref().is_some_and(updating) {
        return None;
    }
    let mut running = Vec::with_capacity(slots.len());
    for slot in slots.values() {
        let mut wanted = live(slot);
        let Some(task) = wanted.next() else { continue };
        let runs = Serving::of(plan.state, task) != Serving::No;
        let steady = runs && !plan.is_lost(task) && plan.is_current(service, task);
        if !steady || wanted.next().is_some() {
            return None;
        }
        running.push(task);
    }
    (u64::try_from(running.len()) == Ok(replicas)).then_some(running)
}

/// A node with its tasks of the service.
struct NodeTasks<'a> {
    node: &'a Node,
    tasks: Vec<&'a Task>,
    /// Whether the node can take another one.
    takes: bool,
    /// How badly its site suits the service.
    distance: u16,
}

impl NodeTasks<'_> {
    /// Tasks move from the node with the highest to the node with the lowest.
    fn burden(&self) -> (u16, usize) {
        (self.distance, self.tasks.len())
    }
}

/// The task to move, and its new node.
fn next_move<'a>(
    plan: &mut Plan<'a>,
    sites: SitePreference,
    service: &'a Service,
    running: &[&'a Task],
) -> Option<(&'a Task, &'a Node)> {
    if shoal_model::PlacementGroup::of(&service.spec).is_some()
        || running.iter().any(|task| is_tied(plan.state, service, task))
    {
        return None;
    }
    let mut by_node: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in running {
        by_node.entry(task.node_id.as_deref().unwrap_or_default()).or_default().push(task);
    }
    let placement = service.spec.task_template.as_ref().and_then(|t| t.placement.as_ref());
    let most = placement.and_then(|p| p.max_replicas).and_then(|m| usize::try_from(m).ok());
    let most = most.filter(|most| *most > 0).unwrap_or(usize::MAX);
    let mut holders = Vec::new();
    for node in plan.state.nodes.values() {
        let tasks = by_node.remove(node.id.as_str()).unwrap_or_default();
        let takes = tasks.len() < most && takes(plan, service, node);
        if takes || !tasks.is_empty() {
            holders.push(NodeTasks { node, tasks, takes, distance: sites.of_node(node) });
        }
    }
    let preferences = placement.and_then(|p| p.preferences.as_deref()).unwrap_or_default();
    let spread: Vec<&str> = preferences
        .iter()
        .filter_map(|p| p.spread.as_ref()?.spread_descriptor.as_deref())
        .take(crate::SpreadDescriptor::MAX_LEVELS)
        .collect();
    let (from, to) = find_imbalance(holders.iter().collect(), &spread)?;
    let state = plan.state;
    let task =
        from.tasks.iter().copied().min_by_key(|t| (Serving::of(state, t), Reverse(t.slot)))?;
    if Serving::of(state, task) == Serving::Ready
        && state.service_config(&service.id).traffic.is_single()
    {
        tracing::debug!(task = task.id, "rebalancing leaves a primary where it is");
        return None;
    }
    Some((task, to.node))
}

/// Whether the node can take another task, apart from the limit of replicas per node.
fn takes<'a>(plan: &mut Plan<'a>, service: &'a Service, node: &Node) -> bool {
    filters::takes_tasks(node)
        && super::global::may_run(plan, service, node)
        && has_room(plan, service, node)
}

/// Whether the service's reservations and host ports are free on the node. Otherwise the scheduler
/// would refuse the task, and the move would be repeated.
fn has_room(plan: &Plan<'_>, service: &Service, node: &Node) -> bool {
    let template = service.spec.task_template.as_ref();
    let nothing = Load::default();
    let load = plan.state.load(&node.id).unwrap_or(&nothing);
    let has = node.description.as_ref().map_or((0, 0), |d| (d.nano_cpus, d.memory_bytes));
    let fits = |asked: i64, used: i128, has: i64| {
        asked == 0 || used + i128::from(asked) <= i128::from(has)
    };
    let (cpus, memory) = filters::reserved(template);
    fits(cpus, load.nano_cpus, has.0)
        && fits(memory, load.memory_bytes, has.1)
        && template.is_none_or(|t| Generic::of(t).fits(node, load))
        && (load.host_ports.is_empty()
            || !host_ports(&service.spec).iter().any(|port| load.host_ports.contains_key(port)))
}

/// Two nodes between which a task should move. With spread preferences, groups of nodes are
/// compared first, then groups of the next preference within each, and finally the nodes.
fn find_imbalance<'h, 'a>(
    holders: Vec<&'h NodeTasks<'a>>,
    spread: &[&str],
) -> Option<(&'h NodeTasks<'a>, &'h NodeTasks<'a>)> {
    let sum = |group: &[&NodeTasks<'_>]| group.iter().map(|h| h.tasks.len()).sum::<usize>();
    let min_difference = MIN_DIFFERENCE - usize::from(bugs::active(Bug::MoveNeedlessly));
    let Some((descriptor, rest)) = spread.split_first() else {
        let from = worst(&holders)?;
        let to = best(&holders)?;
        if to.distance < from.distance {
            return Some((from, to));
        }
        // Sites that are nearer than `to` are full, and keep their tasks.
        let alike = holders.iter().copied().filter(|h| h.distance == to.distance);
        let most = alike.max_by_key(|h| h.tasks.len())?;
        return (most.tasks.len() >= to.tasks.len() + min_difference).then_some((most, to));
    };
    let mut groups: BTreeMap<&str, Vec<&NodeTasks<'_>>> = BTreeMap::new();
    for holder in holders {
        groups.entry(label(holder.node, descriptor)).or_default().push(holder);
    }
    let taking = groups.values().filter(|g| g.iter().any(|h| h.takes));
    let least = taking.min_by_key(|g| sum(g))?;
    let most = groups.values().max_by_key(|g| sum(g))?;
    if sum(most) >= sum(least) + min_difference {
        return Some((worst(most)?, best(least)?));
    }
    // The groups stay as even if one of the fullest gives a task to one with fewer. Below a further
    // preference, that might be undone.
    if rest.is_empty() {
        let (fullest, others): (Vec<_>, Vec<_>) =
            groups.values().partition(|g| sum(g) == sum(most));
        let from = fullest.into_iter().filter_map(|group| worst(group)).max_by_key(|h| h.burden());
        let to = others.into_iter().filter_map(|group| best(group)).min_by_key(|h| h.burden());
        if let Some((from, to)) = from.zip(to)
            && to.distance < from.distance
        {
            return Some((from, to));
        }
    }
    groups.into_values().find_map(|group| find_imbalance(group, rest))
}

/// The node that should give up a task first.
fn worst<'h, 'a>(holders: &[&'h NodeTasks<'a>]) -> Option<&'h NodeTasks<'a>> {
    holders.iter().copied().filter(|h| !h.tasks.is_empty()).max_by_key(|h| h.burden())
}

/// The node that should get a task first.
fn best<'h, 'a>(holders: &[&'h NodeTasks<'a>]) -> Option<&'h NodeTasks<'a>> {
    holders.iter().copied().filter(|h| h.takes).min_by_key(|h| h.burden())
}

/// Value of a preference's label. Nodes without the label form one group.
fn label<'a>(node: &'a Node, descriptor: &str) -> &'a str {
    let of = |labels: &'a BTreeMap<String, String>, key: &str| labels.get(key).map(String::as_str);
    let value = if let Some(key) = descriptor.strip_prefix("node.labels.") {
        of(&node.labels, key)
    } else if let Some(key) = descriptor.strip_prefix("engine.labels.") {
        node.description.as_ref().and_then(|d| of(&d.engine_labels, key))
    } else {
        None
    };
    value.unwrap_or_default()
}

#[cfg(test)]
mod tests;
