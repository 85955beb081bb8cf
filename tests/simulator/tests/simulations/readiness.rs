//! Readiness checks beside verified updates and scaling.
use shoal_model::{TaskState, UpdateState, docker::ServiceSpec, set_replicas};
use shoal_simulator::{
    Answers, Script,
    release::{OLD, WEB},
};
use std::time::Duration;

const CHECK: &str = "shoal.lb.check=tcp:80";

fn add_labels(spec: &mut ServiceSpec, labels: &str) {
    for (name, value) in labels.split(' ').filter_map(|label| label.split_once('=')) {
        spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
    }
}

#[test]
fn a_broken_release_is_rolled_back_whatever_other_labels_say() {
    let broken = Answers { errors: 1_000, ..Answers::default() };
    let others = ["", "shoal.lb.wait=5s", "shoal.rebalance=true", "shoal.lb.affinity=client-ip"];
    for (seed, other) in (0..).zip(others) {
        for check in ["", CHECK] {
            let labels = format!("{check} {other}");
            let answers = [Answers::default(), broken];
            let mut script =
                Script::serving(seed, (3, 200), answers, |spec| add_labels(spec, &labels));
            script.release();
            let status = script.outcome();
            assert_eq!(status.state, UpdateState::RollbackCompleted, "{labels}: {status:?}");
            assert_eq!(script.served(WEB).without_task, 0, "{labels}");
        }
    }
}

#[test]
fn scaling_down_removes_the_withdrawn_tasks_even_if_the_leader_changes() {
    for seed in 0..4 {
        let answers = [Answers::default(); 2];
        let mut script = Script::serving(seed, (1, 20), answers, |spec| add_labels(spec, CHECK));
        script.load(WEB).withdrawn_slots = [2, 3].into();
        script.update(WEB, |spec| set_replicas(spec, 5));
        assert!(script.run_until(Duration::from_secs(60), |script| script.running(OLD) == 5));
        script.kill_leader(Duration::from_secs(seed * 5 + 1));
        script.update(WEB, |spec| set_replicas(spec, 3));
        script.run(Duration::from_secs(60));
        let tasks = script.state().tasks.values().filter(|task| task.desired == TaskState::Running);
        let mut slots = Vec::from_iter(tasks.map(|task| task.slot));
        slots.sort_unstable();
        assert_eq!(slots, [1, 4, 5], "seed {seed}");
    }
}
