use super::*;
use crate::{Judge, Revision, testing::World};
use shoal_model::{CallReport, UpdateState, VERIFY_LABEL};

const WORKS: CallCounts = CallCounts { succeeded: 1, failed: 0, denied: 0 };
const FAILS: CallCounts = CallCounts { succeeded: 0, failed: 1, denied: 0 };
const DENIED: CallCounts = CallCounts { succeeded: 0, failed: 0, denied: 1 };

fn lookup(name: &str, counts: CallCounts) -> OutgoingCalls {
    OutgoingCalls { target: CallTarget::Name(name.to_owned()), counts }
}

fn connect(name: &str, port: u16, counts: CallCounts) -> OutgoingCalls {
    OutgoingCalls { target: CallTarget::Service { name: name.to_owned(), port }, counts }
}

fn database(counts: CallCounts) -> OutgoingCalls {
    connect("db", 5432, counts)
}

struct Update {
    world: World,
    judge: Judge,
}

impl Update {
    /// Starts to update a worker whose tasks have made these calls every second.
    fn start(replicas: i64, old: &[OutgoingCalls]) -> Update {
        let mut world = World::new();
        world.node("n1");
        world.service("db", 1, &[], |_| {});
        world.service("stopped", 0, &[], |_| {});
        world.service("worker", replicas, &[], |spec| {
            spec.labels = Some([(VERIFY_LABEL.to_owned(), "true".to_owned())].into());
        });
        world.run();
        let mut update = Update { world, judge: Judge::default() };
        update.pass(60, old, &[]);
        update.release();
        update
    }

    fn release(&mut self) {
        self.world.revise("worker", Revision::Tasks, |_| {});
        self.world.run();
    }

    fn pass(&mut self, seconds: u32, old: &[OutgoingCalls], new: &[OutgoingCalls]) {
        for _ in 0..seconds {
            self.world.pass(1_000);
            let report = CallReport::from_iter(self.world.running("worker").iter().map(|task| {
                let calls = if task.spec_version == 1 { old } else { new };
                (task.id.clone(), calls.to_vec())
            }));
            self.judge.handle_calls(&self.world.state, &report, self.world.now);
            let changes = self.judge.poll_changes(&self.world.state, self.world.now);
            self.world.apply(changes);
            self.world.run();
        }
    }

    #[track_caller]
    fn assert(&self, state: UpdateState, words: &str) {
        let status = self.world.of("worker").update_status.as_ref().unwrap();
        assert!(status.state == state && status.message.contains(words), "{status:?}");
    }
}

#[test]
fn each_kind_of_failure_stops_the_update_and_is_named() {
    for replicas in [1, 3] {
        for (call, cause) in [
            (lookup("postgress", FAILS), "tasks look up `postgress`, which does not exist"),
            (lookup("a.example", DENIED), "look up `a.example`, which a policy forbids"),
            (lookup("\u{1b}[2J\n", FAILS), r"look up `\u{1b}[2J\n`"),
            (connect("db", 5433, FAILS), "cannot connect to `db:5433`"),
            (connect("db", 22, DENIED), "connect to `db:22`, which a policy forbids"),
        ] {
            let mut update = Update::start(replicas, &[database(WORKS)]);
            let busy = database(CallCounts { succeeded: 1_000, ..WORKS });
            update.pass(40, &[database(WORKS)], &[call, busy]);
            update.assert(UpdateState::Paused, cause);
        }
    }
}

#[test]
fn a_server_that_only_old_tasks_reach_stops_the_update() {
    let mut update = Update::start(2, &[database(WORKS)]);
    update.pass(40, &[database(WORKS)], &[database(FAILS)]);
    update.assert(UpdateState::Paused, "cannot connect to `db:5432`");
}

#[test]
fn a_task_that_retries_every_ten_seconds_is_caught() {
    let mut update = Update::start(1, &[database(WORKS)]);
    update.pass(3, &[], &[]);
    for _ in 0..4 {
        update.pass(1, &[], &[lookup("postgress", FAILS)]);
        update.pass(9, &[], &[]);
    }
    update.assert(UpdateState::Paused, "postgress");
}

