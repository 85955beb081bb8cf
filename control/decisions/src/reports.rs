//! Checks reports of nodes about their tasks.
use crate::spec::node_local_networks;
use shoal_model::{
    Change, NetAddresses, Object, State, Task, TaskState, TaskStatus,
    backups::{MAX_ANONYMOUS_PATH, MAX_ANONYMOUS_VOLUMES},
    bugs::{self, Bug},
};
use std::{collections::BTreeMap, mem};

/// Longest text of a status, bytes; the rest is cut off.
const MAX_TEXT: usize = 4_096;

/// A report of a node about a task.
#[derive(Clone, PartialEq, Debug)]
pub struct Report {
    /// The reporting node.
    pub node: String,
    /// Id of the task.
    pub task: String,
    /// The reported status.
    pub status: TaskStatus,
}

/// Changes for the valid reports. Only a task's own node can report it, only with states that an
/// agent owns, and only forward. The status of an ended task is final, because a restarted daemon
/// knows less of it than the managers do.
pub fn accept(state: &State, batch: &[Report]) -> Vec<Change> {
    let mut tasks: BTreeMap<&str, Task> = BTreeMap::new();
    for report in batch {
        let present = tasks.get(report.task.as_str()).or_else(|| state.tasks.get(&report.task));
        let Some(present) = present.filter(|task| may_accept(task, report)) else { continue };
        let mut status = truncate_texts(report.status.clone());
        check_addresses(state, present, &mut status);
        keep_served(present, &mut status);
        // Nodes repeat their reports in each session, and a restarted daemon does so with a new time.
        if status.state == present.status.state {
            status.since = present.status.since;
        }
        if present.status != status {
            let task = Task { status, ..present.clone() };
            tasks.insert(&report.task, task);
        }
    }
    let changed = tasks.into_values().filter(|t| state.tasks.get(&t.id) != Some(t));
    changed.map(|task| Change::Put(Object::Task(task.into()))).collect()
}

fn may_accept(task: &Task, report: &Report) -> bool {
    let (from, to) = (task.status.state, report.status.state);
    let own = task.node_id.as_deref() == Some(&report.node) || bugs::active(Bug::ForeignReport);
    let agents = (TaskState::Accepted..=TaskState::Rejected).contains(&to);
    let forward = to >= from && !from.is_terminal() || bugs::active(Bug::RevertState);
    own && agents && forward
}

/// Keeps only addresses on the task's node-local networks: all others are the managers' to assign.
/// The aliases there are those of the specification.
fn check_addresses(state: &State, task: &Task, status: &mut TaskStatus) {
    let Some(container) = &mut status.container else { return };
    if container.networks.is_empty() {
        return;
    }
    let reported = mem::take(&mut container.networks);
    let valid = node_local_networks(state, task).filter_map(|(network, aliases)| {
        let at = reported.iter().find(|at| at.network_id == network.id)?;
        Some(NetAddresses { aliases: aliases.to_vec(), ..at.clone() })
    });
    container.networks = valid.collect();
}

/// A restarted daemon does not know what an ended task has served, and its successor is to inherit that.
fn keep_served(task: &Task, status: &mut TaskStatus) {
    let Some(container) = &mut status.container else { return };
    container.served.truncate(shoal_model::MAX_AWAITED_PORTS);
    if let Some(known) = task.status.container.as_ref().filter(|_| container.served.is_empty()) {
        container.served.clone_from(&known.served);
    }
}

