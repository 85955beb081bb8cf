//! Seeded simulations of services in trouble, and of harmless ones that look alike.
mod frontends;
mod probers;
pub(crate) mod world;

use crate::{Channel, Judge, Lineup, Outcomes, ROUND, Share, Source, Symptom, TroubleKind};
use std::collections::BTreeMap;
use world::{Fate, Random, Scene, Tally, World};

const SEEDS: u64 = 12;
/// The mean work of a request, seconds.
const WORK: f64 = 0.1;

/// What a replica does with a request.
type Behaviour = fn(&mut Random) -> Fate;

fn healthy(random: &mut Random) -> Fate {
    Fate::Work(random.work(WORK))
}

/// Draws a service at this share of its capacity.
fn scene(seed: u64, least_replicas: usize, load: f64) -> Scene {
    let mut random = Random(!seed);
    let replicas = least_replicas + random.below(9 - least_replicas);
    let workers = [2, 2, 4, 8][random.below(4)];
    let rate = load * (replicas * workers) as f64 / WORK;
    Scene { replicas, workers, rate, patience: 2.0, source: Source::Connections }
}

/// A service that has been healthy for a while.
fn warm(scene: Scene, seed: u64) -> World {
    let mut world = World::new(scene, seed);
    let tally = world.run(8.0, |_, random| healthy(random));
    assert_eq!(tally.avoided, BTreeMap::new(), "seed {seed}");
    world
}

fn with_first(world: &mut World, seconds: f64, first: Behaviour) -> Tally {
    world.run(seconds, |replica, random| if replica == 0 { first(random) } else { healthy(random) })
}

fn half(random: &mut Random, one: Fate) -> Fate {
    if random.unit() < 0.5 { one } else { healthy(random) }
}

#[test]
fn a_task_in_trouble_is_avoided_and_reported_and_later_gets_its_share_back_gradually() {
    let cases: [(Symptom, Source, Behaviour); 5] = [
        (Symptom::Silent, Source::Connections, |_| Fate::Ignore),
        (Symptom::Silent, Source::Datagrams, |_| Fate::Ignore),
        (Symptom::Failing, Source::Connections, |random| half(random, Fate::Reset)),
        (Symptom::Lossy, Source::Connections, |random| half(random, Fate::Retransmit(WORK))),
        (Symptom::Slow, Source::Connections, |random| Fate::Wait(random.work(6.0 * WORK))),
    ];
    for (symptom, source, first) in cases {
        let mut failed = 0.0;
        for seed in 0..SEEDS {
            let mut world = warm(Scene { source, ..scene(seed, 4, 0.5) }, seed);
            let tally = with_first(&mut world, 20.0, first);
            let context = format!("{symptom:?}, seed {seed}: {tally:?}");
            assert_eq!(Vec::from_iter(tally.avoided.keys()), ["t0"], "{context}");
            let task = "t0".to_owned();
            assert!(tally.troubles.contains(&TroubleKind::Avoided { task, symptom }), "{context}");
            failed += tally.failed_percent() / SEEDS as f64;
            let mut shares = Vec::new();
            for _ in 0..100 {
                with_first(&mut world, 0.25, healthy);
                shares.push(world.first_share());
            }
            assert!(shares.contains(&Share(8)), "{context}: {shares:?}");
            assert_eq!(shares.last(), Some(&Share::FULL), "{context}");
        }
        assert!(failed < 3.0, "{symptom:?}: {failed} %");
    }
}

#[test]
fn a_dead_task_costs_few_datagrams_even_where_its_load_does_not_count() {
    const RUNS: u64 = 20;
    let scene =
        Scene { replicas: 6, workers: 2, rate: 72.0, patience: 2.0, source: Source::Datagrams };
    let mut failed = 0.0;
    for seed in 0..RUNS {
        let mut world = World::new(scene, seed);
        world.ignores_load = true;
        with_first(&mut world, 3.0, healthy);
        failed += with_first(&mut world, 20.0, |_| Fate::Ignore).failed_percent() / RUNS as f64;
    }
    assert!(failed < 2.5, "{failed} %");
}

