//! Whether a node restarts an ended task automatically while no manager is reachable.
//!
//! The task keeps its id, so the managers find nothing that they have not ordered. They may have
//! replaced it meanwhile, as they may any task on a silent node.
use super::restart::{delay, max_attempts};
use crate::{Constraint, volumes::writes_remote_storage};
use shoal_model::{
    AssignedTask, TaskState,
    bugs::{self, Bug},
    docker::TaskSpecRestartPolicyConditionEnum as Condition,
};
use std::time::Duration;

/// A shorter outage is an election or a restart, and the leader then makes a successor as usual.
const OUTAGE: Duration = Duration::from_secs(15);
/// The least delay. It doubles with each restart, because a policy may have none.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DOUBLINGS: u64 = 6;

/// How a task's container has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// Its process exited with code 0.
    Complete,
    /// With an error, or because it was unhealthy or had lost its network.
    Failed,
    /// With the host.
    Reboot,
}

/// What the node knows of an ended task.
#[derive(Clone, Copy, Debug)]
pub struct Ended<'a> {
    /// The task, as the managers have last described it.
    pub assigned: &'a AssignedTask,
    /// How it has ended.
    pub ending: Ending,
    /// How often the node has started it again so far.
    pub restarts: u64,
    /// Whether one of its volumes has a standby, and no lease keeps the two apart.
    pub has_unfenced_standby: bool,
    /// Whether the node has its secrets and configs.
    pub has_files: bool,
    /// How long no manager has been reachable.
    pub offline_for: Duration,
}

/// Why a task waits for a manager.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Hindrance {
    /// Only the leader can count a job's runs.
    #[error("it is a job, or is not known to have run and to be wanted")]
    NotAService,
    /// The task would get no successor either.
    #[error("its restart policy allows no restart")]
    Policy,
    /// An operator can make it do so at any time.
    #[error("the standby of its volume may have taken over")]
    Standby,
    /// A second copy could do harm, or is not needed.
    #[error("another node may run it by now")]
    MayRunElsewhere,
    /// They are on a worker's disk only if its operator allows that.
    #[error("its secrets and configs were only in memory; see --secrets-on-disk")]
    Files,
}

/// Returns how long the node waits for a manager before it starts the task again.
///
/// # Errors
/// Why it does not.
pub fn restart_delay(ended: Ended<'_>) -> Result<Duration, Hindrance> {
    let Ended { assigned, ending, restarts, .. } = ended;
    let task = &assigned.task;
    let is_wanted = task.desired == TaskState::Running && !assigned.service_removed;
    if !is_wanted || task.status.state != TaskState::Running || task.job_iteration.is_some() {
        return Err(Hindrance::NotAService);
    }
    if !policy_allows(assigned, ending, restarts) {
        return Err(Hindrance::Policy);
    }
    if ended.has_unfenced_standby && !bugs::active(Bug::RestartDespiteStandby) {
        return Err(Hindrance::Standby);
    }
    if !belongs_here(assigned, ending) {
        return Err(Hindrance::MayRunElsewhere);
    }
    if !ended.has_files {
        return Err(Hindrance::Files);
    }
    let backoff = FIRST_DELAY * (1 << restarts.min(MAX_DOUBLINGS));
    Ok(delay(task).max(backoff).max(OUTAGE.saturating_sub(ended.offline_for)))
}

/// A policy's window is ignored, because the node does not know the slot's history.
fn policy_allows(assigned: &AssignedTask, ending: Ending, restarts: u64) -> bool {
    let task = &assigned.task;
    let is_complete = ending == Ending::Complete;
    let by_condition = match task.spec.restart_policy.as_ref().and_then(|policy| policy.condition) {
        Some(Condition::NONE) => false,
        Some(Condition::ON_FAILURE) => !is_complete,
        _ => !(is_complete && assigned.config().may_finish),
    };
    let limit = max_attempts(task);
    by_condition && (limit == 0 || task.restarts + restarts < limit)
}

