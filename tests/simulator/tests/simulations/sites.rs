//! Callers follow their callees' sites while round trips jitter and leaders die.
use shoal_common::effort::short_or_long;
use shoal_model::{MadeBy, SiteId, docker};
use shoal_simulator::{Geography, Script};
use std::{collections::BTreeSet, time::Duration};

const MINUTE: Duration = Duration::from_secs(60);

fn seeds() -> std::ops::Range<u64> {
    0..short_or_long(2, 8)
}

fn spec(name: &str, replicas: i64, constraints: Vec<String>) -> docker::ServiceSpec {
    let container =
        docker::TaskSpecContainerSpec { image: Some("image".to_owned()), ..Default::default() };
    let placement =
        docker::TaskSpecPlacement { constraints: Some(constraints), ..Default::default() };
    let replicated = docker::ServiceSpecModeReplicated { replicas: Some(replicas) };
    docker::ServiceSpec {
        name: Some(name.to_owned()),
        labels: Some([("shoal.rebalance".to_owned(), "true".to_owned())].into()),
        mode: Some(docker::ServiceSpecMode { replicated: Some(replicated), ..Default::default() }),
        task_template: Some(docker::TaskSpec {
            container_spec: Some(container),
            placement: Some(placement),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// `db` is held on the last host, which is the only worker.
/// `app` calls it, has a task on each host at first, and is
/// rebalanced continuously, so every change of a site shows as a move.
fn cluster(seed: u64, positions: [u64; 4]) -> Script {
    let mut script = Script::new(seed);
    script.create(&spec("db", 1, vec!["node.role==worker".to_owned()]));
    script.create(&spec("app", 4, Vec::new()));
    script.run(MINUTE / 2);
    script.load("app").callees = vec!["db".to_owned()];
    script.set_geography(Geography {
        positions: positions.map(Duration::from_millis).into(),
        jitter: Duration::from_millis(4),
        spikes: 100,
        losses: 50,
        congestion: 4 * MINUTE,
    });
    script
}

fn site(script: &Script, host: usize) -> Option<SiteId> {
    script.state().sites().of_node(&script.node_id(host).into())
}

/// Which hosts run a task of `app`.
fn hosts(script: &Script) -> [bool; 4] {
    let tasks = script.state().tasks_of_service(&script.service("app").id);
    let nodes = BTreeSet::from_iter(
        tasks.filter(|task| task.is_wanted()).filter_map(|task| task.node_id.as_deref()),
    );
    std::array::from_fn(|host| nodes.contains(script.node_id(host)))
}

/// Runs for an hour under three leaders. Returns the number of moves, and how often each host has
/// gained or lost `app`.
fn watch(script: &mut Script) -> (usize, [u32; 4]) {
    let mut moves = BTreeSet::new();
    let mut changes = [0; 4];
    let mut before = hosts(script);
    for _ in 0..3 {
        for _ in 0..240 {
            script.run(MINUTE / 12);
            let tasks =
                script.state().tasks.values().filter(|task| task.made_by == MadeBy::Rebalance);
            moves.extend(tasks.map(|task| task.id.clone()));
            let present = hosts(script);
            (0..4).for_each(|host| changes[host] += u32::from(before[host] != present[host]));
            before = present;
        }
        // So short that its node keeps its tasks.
        script.kill_leader(Duration::from_secs(2));
    }
    (moves.len(), changes)
}

#[test]
fn a_caller_moves_to_its_callee_s_site_once_and_jitter_never_moves_it_back() {
    for seed in seeds() {
        let mut script = cluster(seed, [0, 0, 40, 40]);
        assert_eq!(watch(&mut script), (2, [1, 1, 0, 0]), "seed {seed}");
        assert_eq!(hosts(&script), [false, false, true, true], "seed {seed}");
        assert_eq!(site(&script, 0), site(&script, 1), "seed {seed}");
    }
}

#[test]
fn jitter_on_one_lan_moves_nothing() {
    for seed in seeds() {
        let mut script = cluster(seed, [0; 4]);
        assert_eq!(watch(&mut script), (0, [0; 4]), "seed {seed}");
        assert_eq!(site(&script, 0), None, "seed {seed}");
    }
}

#[test]
fn a_host_at_the_edge_of_a_site_does_not_go_back_and_forth() {
    for seed in seeds() {
        // From the last host, the third is measured at 3 to 7 ms.
        let mut script = cluster(seed, [0, 0, 37, 40]);
        let (_, changes) = watch(&mut script);
        assert!(changes.iter().all(|changes| *changes <= 1), "seed {seed}: {changes:?}");
    }
}
