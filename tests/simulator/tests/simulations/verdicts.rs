//! Verified updates: the real judge and updater under modelled traffic.
use shoal_model::{
    UpdateState, UpdateStatus, VERIFY_LABEL,
    docker::{
        ServiceSpec, ServiceSpecUpdateConfig, ServiceSpecUpdateConfigFailureActionEnum as Action,
        ServiceSpecUpdateConfigOrderEnum as Order,
    },
};
use shoal_simulator::{
    Answers, Script,
    release::{NEW, OLD, WEB, good_release, worker_release},
};
use std::time::Duration;

const SEEDS: std::ops::Range<u64> = 0..4;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn failing(errors: u64) -> Answers {
    Answers { errors, ..Answers::default() }
}

fn config(spec: &mut ServiceSpec) -> &mut ServiceSpecUpdateConfig {
    spec.update_config.get_or_insert_default()
}

fn label(spec: &mut ServiceSpec, label: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(label.to_owned(), value.to_owned());
}

fn scale(spec: &mut ServiceSpec, replicas: i64) {
    spec.mode.get_or_insert_default().replicated.get_or_insert_default().replicas = Some(replicas);
}

/// A service with 200 requests a second and few errors, when its first new task runs.
fn released(seed: u64, replicas: i64, new: Answers, edit: impl FnOnce(&mut ServiceSpec)) -> Script {
    let mut script = Script::serving(seed, (replicas, 200), [failing(2), new], edit);
    script.release();
    assert!(script.run_until(seconds(60), |script| script.running(NEW) > 0));
    script
}

#[track_caller]
fn ends(script: &mut Script, state: UpdateState, words: &str) -> UpdateStatus {
    let status = script.outcome();
    assert!(status.state == state && status.message.contains(words), "{status:?}");
    status
}

fn is_condemned(script: &Script) -> bool {
    script.service(WEB).verification().is_some_and(|verification| verification.is_worse)
}

#[test]
fn good_releases_with_errors_at_random_are_completed() {
    for seed in 0..40 {
        let status = good_release(seed);
        assert_eq!(status.state, UpdateState::Completed, "seed {seed}: {status:?}");
    }
}

#[test]
fn a_good_release_passes_step_by_step() {
    let mut script = released(1, 5, failing(2), |spec| config(spec).parallelism = Some(2));
    script.run(seconds(4));
    assert_eq!(script.running(NEW), 2);
    let status = ends(&mut script, UpdateState::Completed, "completed and verified: new tasks: ");
    assert_eq!(status.verification.map(|v| (v.passed, v.undecided)), Some((3, 0)));
}

#[test]
fn a_task_that_is_ejected_after_five_errors_is_condemned_by_them() {
    for seed in SEEDS {
        let mut script = released(seed, 10, failing(1_000), |_| {});
        assert!(script.run_until(seconds(3), is_condemned), "seed {seed}");
        assert!(script.running(OLD) >= 9);
        let status = ends(&mut script, UpdateState::RollbackCompleted, "requests failed, against");
        assert_eq!(script.running(OLD), 10);
        assert!(status.verification.is_some_and(|v| v.passed + v.undecided == 0));
    }
}

#[test]
fn a_release_with_some_more_errors_is_stopped_unless_they_are_tolerated() {
    for seed in SEEDS {
        let mut script = released(seed, 10, failing(60), |_| {});
        ends(&mut script, UpdateState::RollbackCompleted, "requests failed");
        let tolerate = |spec: &mut ServiceSpec| label(spec, "shoal.update.verify.errors", "10%");
        ends(&mut released(seed, 4, failing(60), tolerate), UpdateState::Completed, "and verified");
    }
}

