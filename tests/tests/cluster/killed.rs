//! A daemon that is killed at random moments while it creates, updates and removes tasks.
//!
//! The seed determines the changes and the moments. `SHOAL_KILLS` sets the number of kills.

use crate::{
    fixture::{Scene, cluster},
    traces::{traces, wait_until_gone},
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use shoal_common::effort::short_or_long;
use shoal_tests::patiently;
use std::{
    env, thread,
    time::{Duration, Instant},
};

const SEED: u64 = 1;

/// Maximum number of tasks.
const MAX_TASKS: usize = 5;

/// Slightly longer than a change takes.
const MAX_PAUSE_MS: u64 = 1_500;

const WEB: &str = "killed-web";

#[test]
fn a_daemon_that_is_killed_at_any_moment_loses_nothing_and_leaves_nothing() {
    let kills: usize =
        env::var("SHOAL_KILLS").map_or(short_or_long(4, 10), |kills| kills.parse().unwrap());
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let node = cluster.node(1);
    let there = format!("node.hostname=={}", node.name());
    scene.network("killed-net", &[]);
    let options = ["--network", "killed-net", "--constraint", &there, "--update-parallelism", "0"];
    let mut before = traces(node).unwrap();
    // The first container on a node causes this mount. It stays, like that of `ip netns`.
    before.insert(format!("mount {}", node.exec_root().join("netns").display()));
    let bystander = scene.service("killed-not", 1, &options, &[]).remove(0);

    let mut random = SmallRng::seed_from_u64(SEED);
    let mut replicas = 3;
    scene.begin(WEB, replicas, &options, &[]);
    let start = Instant::now();
    for kill in 1..=kills {
        // The first four rounds have every kind of change.
        let kind = if kill <= 4 { kill - 1 } else { random.random_range(0..4) };
        let change = match kind {
            0 | 1 => {
                scene.docker(&["service", "update", "-d", "--force", WEB]);
                "updated"
            }
            2 => {
                replicas = random.random_range(0..=MAX_TASKS);
                scene.docker(&["service", "scale", "-d", &format!("{WEB}={replicas}")]);
                "scaled"
            }
            _ => {
                scene.docker(&["service", "rm", WEB]);
                replicas = random.random_range(1..=MAX_TASKS);
                scene.begin(WEB, replicas, &options, &[]);
                "replaced"
            }
        };
        let pause = Duration::from_millis(random.random_range(0..MAX_PAUSE_MS));
        thread::sleep(pause);
        node.kill_daemon().unwrap();
        node.start_daemon().unwrap();
        let round = format!("kill {kill}, {pause:?} after it was {change}, {replicas} tasks");
        // Sometimes the next change and the next kill come before the node has recovered.
        if kill < kills && random.random_bool(0.3) {
            eprintln!("{round}: not waited for");
            continue;
        }
        cluster.wait_for_tasks(WEB, replicas, patiently()).expect(&round);
        let format = ["--no-trunc", "--format", "{{.CurrentState}} {{.Error}}"];
        let history = scene.docker(&[&["service", "ps"][..], &format, &[WEB]].concat());
        let wrong = ["Rejected", "Failed"].iter().any(|state| history.contains(state));
        assert!(!wrong, "{round}: {history}");
        eprintln!("{round}: recovered {:.1} s after the first", start.elapsed().as_secs_f64());
    }
    let still = cluster.wait_for_tasks("killed-not", 1, patiently()).unwrap().remove(0);
    assert_eq!(still, bystander, "the same task in the same process");
    scene.docker(&["service", "rm", WEB, "killed-not"]);
    wait_until_gone(node, &before);
}
