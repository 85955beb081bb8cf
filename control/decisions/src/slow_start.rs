//! The warning for an update during which a slow server has no task.
use crate::volumes::mounts_volumes;
use shoal_model::{Mode, State, TaskState, docker, is_proxied};

/// Many clients give up on a request that the proxy holds for longer, seconds.
const PATIENCE: i64 = 20;

/// For an update to `spec` that replaces the tasks of the service `id`. There is no warning with a
/// volume, since such a task cannot start first.
pub fn slow_start_warning(state: &State, id: &str, spec: &docker::ServiceSpec) -> Option<String> {
    let order = spec.update_config.as_ref().and_then(|update| update.order);
    let leaves_gap = matches!(Mode::of(spec), Mode::Replicated { replicas: 1 })
        && order != Some(docker::ServiceSpecUpdateConfigOrderEnum::START_FIRST)
        && !mounts_volumes(spec.task_template.as_ref()?)
        && is_proxied(spec);
    if !leaves_gap {
        return None;
    }
    let task = state.tasks_of_service(id).find(|task| task.status.state == TaskState::Running)?;
    let seconds = (task.times.running?.0 - task.meta.created.0) / 1_000_000_000;
    (seconds >= PATIENCE).then(|| {
        format!(
            "the only task of service {} took {seconds} s to come up, so requests may wait as \
             long during this update: if two tasks can run at once, use --update-order start-first",
            spec.name.as_deref().unwrap_or_default()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use docker::ServiceSpecUpdateConfigOrderEnum::{START_FIRST, STOP_FIRST};
    use shoal_model::{Object, Timestamp};

    #[test]
    fn only_a_lone_slow_task_that_stops_first_is_warned_of() {
        for (replicas, seconds, order, warns) in [
            (1, 60, STOP_FIRST, true),
            (1, 2, STOP_FIRST, false),
            (1, 60, START_FIRST, false),
            (2, 60, STOP_FIRST, false),
        ] {
            let mut world = World::new();
            world.node("a");
            world.service("web", replicas, &[], |_| {});
            world.run();
            for mut task in Vec::from_iter(world.running("web").into_iter().cloned()) {
                task.times.running = Some(Timestamp(task.meta.created.0 + seconds * 1_000_000_000));
                world.put(Object::Task(task.into()));
            }
            let mut spec = world.of("web").spec.clone();
            spec.labels = Some([(shoal_labels::HTTP_PORTS.to_owned(), "80".to_owned())].into());
            spec.update_config.get_or_insert_default().order = Some(order);
            let warning = slow_start_warning(&world.state, &world.of("web").id, &spec);
            assert_eq!(warning.map(|text| text.contains("took 60 s")), warns.then_some(true));
        }
    }
}
