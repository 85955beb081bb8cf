//! Passes assignments to the data plane and to the runners, in one tokio task. [`orders`] decides
//! which runner gets which order. It is pure.
use crate::{
    container::task_of,
    removed::with_removed_services,
    runner::{NetworkOwners, Order, RunnerContext, run},
    saved::SavedAssignment,
};
use shoal_common::{boxed, tick};
use shoal_model::NodeAssignment;
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, task::JoinSet, time::Instant};
use tracing::Instrument as _;

/// How often the assignment is applied again after a change, and while a task is being removed. This
/// drops the policies of tasks that have stopped, and retries failed removals.
const RECHECK: Duration = Duration::from_secs(1);

/// Replaces [`RECHECK`] once nothing has happened for this long.
const IDLE_RECHECK: Duration = Duration::from_secs(10);

/// The order for each task: for the assigned tasks, and for tasks that have left a container or a
/// veth pair on this node.
fn orders(
    assignment: &NodeAssignment,
    leftovers: impl IntoIterator<Item = String>,
) -> BTreeMap<String, Order> {
    let mut orders: BTreeMap<String, Order> =
        leftovers.into_iter().map(|task| (task, Order::Remove)).collect();
    for task in &assignment.tasks {
        orders.insert(task.task.id.clone(), Order::Assigned(Box::new(task.clone())));
    }
    orders
}

/// Passes each assignment's table to the data plane and its orders to the runners.
pub(crate) async fn dispatch(
    context: Arc<RunnerContext>,
    mut assignments: watch::Receiver<Option<Arc<NodeAssignment>>>,
    file: PathBuf,
) {
    let mut runners: BTreeMap<String, watch::Sender<Order>> = BTreeMap::new();
    let mut running = JoinSet::new();
    let mut applied = crate::saved::load_assignment(&file);
    let mut saved = SavedAssignment::new(file);
    let mut last_activity = Instant::now();
    let mut expects_containers = false;
    loop {
        while running.try_join_next().is_some() {}
        // A runner that is still removing its task stays in the map, so that no second one is
        // started.
        runners.retain(|_, runner| !runner.is_closed());
        let assignment = assignments.borrow_and_update().clone();
        if let Some(mut assignment) = assignment {
            if let Some(before) = &applied {
                let running = LazyCell::new(|| running_tasks(&context));
                assignment =
                    with_removed_services(&before.table, assignment, |id| running.contains(id));
            }
            applied = Some(Arc::clone(&assignment));
            saved.update(&assignment);
            context.plane.set_task_clients(&assignment.tasks);
            context.plane.set_task_policies(&assignment.tasks);
            context.plane.set_table(assignment.generation, &assignment.table);
            context.forget_unassigned(&assignment);
            let wanted = assignment.tasks.iter().filter(|assigned| assigned.task.is_wanted());
            if !expects_containers && wanted.clone().any(|assigned| !assigned.networks.is_empty()) {
                expects_containers = true;
                let plane = Arc::clone(&context.plane);
                running.spawn(boxed(async move { plane.prepare_for_containers().await }));
            }
            *context.wanted.lock() = wanted.map(|assigned| assigned.task.id.clone()).collect();
            let with_service = assignment.tasks.iter().filter(|assigned| !assigned.service_removed);
            *context.with_service.lock() =
                with_service.map(|assigned| assigned.task.id.clone()).collect();
            *context.network_owners.lock() = NetworkOwners::of(&assignment);
            let leftovers = leftovers(&context).into_iter().chain(runners.keys().cloned());
            for (task, order) in orders(&assignment, leftovers) {
                if order == Order::Remove {
                    last_activity = Instant::now();
                }
                match runners.get(&task) {
                    Some(runner) => {
                        runner.send_if_modified(|present| {
                            let new = *present != order;
                            // A restored state has assigned it again, and has ignored its end till now.
                            if new && *present == Order::Remove {
                                context.reports.resend();
                            }
                            *present = order;
                            new
                        });
                    }
                    None => {
                        let (tx, rx) = watch::channel(order);
                        let span = tracing::debug_span!("task", task);
                        let runner = run(Arc::clone(&context), task.clone(), rx);
                        running.spawn(boxed(runner.instrument(span)));
                        runners.insert(task, tx);
                    }
                }
            }
        }
        let recheck = if last_activity.elapsed() < IDLE_RECHECK { RECHECK } else { IDLE_RECHECK };
        tokio::select! {
            changed = assignments.changed() => {
                if changed.is_err() {
                    return;
                }
                last_activity = Instant::now();
            }
            // Each round retries a failed write, so a full disk sets the pace.
            () = tick(recheck), if !saved.needs_sync() => {}
            () = saved.due() => {
                applied.iter().for_each(|assignment| saved.sync(assignment));
            }
        }
    }
}

pub(crate) fn running_tasks(context: &RunnerContext) -> BTreeSet<String> {
    let containers = context.runtime.list();
    containers.iter().filter(|c| c.pid.is_some()).filter_map(task_of).map(str::to_owned).collect()
}

/// Tasks of which a container or a veth pair is left on this node.
fn leftovers(context: &RunnerContext) -> BTreeSet<String> {
    let containers = context.runtime.list();
    let tasks = containers.iter().filter_map(task_of).map(str::to_owned);
    tasks.chain(context.plane.attached_tasks()).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use shoal_model::{AssignedTask, Task, TaskState, TaskStatus, Timestamp};

    pub(crate) fn assigned(id: &str, state: TaskState, desired: TaskState) -> AssignedTask {
        let status = TaskStatus::new(state, Timestamp::default());
        let task = Task {
            slot: 1,
            node_id: Some("n".into()),
            spec_version: 1,
            name: format!("web.1.{id}"),
            desired,
            ..Task::new(id.into(), "s".into(), Arc::default(), status)
        };
        AssignedTask {
            registry_auth: None,
            image_id: None,
            own_volumes: Vec::new(),
            task,
            service_name: "web".into(),
            service_labels: Default::default(),
            service_removed: false,
            networks: vec![],
        }
    }

    fn assignment_of(generation: u64, tasks: Vec<AssignedTask>) -> NodeAssignment {
        NodeAssignment { generation, tasks, ..NodeAssignment::default() }
    }

    #[test]
    fn an_unassigned_task_that_left_something_is_removed() {
        let tasks = vec![assigned("a", TaskState::Running, TaskState::Running)];
        let orders = orders(&assignment_of(1, tasks), ["a".to_owned(), "old".to_owned()]);
        assert!(matches!(orders["a"], Order::Assigned(_)));
        assert_eq!(orders["old"], Order::Remove);
    }

    #[test]
    fn a_node_that_was_cut_off_for_an_hour_gets_the_same_orders_and_does_nothing() {
        let task = |id| assigned(id, TaskState::Running, TaskState::Running);
        let before = orders(&assignment_of(7, vec![task("a"), task("b")]), []);
        // An hour later the rest of the cluster has changed.
        let later = assignment_of(50_000, vec![task("a"), task("b")]);
        let leftovers = before.keys().cloned().collect::<Vec<_>>();
        assert_eq!(orders(&later, leftovers.clone()), before, "no runner sees a new order");
        // Only the replaced task is stopped.
        let replaced = assigned("b", TaskState::Running, TaskState::Shutdown);
        let after = orders(&assignment_of(50_001, vec![task("a"), replaced]), leftovers);
        assert_eq!(after["a"], before["a"]);
        assert_ne!(after["b"], before["b"]);
    }
}