#[test]
fn a_good_worker_is_verified_by_one_connection_and_a_silent_one_is_not() {
    let mut update = Update::start(1, &[database(WORKS)]);
    update.pass(2, &[], &[database(WORKS)]);
    update.pass(15, &[], &[]);
    update.assert(UpdateState::Completed, "and verified: 0 of 1 lookups and connections failed");
    update.release();
    update.pass(45, &[], &[]);
    update.assert(UpdateState::Completed, "not verified");
}

#[test]
fn an_outage_stops_no_update_whenever_it_begins_and_ends() {
    for replicas in [1, 3] {
        for begins in [0, 3, 8, 15] {
            for lasts in [4, 28, 31, 200] {
                // Old tasks with an idle connection make no call.
                for old in [&[database(FAILS)][..], &[]] {
                    let mut update = Update::start(replicas, &[database(WORKS)]);
                    update.pass(begins, &[database(WORKS)], &[database(WORKS)]);
                    update.pass(lasts, old, &[database(FAILS)]);
                    // Failures are reported later than successes.
                    update.pass(3, &[database(WORKS)], &[database(FAILS)]);
                    update.pass(40, &[database(WORKS)], &[database(WORKS)]);
                    update.assert(UpdateState::Completed, "");
                }
            }
        }
    }
}

#[test]
fn a_name_that_vanishes_for_all_tasks_is_not_blamed_on_the_last_step() {
    let mut update = Update::start(3, &[lookup("db", WORKS)]);
    update.pass(300, &[lookup("db", FAILS)], &[lookup("db", FAILS)]);
    update.assert(UpdateState::Completed, "");
}

#[test]
fn failures_that_the_old_tasks_had_too_are_tolerated() {
    let calls = [database(WORKS), lookup("statsd", FAILS), connect("db", 8126, FAILS)];
    let mut update = Update::start(1, &calls);
    update.pass(20, &calls, &calls);
    update.assert(UpdateState::Completed, "and verified");
}

#[test]
fn probes_at_the_start_and_search_domains_are_tolerated() {
    let mut update = Update::start(1, &[database(WORKS)]);
    update.pass(4, &[], &[lookup("metadata", FAILS)]);
    update.pass(30, &[], &[database(WORKS), lookup("nas", FAILS), lookup("nas.lan", WORKS)]);
    update.assert(UpdateState::Completed, "and verified");
}

#[test]
fn a_new_dependency_may_be_slow_to_start_or_have_no_task_yet() {
    let mut update = Update::start(1, &[]);
    update.pass(25, &[], &[database(FAILS)]);
    update.pass(15, &[], &[database(WORKS)]);
    update.assert(UpdateState::Completed, "and verified");
    update.release();
    update.pass(90, &[], &[connect("stopped", 80, FAILS)]);
    update.assert(UpdateState::Completed, "not verified");
}

#[test]
fn a_failed_release_does_not_excuse_the_same_mistake_in_the_next() {
    let mut update = Update::start(3, &[database(WORKS)]);
    for _ in 0..2 {
        update.pass(20, &[database(WORKS)], &[lookup("postgress", FAILS)]);
        update.assert(UpdateState::Paused, "postgress");
        update.release();
    }
}

#[test]
fn a_flood_of_different_names_neither_stops_an_update_nor_hides_a_mistake() {
    for (mistakes, state) in [(0, UpdateState::Completed), (1, UpdateState::Paused)] {
        let mut update = Update::start(1, &[database(WORKS)]);
        for second in 0..80 {
            let mut calls = vec![lookup("postgress", FAILS); mistakes];
            calls.extend((0..31).map(|name| lookup(&format!("{second}-{name}.example"), FAILS)));
            update.pass(1, &[], &calls);
        }
        update.assert(state, "");
    }
}
