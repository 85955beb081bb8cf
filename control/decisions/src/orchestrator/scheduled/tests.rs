use crate::{HealthReports, Revision, cluster_status, testing::World};
use serde_json::{from_value, json};
use shoal_model::{Change, ObjectKind, TaskState};

const MINUTELY: (&str, &str) = ("shoal.schedule", "* * * * *");
const CRONJOB: [(&str, &str); 2] =
    [("swarm.cronjob.enable", "true"), ("swarm.cronjob.schedule", "0 * * * * *")];

fn scheduled(mode: &str, labels: &[(&str, &str)]) -> World {
    let mut world = World::new();
    ["n1", "n2"].into_iter().for_each(|id| world.node(id));
    world.service("job", 0, &[], |spec| {
        let options = if mode == "Replicated" { json!({ "Replicas": 0 }) } else { json!({}) };
        spec.mode = from_value(json!({ mode: options })).unwrap();
        spec.labels =
            Some(labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect());
    });
    world.run();
    assert!(world.tasks("job").is_empty());
    world
}

/// Lets minutes pass at once, and returns the ids of the running tasks.
fn after(world: &mut World, minutes: i64) -> Vec<String> {
    world.pass(minutes * 60_000);
    world.run();
    world.running("job").iter().map(|task| task.id.clone()).collect()
}

fn warnings(world: &World) -> String {
    let status = cluster_status(&world.state, &HealthReports::new(), world.now);
    status.findings.into_iter().filter(|f| f.object == "service job").map(|f| f.what).collect()
}

#[test]
fn each_time_gives_one_run_and_the_last_ones_stay() {
    for (mode, labels, tasks) in [
        ("ReplicatedJob", &[MINUTELY][..], 1),
        ("GlobalJob", &[MINUTELY], 2),
        ("Replicated", &CRONJOB, 1),
        ("Global", &CRONJOB, 2),
    ] {
        let mut world = scheduled(mode, labels);
        for minutes in 1..9 {
            let running = after(&mut world, minutes);
            assert_eq!(running.len(), tasks, "{mode}");
            running.iter().for_each(|task| world.end(task, TaskState::Complete));
            world.revise("job", Revision::Tasks, |spec| {
                let container = &mut spec.task_template.get_or_insert_default().container_spec;
                container.get_or_insert_default().env = Some(vec![format!("N={minutes}")]);
            });
            assert!(after(&mut world, 0).is_empty(), "neither an update nor a missed time runs it");
        }
        world.node("n3");
        assert!(after(&mut world, 0).is_empty());
        assert_eq!(
            (world.tasks("job").len(), warnings(&world)),
            (5 * tasks, String::new()),
            "{mode}"
        );
    }
}

#[test]
fn runs_overlap_only_if_that_is_allowed() {
    for (overlap, count, first_goes_on) in
        [("", 1, true), ("replace", 1, false), ("allow", 2, true)]
    {
        let mut world =
            scheduled("ReplicatedJob", &[MINUTELY, ("shoal.schedule.overlap", overlap)]);
        let (first, second) = (after(&mut world, 1), after(&mut world, 1));
        assert_eq!((second.len(), second.contains(&first[0])), (count, first_goes_on), "{overlap}");
        assert_eq!(warnings(&world).is_empty(), overlap == "allow", "{overlap}");
    }
}

#[test]
fn a_failed_run_is_not_repeated_and_is_reported_until_one_succeeds() {
    let mut world = scheduled("ReplicatedJob", &[MINUTELY]);
    for (runs, end) in [(1, TaskState::Failed), (2, TaskState::Complete)] {
        let task = after(&mut world, 1).remove(0);
        world.end(&task, end);
        world.run();
        assert_eq!(world.tasks("job").len(), runs);
        assert_eq!(warnings(&world).contains("the last run failed"), end == TaskState::Failed);
    }
}

#[test]
fn swarm_cronjob_keeps_its_jobs_as_long_as_it_is_there() {
    let mut world = scheduled("Replicated", &CRONJOB);
    world.service("cron", 1, &[], |spec| {
        spec.task_template =
            from_value(json!({ "ContainerSpec": { "Image": "a/swarm-cronjob" } })).unwrap();
    });
    assert!(after(&mut world, 2).is_empty());
    world.apply(vec![Change::Delete(ObjectKind::Service, world.of("cron").id.clone())]);
    after(&mut world, 1);
    assert_eq!(after(&mut world, 1).len(), 1);
}

#[test]
fn a_schedule_follows_the_time_of_day_while_the_states_time_is_ahead() {
    let world = scheduled("ReplicatedJob", &[MINUTELY]);
    let mut orchestrator = crate::Orchestrator::default();
    for (passed, runs) in [(0, false), (60, true)] {
        let [wall, now] =
            [0, 3_000].map(|lead| world.now.after(super::Duration::from_secs(passed + lead)));
        let changes = orchestrator.orchestrate_at(&world.state, now, wall, &mut String::new);
        assert_eq!(!changes.is_empty(), runs);
    }
}

#[test]
fn a_schedule_goes_on_after_the_clock_was_ahead_whether_or_not_a_run_began_then() {
    for minutes in [60, 400 * 24 * 60] {
        for is_skipped in [false, true] {
            let mut world = scheduled("ReplicatedJob", &[MINUTELY]);
            after(&mut world, i64::from(is_skipped));
            let wall = world.now;
            after(&mut world, minutes);
            let mut orchestrator = crate::Orchestrator::default();
            world.apply(orchestrator.orchestrate_at(
                &world.state,
                world.now,
                wall,
                &mut String::new,
            ));
            let wait = world.of("job").schedule().unwrap().next.since(wall);
            assert!((1..=60).contains(&wait.as_secs()), "{minutes} {is_skipped}: {wait:?}");
        }
    }
}