#[test]
fn a_slow_release_is_stopped_and_a_cold_one_is_waited_for() {
    let slow = Answers { time: Duration::from_millis(150), ..Answers::default() };
    let cold = Answers { cold: seconds(20), ..Answers::default() };
    for (seed, replicas) in SEEDS.zip([1, 2, 3, 10]) {
        let mut script = released(seed, replicas, slow, |_| {});
        let status = ends(&mut script, UpdateState::RollbackCompleted, "worse: median ");
        assert!(status.verification.is_some_and(|v| v.passed + v.undecided == 0), "seed {seed}");
        ends(&mut released(seed, replicas, cold, |_| {}), UpdateState::Completed, "and verified");
    }
    let any = |spec: &mut ServiceSpec| label(spec, "shoal.update.verify.latency", "off");
    // The proxies shun the first slow task, so its step has too few answers.
    ends(&mut released(1, 3, slow, any), UpdateState::Completed, "1 of 3 steps not verified");
}

#[test]
fn a_task_may_listen_late_but_not_never() {
    let deaf = |time| Answers { deaf: seconds(time), ..Answers::default() };
    ends(&mut released(1, 3, deaf(8), |_| {}), UpdateState::Completed, "and verified");
    let mut script = released(1, 3, deaf(1_000), |_| {});
    ends(&mut script, UpdateState::RollbackCompleted, "connections failed");
}

#[test]
fn too_little_traffic_is_no_verdict() {
    for (rate, words, most) in [(0, "no request came", 90), (1, "new tasks: ", 180)] {
        let mut script = Script::serving(1, (4, rate), [failing(0); 2], |_| {});
        script.release();
        let began = script.now();
        ends(&mut script, UpdateState::Completed, &format!("but not verified: {words}"));
        assert!((seconds(30)..seconds(most)).contains(&(script.now() - began)), "{rate}");
    }
}

#[test]
fn a_database_that_fails_both_versions_blames_neither() {
    for seed in 0..48 {
        let replicas = [2, 3, 6][seed as usize % 3];
        let mut script = released(seed, replicas, failing(2), |_| {});
        // At any moment of any step, the last one too.
        script.run(Duration::from_millis(seed * 137 * replicas as u64));
        let load = script.load(WEB);
        match seed % 4 {
            0 => load.common_errors = 300,
            1 => load.common_delay = seconds(1),
            _ => load.common_errors = 1_000,
        }
        script.run(seconds([1, 8, 45, 200][seed as usize / 4 % 4]));
        let load = script.load(WEB);
        (load.common_errors, load.common_delay) = (0, Duration::ZERO);
        let status = script.outcome();
        assert_eq!(status.state, UpdateState::Completed, "seed {seed}: {status:?}");
    }
}

#[test]
fn a_release_that_mends_errors_passes() {
    let mut script = Script::serving(1, (3, 200), [failing(1_000), failing(0)], |_| {});
    script.release();
    ends(&mut script, UpdateState::Completed, "and verified");
}

#[test]
fn without_old_tasks_their_past_is_the_measure_also_for_a_new_leader() {
    for (seed, replicas) in SEEDS.zip([1, 4, 1, 4]) {
        let all_at_once = |spec: &mut ServiceSpec| config(spec).parallelism = Some(0);
        let mut script = released(seed, replicas, failing(1_000), all_at_once);
        if seed >= 2 {
            script.kill_leader(seconds(60));
        }
        ends(&mut script, UpdateState::RollbackCompleted, "requests failed");
    }
}

#[test]
fn without_old_tasks_a_moment_of_errors_is_no_verdict() {
    let mut script = released(1, 1, failing(2), |_| {});
    script.run(seconds(2));
    script.load(WEB).common_errors = 1_000;
    script.run(seconds(1));
    script.load(WEB).common_errors = 0;
    ends(&mut script, UpdateState::Completed, "and verified");
}