fn truncate_texts(mut status: TaskStatus) -> TaskStatus {
    for text in [&mut status.message, &mut status.err] {
        let mut end = text.len().min(MAX_TEXT);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
    }
    if let Some(container) = &mut status.container {
        container.anonymous_volumes.truncate(MAX_ANONYMOUS_VOLUMES);
        container.written_volumes.truncate(MAX_ANONYMOUS_VOLUMES);
        for path in container.anonymous_volumes.iter_mut().chain(&mut container.written_volumes) {
            *path = format!("{path:.MAX_ANONYMOUS_PATH$}");
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::{ContainerStatus, Network, Timestamp};

    fn taken(world: &World, node: &str, state: TaskState) -> bool {
        let task = world.tasks("web")[0];
        let mut status = task.status.clone();
        (status.state, status.message) = (state, "reported".to_owned());
        let report = Report { node: node.to_owned(), task: task.id.clone(), status };
        !accept(&world.state, &[report]).is_empty()
    }

    #[test]
    fn a_report_is_taken_from_the_tasks_node_alone_and_never_backwards() {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 1, &[], |_| {});
        world.run();
        assert!(taken(&world, "n1", TaskState::Running));
        assert!(!taken(&world, "n2", TaskState::Failed), "another node's task");
        assert!(!taken(&world, "n1", TaskState::Ready), "backwards");
        assert!(!taken(&world, "n1", TaskState::Orphaned), "the manager's state");
        let task = world.tasks("web")[0].id.clone();
        world.end(&task, TaskState::Complete);
        assert!(!taken(&world, "n1", TaskState::Failed), "after its end");
    }

    #[test]
    fn a_restarted_daemon_changes_neither_the_time_of_a_state_nor_the_reason_of_an_end() {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 1, &[], |_| {});
        world.run();
        let running = world.tasks("web")[0].clone();
        let report = |status| [Report { node: "n1".to_owned(), task: running.id.clone(), status }];
        world.pass(60_000);
        let again = TaskStatus { since: world.now, ..running.status.clone() };
        assert_eq!(accept(&world.state, &report(again.clone())), []);

        let err = "task: non-zero exit (78)".to_owned();
        let failed = TaskStatus { state: TaskState::Failed, err, ..again };
        world.apply(accept(&world.state, &report(failed.clone())));
        assert_eq!(world.state.tasks[&running.id].status, failed);
        let blank = TaskStatus { since: Timestamp::default(), err: String::new(), ..failed };
        assert_eq!(accept(&world.state, &report(blank)), []);
    }

    #[test]
    fn a_node_assigns_addresses_on_its_own_networks_alone() {
        let mut world = World::new();
        world.node("n1");
        world.network("app", "10.0.1.0/24");
        let macvlan = |network: &mut Network| network.spec.driver = Some("macvlan".to_owned());
        world.network_with("lan", "0.0.0.1/32", macvlan);
        world.service("web", 1, &["app", "lan"], |_| {});
        world.run();
        let task = world.tasks("web")[0];
        let at = |network: &str| NetAddresses {
            network_id: format!("net-{network}"),
            v4: [192, 168, 1, 7].into(),
            v6: None,
            aliases: vec!["db".to_owned()],
        };
        let networks = vec![at("app"), at("lan"), at("other")];
        let container = Some(ContainerStatus { networks, ..ContainerStatus::default() });
        let status = TaskStatus { container, ..task.status.clone() };
        let report = Report { node: "n1".to_owned(), task: task.id.clone(), status };
        let Some(Change::Put(Object::Task(task))) = accept(&world.state, &[report]).pop() else {
            panic!("the report was not taken");
        };
        let expected = NetAddresses { aliases: Vec::new(), ..at("lan") };
        assert_eq!(task.status.container.as_ref().unwrap().networks, [expected]);
    }

    #[test]
    fn long_texts_are_cut_at_a_character() {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 1, &[], |_| {});
        world.run();
        let task = world.tasks("web")[0];
        let status = TaskStatus { err: "ß".repeat(MAX_TEXT), ..task.status.clone() };
        let report = Report { node: "n1".to_owned(), task: task.id.clone(), status };
        let Some(Change::Put(Object::Task(task))) = accept(&world.state, &[report]).pop() else {
            panic!("the report was not taken");
        };
        assert_eq!(task.status.err.len(), MAX_TEXT);
    }
}