#[test]
fn failing_fast_earns_no_more_than_an_equal_share_even_from_the_start() {
    for seed in 0..2 * SEEDS {
        let scene = scene(seed, 2, 0.4);
        let mut world = if seed % 2 == 0 { warm(scene, seed) } else { World::new(scene, seed) };
        with_first(&mut world, 3.0, |_| Fate::HiddenError(0.001));
        let tally = with_first(&mut world, 40.0, |_| Fate::HiddenError(0.001));
        let equal = 100.0 / scene.replicas as f64;
        assert!(tally.failed_percent() < equal, "seed {seed}, {scene:?}: {tally:?}");
        assert_eq!(tally.avoided, BTreeMap::new(), "seed {seed}");
    }
}

#[test]
fn a_task_gets_more_than_an_equal_share_beside_one_that_has_become_slower() {
    for seed in 0..SEEDS {
        let mut world =
            warm(Scene { replicas: 2, workers: 8, rate: 50.0, ..scene(0, 2, 0.0) }, seed);
        let tally = with_first(&mut world, 30.0, |random| Fate::Work(random.work(8.0 * WORK)));
        assert!(tally.at_first < tally.requests / 4, "seed {seed}: {tally:?}");
    }
}

#[test]
fn harmless_traffic_gets_no_task_avoided_and_causes_no_finding() {
    fn rarely(random: &mut Random, one: Fate) -> Fate {
        if random.unit() < 0.05 { one } else { healthy(random) }
    }
    let cases: [(&str, Behaviour); 10] = [
        ("healthy", healthy),
        ("long polls", |random| Fate::Wait(random.unit() * 40.0)),
        ("some long polls", |random| rarely(random, Fate::Wait(25.0))),
        ("5 ms and 5 s", |random| Fate::Wait(if random.unit() < 0.5 { 0.005 } else { 5.0 })),
        ("rarely 5 s", |random| rarely(random, Fate::Wait(5.0))),
        ("cancelled at once", |random| half(random, Fate::HangUp(0.01))),
        ("cancelled later", |random| half(random, Fate::HangUp(1.0))),
        ("one way", |_| Fate::Ignore),
        ("all reset some", |random| half(random, Fate::Reset)),
        ("all lose some", |random| rarely(random, Fate::Retransmit(WORK))),
    ];
    for (name, behaviour) in cases {
        for seed in 0..SEEDS {
            let load = [0.8, 0.3, 0.02][seed as usize % 3];
            let source = if name == "one way" { Source::Datagrams } else { Source::Connections };
            let scene = Scene { patience: 30.0, source, ..scene(seed, 2, load) };
            let tally = World::new(scene, seed).run(60.0, |_, random| behaviour(random));
            assert!(tally.avoided.is_empty(), "{name}, seed {seed}, {scene:?}: {tally:?}");
            assert!(tally.troubles.is_empty(), "{name}, seed {seed}, {scene:?}: {tally:?}");
        }
    }
}

#[test]
fn trouble_that_all_tasks_share_gets_none_avoided() {
    let cases: [(&str, Behaviour); 4] = [
        ("slow database", |random| Fate::Wait(random.work(3.0))),
        ("stalled database", |_| Fate::Wait(9.0)),
        ("errors", |random| half(random, Fate::Reset)),
        ("loss", |random| half(random, Fate::Retransmit(WORK))),
    ];
    for (name, behaviour) in cases {
        for seed in 0..SEEDS {
            let mut world = warm(Scene { patience: 30.0, ..scene(seed, 2, 0.5) }, seed);
            for behaviour in [behaviour, healthy] {
                // One task may be the first to show it, and loses its share until the others follow.
                assert_eq!(world.run(2.0, |_, random| behaviour(random)).troubles, []);
                let tally = world.run(10.0, |_, random| behaviour(random));
                assert!(tally.avoided.is_empty(), "{name}, seed {seed}: {tally:?}");
                assert!(tally.troubles.is_empty(), "{name}, seed {seed}: {tally:?}");
            }
        }
    }
}