#[test]
fn a_leader_that_dies_in_a_step_does_not_wave_it_through() {
    let mut before_the_verdict = 0;
    for seed in 0..12 {
        let mut script = released(seed, 5, failing(1_000), |_| {});
        script.run(Duration::from_millis(seed * 150));
        before_the_verdict += u64::from(!is_condemned(&script));
        // It returns before its node is lost, which would end tasks of the rollback early.
        script.kill_leader(seconds(10));
        let mut most = 1;
        let is_stopped = script.run_until(seconds(120), |script| {
            most = script.running(NEW).max(most);
            is_condemned(script)
        });
        assert!(is_stopped && most == 1, "seed {seed}: {most} new tasks");
        ends(&mut script, UpdateState::RollbackCompleted, "were worse");
    }
    assert!(before_the_verdict >= 6, "{before_the_verdict}");
}

#[test]
fn with_start_first_the_old_task_serves_until_the_new_one_has_passed() {
    let start_first = |spec: &mut ServiceSpec| config(spec).order = Some(Order::START_FIRST);
    let mut script = released(1, 1, failing(1_000), start_first);
    assert!(!script.run_until(seconds(20), |script| script.running(OLD) == 0));
    ends(&mut script, UpdateState::RollbackCompleted, "were worse");
    assert!(script.served(WEB).failed < 60, "{:?}", script.served(WEB));
    let mut script = released(1, 2, failing(0), start_first);
    ends(&mut script, UpdateState::Completed, "and verified");
    assert_eq!((script.running(OLD), script.running(NEW)), (0, 2));
}

#[test]
fn a_global_service_is_judged_too() {
    let global = |spec: &mut ServiceSpec| {
        let mode = spec.mode.insert(Default::default());
        mode.global = Some(Default::default());
    };
    ends(&mut released(1, 0, failing(1_000), global), UpdateState::RollbackCompleted, "worse");
    ends(&mut released(1, 0, failing(0), global), UpdateState::Completed, "and verified");
}

#[test]
fn scaling_in_a_step_keeps_the_update_and_what_it_returns_to() {
    let slow = Answers { time: Duration::from_millis(200), ..Answers::default() };
    let mut script = released(1, 4, slow, |_| {});
    let began = script.service(WEB).update_status.as_ref().map(|status| status.started);
    script.update(WEB, |spec| scale(spec, 6));
    script.update(WEB, |spec| label(spec, "owner", "shop"));
    let status = ends(&mut script, UpdateState::RollbackCompleted, "worse: median");
    assert_eq!((Some(status.started), script.running(OLD)), (began, 6));
}

#[test]
fn a_paused_update_stays_so_until_the_label_is_taken_away() {
    let pause = |spec: &mut ServiceSpec| config(spec).failure_action = None;
    let mut script = released(1, 4, failing(1_000), pause);
    ends(&mut script, UpdateState::Paused, "update paused because the new tasks are worse: ");
    script.update(WEB, |spec| label(spec, "owner", "shop"));
    script.run(seconds(60));
    ends(&mut script, UpdateState::Paused, "worse");
    assert_eq!(script.running(OLD), 3);
    script.update(WEB, |spec| label(spec, VERIFY_LABEL, "false"));
    assert_eq!(script.outcome().message, "update completed");
}

#[test]
fn an_update_that_is_to_continue_does_so_and_says_that_it_was_worse() {
    let go_on = |spec: &mut ServiceSpec| config(spec).failure_action = Some(Action::CONTINUE);
    let mut script = released(1, 3, failing(1_000), go_on);
    ends(&mut script, UpdateState::Completed, "although the new tasks were worse");
    assert_eq!(script.running(NEW), 3);
}

#[test]
fn a_worker_is_rolled_back_only_if_its_connections_fail_far_more_often() {
    for seed in [0, 6, 15] {
        let good = worker_release(seed, 10);
        assert!(good.message.contains("completed and verified"), "{seed}: {good:?}");
        let bad = worker_release(seed, 900);
        assert_eq!(bad.state, UpdateState::RollbackCompleted, "{seed}: {bad:?}");
    }
}
