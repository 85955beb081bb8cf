//! Exact cases. Those with traffic at random and with leaders that die are in `tests/simulator/tests/simulations/verdicts.rs`.
use super::*;
use crate::{Revision, testing::World};
use shoal_model::{
    VERIFY_LABEL,
    docker::{ServiceSpecUpdateConfig, ServiceSpecUpdateConfigOrderEnum as Order},
};
use shoal_routes::ServiceTraffic;

/// Attempts at each task in half a second, and the errors among them.
type Attempts = (u64, u64);
const WELL: Attempts = (100, 0);
const NONE: Attempts = (0, 0);

struct Court {
    world: World,
    judge: Judge,
    /// Answers with a status 4xx among those of an old task, and of a new one.
    rejected: [u64; 2],
}

impl Court {
    /// When the first new task runs.
    fn new(replicas: i64, edit: impl FnOnce(&mut ServiceSpecUpdateConfig)) -> Court {
        Court::rejecting([0, 0], replicas, edit)
    }

    fn rejecting(
        rejected: [u64; 2],
        replicas: i64,
        edit: impl FnOnce(&mut ServiceSpecUpdateConfig),
    ) -> Court {
        let mut world = World::new();
        world.node("n1");
        world
            .service("web", replicas, &[], |spec| edit(spec.update_config.get_or_insert_default()));
        world.run();
        let mut court = Court { world, judge: Judge::default(), rejected };
        court.pass(10, WELL, NONE);
        court.world.revise("web", Revision::Tasks, |spec| {
            let labels = [(VERIFY_LABEL, "true"), ("shoal.http.ports", "80")];
            spec.labels = Some(labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
        });
        court.world.run();
        assert_eq!(court.versions(), vec![1; replicas as usize], "the past is not stored yet");
        court.pass(1, WELL, NONE);
        court
    }

    fn pass(&mut self, periods: usize, old: Attempts, new: Attempts) {
        for _ in 0..periods {
            self.world.pass(500);
            let tally = |task: &&Task| {
                let (count, errors) = if task.spec_version == 1 { old } else { new };
                let mut tally = Tally::default();
                (0..count).for_each(|n| tally.record(Duration::from_millis(20), n < errors));
                tally.rejected = self.rejected[usize::from(task.spec_version != 1)];
                (task.id.clone(), tally)
            };
            self.report(self.world.running("web").iter().map(tally).collect());
        }
    }

    fn report(&mut self, tasks: BTreeMap<String, Tally>) {
        let services = [("svc-web".to_owned(), ServiceTraffic { tasks, ..Default::default() })];
        let traffic = Traffic { services: services.into(), ..Traffic::default() };
        self.judge.handle_traffic(&self.world.state, &traffic, self.world.now);
        let changes = self.judge.poll_changes(&self.world.state, self.world.now);
        self.world.apply(changes);
        self.world.run();
    }

    /// Those of the running tasks, in order.
    fn versions(&self) -> Vec<u64> {
        let mut all: Vec<u64> = self.world.running("web").iter().map(|t| t.spec_version).collect();
        all.sort_unstable();
        all
    }

    fn status(&self) -> (UpdateState, &str) {
        let status = self.world.of("web").update_status.as_ref().unwrap();
        (status.state, &status.message)
    }
}

#[test]
fn five_errors_condemn_after_one_more_period_and_only_the_new_task_shows_them() {
    let mut court = Court::new(3, |_| {});
    court.pass(1, WELL, (5, 5));
    assert_eq!(court.status().0, UpdateState::Updating);
    court.pass(1, WELL, NONE);
    let figures = "5 of 5 requests failed, against 0 of 3700 at the old tasks";
    let message = format!("update paused because the new tasks are worse: {figures}");
    assert_eq!(court.status(), (UpdateState::Paused, message.as_str()));
    let (world, service) = (&court.world, court.world.of("web"));
    let blamed: Vec<_> =
        world.tasks("web").iter().filter_map(|t| service.verdict_against(t)).collect();
    assert_eq!(blamed, [figures]);
}

#[test]
fn a_replica_without_room_is_no_step() {
    let mut world = World::new();
    world.node("n1");
    world.node("n2");
    world.service("web", 3, &[], |spec| {
        let template = spec.task_template.get_or_insert_default();
        template.placement.get_or_insert_default().max_replicas = Some(1);
    });
    world.run();
    let mut court = Court { world, judge: Judge::default(), rejected: [0, 0] };
    court.pass(10, WELL, NONE);
    court.world.revise("web", Revision::Tasks, |spec| {
        let labels = [(VERIFY_LABEL, "true"), ("shoal.http.ports", "80")];
        spec.labels = Some(labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
    });
    court.world.run();
    court.pass(60, WELL, WELL);
    assert_eq!(court.versions(), [court.world.of("web").spec_version; 2]);
    let (state, message) = court.status();
    assert_eq!(state, UpdateState::Completed, "{message}");
    assert!(message.starts_with("update completed and verified"), "{message}");
}

#[test]
fn errors_of_a_first_moment_do_not_condemn_a_task_that_recovers() {
    let mut court = Court::new(3, |_| {});
    court.pass(1, WELL, (5, 5));
    court.pass(12, WELL, WELL);
    assert_eq!(court.world.of("web").verification().unwrap().passed, 1);
}

#[test]
fn a_new_task_that_is_left_as_the_last_one_is_not_blamed_for_an_outage() {
    let mut court = Court::new(2, |_| {});
    court.pass(2, WELL, WELL);
    court.pass(1, (55, 5), (150, 100));
    court.pass(6, NONE, (200, 200));
    court.pass(1, (20, 0), (180, 100));
    court.pass(40, WELL, WELL);
    assert_eq!(court.status().0, UpdateState::Completed);
}

#[test]
fn the_same_specification_again_judges_the_same_task_again() {
    for replicas in [1, 3] {
        let mut court = Court::new(replicas, |_| {});
        court.pass(6, WELL, (50, 50));
        let before = court.versions();
        court.world.revise("web", Revision::None, |_| {});
        court.judge = Judge::default();
        assert_eq!(court.status().0, UpdateState::Updating);
        court.pass(8, WELL, (50, 50));
        assert_eq!((court.status().0, court.versions()), (UpdateState::Paused, before));
        assert_eq!(court.world.of("web").previous_spec_version, 1);
    }
}

#[test]
fn a_rollback_is_not_judged() {
    let mut court = Court::new(2, |_| {});
    court.world.revise("web", Revision::Tasks, |_| {});
    court.world.roll_back("web");
    court.pass(24, WELL, (50, 50));
    assert_eq!(court.status(), (UpdateState::RollbackCompleted, "rollback completed"));
}

#[test]
fn the_task_that_start_first_has_kept_serves_until_a_mended_release_has_passed() {
    let mut court = Court::new(1, |config| config.order = Some(Order::START_FIRST));
    court.pass(4, WELL, (5, 5));
    assert_eq!((court.status().0, court.versions().len()), (UpdateState::Paused, 2));
    court.world.update("web");
    court.pass(4, WELL, WELL);
    let mended = court.world.of("web").spec_version;
    assert_eq!(court.versions(), [1, mended]);
    court.pass(10, WELL, WELL);
    assert_eq!((court.status().0, court.versions()), (UpdateState::Completed, vec![mended]));
}

#[test]
fn numbers_that_are_lies_end_nothing_but_the_update() {
    let mut court = Court::new(2, |_| {});
    let most = u64::MAX;
    for (count, errors, refused) in [(most, most, 0), (0, most, most), (most, 0, most), (1, 9, 5)] {
        let lie = Tally {
            count,
            errors,
            refused,
            rejected: most,
            abandoned: most,
            micros: most,
            classes: vec![most; 99],
        };
        let tasks = court.world.tasks("web").into_iter().map(|task| (task.id.clone(), lie.clone()));
        let tasks = tasks.collect();
        court.world.pass(3_000);
        court.report(tasks);
    }
    court.pass(200, WELL, WELL);
    assert_ne!(court.status().0, UpdateState::Updating);
}

#[test]
fn a_release_that_turns_good_answers_into_4xx_is_worse() {
    for (replicas, rejected) in [(1, [0, 100]), (1, [30, 100]), (3, [0, 100]), (3, [5, 40])] {
        let mut court = Court::rejecting(rejected, replicas, |_| {});
        court.pass(8, WELL, WELL);
        let (state, message) = court.status();
        assert_eq!(state, UpdateState::Paused, "{replicas} {rejected:?}");
        assert!(message.contains("got a status 4xx, against"), "{message}");
    }
}

#[test]
fn a_release_with_the_old_share_of_4xx_passes_also_under_a_new_leader() {
    for (replicas, rejected) in [(1, [60, 60]), (1, [100, 100]), (3, [30, 35])] {
        let mut court = Court::rejecting(rejected, replicas, |_| {});
        court.judge = Judge::default();
        court.pass(60, WELL, WELL);
        assert!(court.status().1.contains("completed and verified"), "{:?}", court.status());
    }
}

#[test]
fn a_release_that_fails_the_readiness_check_is_worse_unless_it_may_be_a_replica() {
    for (is_single, is_worse) in [("false", true), ("true", false)] {
        let mut court = Court::new(2, |config| config.order = Some(Order::START_FIRST));
        court.world.set_service("web", |service| {
            let labels = service.spec.labels.get_or_insert_default();
            labels.insert("shoal.lb.check".to_owned(), "tcp:80".to_owned());
            labels.insert("shoal.lb.check.single".to_owned(), is_single.to_owned());
        });
        let running = court.world.running("web");
        let new = running.iter().find(|task| task.spec_version != 1).unwrap().id.clone();
        court.world.set_readiness(&new, shoal_model::checks::Readiness::Withdrawn);
        court.pass(70, WELL, NONE);
        let verification = court.world.of("web").verification().unwrap();
        assert_eq!(verification.is_worse, is_worse, "{}", verification.figures);
        assert_eq!(court.versions().iter().filter(|version| **version == 1).count() == 2, is_worse);
    }
}

#[test]
fn a_release_is_not_blamed_if_the_old_tasks_fail_the_readiness_check_too() {
    let mut court = Court::new(2, |config| config.order = Some(Order::START_FIRST));
    court.world.set_service("web", |service| {
        let labels = service.spec.labels.get_or_insert_default();
        labels.insert("shoal.lb.check".to_owned(), "tcp:80".to_owned());
    });
    let running = Vec::from_iter(court.world.running("web").iter().map(|task| task.id.clone()));
    for task in running {
        court.world.set_readiness(&task, shoal_model::checks::Readiness::Withdrawn);
    }
    court.pass(70, NONE, NONE);
    let verification = court.world.of("web").verification().unwrap();
    assert!(!verification.is_worse, "{}", verification.figures);
}
