//! How long a successor waits for its predecessor to stop.
use super::updater::Settings;
use crate::spec::nanos;
use shoal_labels::{HTTP_DRAIN, parse_time, read};
use shoal_model::{State, Task, hooks::HookPoint};
use std::time::Duration;

/// The wait with default settings (swarmkit's value). It ends the wait for a node that is stuck.
const BASE: Duration = Duration::from_secs(60);

/// The longest wait for a stopping task. It includes the time that the user has given the task for its
/// requests and its shutdown, since two tasks of a slot must not run together merely because of that.
pub(super) fn longest(state: &State, task: &Task) -> Duration {
    let service = state.services.get(&task.service_id);
    // Such a service allows two tasks in a slot. A longer wait would only extend its outage in a drain.
    if service.is_some_and(|service| Settings::of(service).start_first) {
        return BASE;
    }
    let grace = task.spec.container_spec.as_ref().and_then(|spec| spec.stop_grace_period);
    let labels = service.and_then(|service| service.spec.labels.as_ref());
    // A node uses the default, too, in place of a value that it cannot read.
    let drain = labels.and_then(|labels| read(labels, HTTP_DRAIN, parse_time).ok().flatten());
    let grace = grace.map_or(Duration::ZERO, nanos);
    let has_hooks = HookPoint::PreStop.hooks(&task.spec).is_ok_and(|hooks| !hooks.is_empty());
    let for_hooks = if has_hooks { grace } else { Duration::ZERO };
    BASE + grace + for_hooks + drain.unwrap_or(Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use crate::testing::World;
    use serde_json::{from_value, json};
    use shoal_model::{Availability, TaskState};

    #[test]
    fn only_with_stop_first_a_successor_waits_for_the_drain_and_the_grace_period() {
        for (order, grace, drain, seconds) in [
            ("stop-first", None, None, 60),
            ("stop-first", Some(120), None, 180),
            ("stop-first", Some(120), Some("5m"), 480),
            ("start-first", Some(120), Some("5m"), 60),
        ] {
            let mut world = World::new();
            world.node("n1");
            world.service("jobs", 1, &[], |spec| {
                let task = spec.task_template.as_mut().unwrap();
                task.container_spec.as_mut().unwrap().stop_grace_period =
                    grace.map(|seconds: i64| seconds * 1_000_000_000);
                spec.update_config = from_value(json!({ "Order": order })).unwrap();
                spec.labels =
                    drain.map(|time| [("shoal.http.drain".to_owned(), time.to_owned())].into());
            });
            world.run();
            world.node("n2");
            world.set_node("n1", |node| node.availability = Availability::Drain);
            world.settle();
            let mut is_started_after = |milliseconds| {
                world.pass(milliseconds);
                world.settle();
                world.tasks("jobs").iter().any(|task| task.desired == TaskState::Running)
            };
            assert!(!is_started_after((seconds - 1) * 1_000), "{order}, {grace:?}, {drain:?}");
            assert!(is_started_after(2_000), "{order}, {grace:?}, {drain:?}");
        }
    }
}