/// After a crash, a restart only restores what the outage has left. After a reboot an operator may rely
/// on the task having stopped, so it needs a reason to run here.
fn belongs_here(assigned: &AssignedTask, ending: Ending) -> bool {
    let task = &assigned.task;
    let placement = task.spec.placement.as_ref();
    let texts =
        placement.and_then(|placement| placement.constraints.as_deref()).unwrap_or_default();
    let constraints = Vec::from_iter(texts.iter().filter_map(|text| Constraint::parse(text).ok()));
    let is_global = task.slot == 0;
    if is_global
        || !assigned.own_volumes.is_empty()
        || constraints.iter().any(Constraint::names_node)
    {
        return true;
    }
    !writes_remote_storage(&task.spec)
        && (ending != Ending::Reboot || constraints.iter().any(Constraint::requires_label))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{assignment::assigned_task, testing::World};
    use serde_json::{Value, json};
    use std::sync::Arc;

    const MINUTE: Duration = Duration::from_secs(60);

    fn running(template: Value) -> AssignedTask {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 1, &[], |_| {});
        world.run();
        let mut assigned = assigned_task(&world.state, world.running("web")[0]);
        assigned.task.spec = Arc::new(serde_json::from_value(template).unwrap());
        assigned
    }

    fn after(assigned: &AssignedTask, ending: Ending) -> Ended<'_> {
        Ended {
            assigned,
            ending,
            restarts: 0,
            has_unfenced_standby: false,
            has_files: true,
            offline_for: MINUTE,
        }
    }

    #[test]
    fn a_task_starts_only_where_a_second_copy_is_harmless_or_impossible() {
        let nfs = json!({"Mounts": [{"Type": "volume", "Source": "rows", "Target": "/rows",
            "VolumeOptions": {"DriverConfig": {"Options": {"type": "nfs"}}}}]});
        for (constraint, container, after_crash, after_reboot) in [
            ("node.role==worker", &json!({}), true, false),
            ("node.hostname!=n2", &json!({}), true, false),
            ("node.hostname==n1", &json!({}), true, true),
            ("node.labels.site==home", &json!({}), true, true),
            ("node.labels.site==home", &nfs, false, false),
            ("node.hostname==n1", &nfs, true, true),
        ] {
            let placement = json!({"Constraints": [constraint]});
            let task = running(json!({"Placement": placement, "ContainerSpec": container}));
            let starts = |ending| restart_delay(after(&task, ending)).is_ok();
            let expected = [after_crash, after_reboot];
            assert_eq!([Ending::Failed, Ending::Reboot].map(starts), expected, "{constraint}");
        }
    }

    #[test]
    fn a_volumes_owner_starts_unless_a_standby_may_have_replaced_it() {
        let task = AssignedTask { own_volumes: vec!["rows".to_owned()], ..running(json!({})) };
        for ending in [Ending::Complete, Ending::Failed, Ending::Reboot] {
            let ended = after(&task, ending);
            assert_eq!(restart_delay(ended), Ok(Duration::from_secs(5)));
            let with_standby = Ended { has_unfenced_standby: true, ..ended };
            assert_eq!(restart_delay(with_standby), Err(Hindrance::Standby));
            assert_eq!(restart_delay(Ended { has_files: false, ..ended }), Err(Hindrance::Files));
        }
    }

    #[test]
    fn the_restart_policy_applies() {
        for (policy, ending, restarts, is_allowed) in [
            (json!({"Condition": "none"}), Ending::Failed, 0, false),
            (json!({"Condition": "on-failure"}), Ending::Failed, 0, true),
            (json!({"Condition": "on-failure"}), Ending::Complete, 0, false),
            (json!({"MaxAttempts": 2}), Ending::Failed, 1, true),
            (json!({"MaxAttempts": 2}), Ending::Failed, 2, false),
        ] {
            let task = running(json!({"RestartPolicy": policy}));
            let decision = restart_delay(Ended { restarts, ..after(&task, ending) });
            assert_eq!(decision.err(), (!is_allowed).then_some(Hindrance::Policy), "{policy}");
        }
    }

    #[test]
    fn jobs_and_tasks_that_are_to_stop_never_start_again() {
        let edits: [fn(&mut AssignedTask); 4] = [
            |it| it.task.job_iteration = Some(1),
            |it| it.task.desired = TaskState::Shutdown,
            |it| it.task.status.state = TaskState::Assigned,
            |it| it.service_removed = true,
        ];
        for edit in edits {
            let mut task = running(json!({}));
            edit(&mut task);
            assert_eq!(restart_delay(after(&task, Ending::Failed)), Err(Hindrance::NotAService));
        }
    }

    #[test]
    fn the_node_waits_out_an_election_and_backs_off() {
        let task = running(json!({"RestartPolicy": {"Delay": 0}}));
        let ended = after(&task, Ending::Failed);
        let early = Ended { offline_for: Duration::from_secs(4), ..ended };
        assert_eq!(restart_delay(early), Ok(Duration::from_secs(11)));
        let millis = |restarts| restart_delay(Ended { restarts, ..ended }).unwrap().as_millis();
        assert_eq!([0, 1, 6, 1_000].map(millis), [100, 200, 6_400, 6_400]);
    }
}