#[test]
fn a_distant_task_is_not_avoided_for_the_round_trip_of_its_datagrams() {
    for seed in 0..SEEDS {
        let mut world =
            World::new(Scene { source: Source::Datagrams, ..scene(seed, 3, 0.5) }, seed);
        let round_trip = |replica: usize| if replica == 0 { 0.2 } else { 0.001 };
        let tally = world.run(30.0, |replica, _| Fate::Wait(round_trip(replica)));
        assert_eq!(tally.avoided, BTreeMap::new(), "seed {seed}");
    }
}

#[test]
fn a_few_long_polls_of_which_clients_end_half_are_no_overload() {
    for seed in 0..SEEDS {
        let scene = Scene { replicas: 3, rate: 4.0, patience: 9.0, ..scene(seed, 3, 0.0) };
        let tally = World::new(scene, seed)
            .run(300.0, |_, random| Fate::Wait(-15.0 * (1.0 - random.unit()).ln()));
        assert!(tally.troubles.is_empty(), "seed {seed}: {tally:?}");
    }
}

#[test]
fn one_request_a_minute_is_never_evidence() {
    for seed in 0..SEEDS {
        let scene = Scene { rate: 1.0 / 60.0, ..scene(seed, 2, 0.0) };
        let tally = World::new(scene, seed).run(1_200.0, |_, random| half(random, Fate::Ignore));
        assert!(tally.avoided.is_empty() && tally.troubles.is_empty(), "seed {seed}: {tally:?}");
    }
}

#[test]
fn one_client_that_picks_a_task_and_hangs_up_cannot_get_it_avoided() {
    for fate in [Fate::HangUp(0.001), Fate::HangUp(1.0), Fate::Ignore, Fate::Reset] {
        for seed in 0..SEEDS {
            let mut world = warm(scene(seed, 2, [0.6, 0.1][seed as usize % 2]), seed);
            world.pest = Some((50.0, fate));
            let tally = with_first(&mut world, 20.0, healthy);
            assert!(!tally.avoided.contains_key("t0"), "seed {seed}: {tally:?}");
        }
    }
}

#[test]
fn overload_is_reported_until_it_has_ended() {
    for seed in 0..SEEDS {
        let mut world = warm(scene(seed, 2, 0.6), seed);
        world.scene = scene(seed, 2, 1.5);
        let tally = with_first(&mut world, 15.0, healthy);
        let channel = Channel { port: 80, source: Source::Connections };
        assert_eq!(tally.troubles, [TroubleKind::Overloaded { channel }], "seed {seed}");
        world.scene = scene(seed, 2, 0.2);
        with_first(&mut world, 30.0, healthy);
        assert_eq!(with_first(&mut world, 5.0, healthy).troubles, [], "seed {seed}");
    }
}

#[test]
fn tasks_without_work_are_reported_only_beside_busy_connections_that_are_kept() {
    let troubles = |reused: u64, is_sticky: bool, used: &[&str]| {
        let mut judge = Judge::default();
        let channel = Channel { port: 5432, source: Source::Connections };
        let lineup = Lineup { tasks: ["a", "b", "c"].into(), is_sticky, prefers_some: false };
        for now in (0..200).map(|round| ROUND * round) {
            for task in used {
                let outcomes = Outcomes { reused, ..Outcomes::default() };
                judge.handle_outcomes("db", task, channel, &outcomes, now);
            }
            judge.handle_round(|_| Some(lineup.clone()), now);
        }
        Vec::from_iter(judge.troubles().into_iter().map(|trouble| trouble.kind))
    };
    let tasks = vec!["b".to_owned(), "c".to_owned()];
    assert_eq!(troubles(20, false, &["a"]), [TroubleKind::Idle { tasks }]);
    assert_eq!(troubles(20, false, &["a", "b", "c"]), []);
    assert_eq!(troubles(20, true, &["a"]), [], "affinity asks for that");
    assert_eq!(troubles(1, false, &["a"]), [], "heartbeats");
}
