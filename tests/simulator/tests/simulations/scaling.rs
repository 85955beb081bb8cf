//! Replicas follow the load while leaders die. A request takes 200 ms and 20 ms of CPU time.
use shoal_model::{UpdateState, docker, replicas_of};
use shoal_simulator::{Answers, Script};
use std::time::Duration;

const SEEDS: std::ops::Range<u64> = 0..6;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn set_image(spec: &mut docker::ServiceSpec, image: &str) {
    let container =
        spec.task_template.get_or_insert_default().container_spec.get_or_insert_default();
    container.image = Some(image.to_owned());
}

/// A cluster with the service `web`, whose waiting time is a minute.
fn cluster(seed: u64, labels: &[(&str, &str)]) -> Script {
    let labels = labels.iter().chain(&[("down-after", "1m")]);
    let labels = labels.map(|(key, value)| (format!("shoal.scale.{key}"), value.to_string()));
    let labels = labels.chain([("shoal.http.ports".to_owned(), "80".to_owned())]).collect();
    let name = Some("web".to_owned());
    let mut spec = docker::ServiceSpec { name, labels: Some(labels), ..Default::default() };
    set_image(&mut spec, "web:1");
    let mut script = Script::new(seed);
    script.create(&spec);
    let (time, cpu) = (Duration::from_millis(200), Duration::from_millis(20));
    let answers = Answers { time, cpu, ..Answers::default() };
    script.load("web").images = ["web:1", "web:2"].map(|image| (image.to_owned(), answers)).into();
    script
}

fn replicas(script: &Script) -> u64 {
    replicas_of(&script.service("web").spec)
}

/// The numbers of replicas within this time, beginning with the present one.
fn numbers(script: &mut Script, time: u64) -> Vec<u64> {
    let mut all = Vec::new();
    script.run_until(seconds(time), |script| {
        all.push(replicas(script));
        false
    });
    all.dedup();
    all
}

#[test]
fn replicas_only_rise_under_load_and_only_fall_after_it_while_leaders_die() {
    // 110 requests a second are 22 in progress and 2.2 CPUs: five and a half tasks.
    for (seed, target) in SEEDS.zip([("requests", "4"), ("cpu", "40%")].into_iter().cycle()) {
        let mut script = cluster(seed, &[("max", "12"), target]);
        // Requests that wait for the first task would be more load.
        script.run(seconds(10));
        script.load("web").rate = 110;
        let mut rising = numbers(&mut script, 3 + seed);
        for _ in 0..3 {
            script.kill_leader(seconds(20));
            rising.extend(numbers(&mut script, 80));
        }
        assert!(rising.is_sorted() && rising.last() == Some(&6), "seed {seed}: {rising:?}");
        script.load("web").rate = 30;
        assert_eq!(numbers(&mut script, 40), [6], "seed {seed}");
        script.kill_leader(seconds(20));
        assert_eq!(numbers(&mut script, 55), [6], "seed {seed}: a new leader counts again");
        let falling = numbers(&mut script, 200);
        assert!(falling.iter().rev().is_sorted(), "seed {seed}: {falling:?}");
        assert_eq!(falling.last(), Some(&2), "seed {seed}");
    }
}

#[test]
fn a_service_at_0_is_woken_although_the_leader_dies_at_that_moment() {
    for seed in SEEDS {
        let mut script = cluster(seed, &[("min", "0")]);
        assert_eq!(numbers(&mut script, 100), [1, 0], "seed {seed}");
        script.load("web").rate = 8;
        script.run(Duration::from_millis(60 * seed));
        script.kill_leader(seconds(20));
        assert!(script.run_until(seconds(30), |script| replicas(script) == 1), "seed {seed}");
        script.run(seconds(30));
        let before = script.served("web");
        script.kill_leader(seconds(20));
        assert_eq!(numbers(&mut script, 120), [1], "seed {seed}");
        assert!(script.served("web").requests > before.requests);
        assert_eq!(script.served("web").without_task, before.without_task, "seed {seed}");
    }
}

#[test]
fn an_update_keeps_its_replicas_under_a_new_leader_and_stays_the_last_release() {
    for seed in SEEDS {
        let mut script = cluster(seed, &[("max", "12"), ("requests", "4")]);
        script.run(seconds(10));
        script.load("web").rate = 70;
        assert_eq!(numbers(&mut script, 40).last(), Some(&4), "seed {seed}");
        script.update("web", |spec| set_image(spec, "web:2"));
        script.load("web").rate = 0;
        script.run(seconds(seed));
        // So short that its node keeps its tasks, whose loss could pause the update.
        script.kill_leader(seconds(5));
        let is_complete = |script: &Script| {
            let status = script.service("web").update_status.as_ref();
            status.is_some_and(|status| status.state == UpdateState::Completed)
        };
        let has_completed = script.run_until(seconds(300), is_complete);
        assert!(has_completed, "seed {seed}: {:?}", script.service("web").update_status);
        assert_eq!(numbers(&mut script, 100), [4, 1], "seed {seed}");
        let mut previous = script.service("web").previous_spec.clone().unwrap();
        let container = previous.task_template.take().unwrap().container_spec.unwrap();
        assert!(is_complete(&script) && container.image.unwrap() == "web:1", "seed {seed}");
    }
}
