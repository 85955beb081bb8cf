//! A service with little traffic, which is spread over all frontends as in the fault matrix.
use super::{
    probers::{Fate, Probe, Probers},
    world::Random,
};
use crate::Source;
use shoal_common::effort::short_or_long;
use std::time::Duration;

const RUNS: u64 = 50;
/// How long a fault of the matrix lasts, and the outage that it may cause.
const FAULT: Duration = Duration::from_secs(30);
const OUTAGE_LIMIT: Duration = Duration::from_secs(3);
/// The traffic before a fault: on a new cluster, and with a full history.
const CALM: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(20)];
/// A pause of a third of the fault, three steps of at most 3 s, and the rounds between them.
const RECOVERY: Duration = Duration::from_secs(20);

fn calm(seed: u64, time: Duration) -> Probers {
    let mut probers = Probers::new(seed);
    probers.run(time, |_, _| Fate::Answer);
    probers
}

/// The first task resets every second request, whichever node has sent it.
fn first_task_resets() -> impl FnMut(Probe, &mut Random) -> Fate {
    let mut requests = 0_u32;
    move |probe, _| {
        if probe.task != 0 || probe.source == Source::Datagrams {
            return Fate::Answer;
        }
        requests += 1;
        if requests.is_multiple_of(2) { Fate::Reset } else { Fate::Answer }
    }
}

/// A fifth of the packets from other nodes to the first task are lost.
fn first_task_loses(probe: Probe, random: &mut Random) -> Fate {
    const LOST: f64 = 0.2;
    if probe.task != 0 || probe.node == 0 {
        Fate::Answer
    } else if random.unit() < LOST {
        Fate::FirstLost
    } else if random.unit() < LOST {
        Fate::RequestLost
    } else {
        Fate::Answer
    }
}

/// Every task resets this share of its requests.
fn all_reset(share: f64) -> impl FnMut(Probe, &mut Random) -> Fate {
    move |_, random| if random.unit() < share { Fate::Reset } else { Fate::Answer }
}

#[test]
fn a_task_that_resets_costs_a_short_outage_and_gets_its_share_back_afterwards() {
    let runs = short_or_long(RUNS / 10, RUNS);
    for time in CALM {
        let mut over = 0;
        for seed in 0..runs {
            let mut probers = calm(seed, time);
            over += u64::from(probers.run(FAULT, first_task_resets()).outage() > OUTAGE_LIMIT);
            probers.run(RECOVERY, |_, _| Fate::Answer);
            assert!(probers.avoid_none(), "seed {seed}, after {time:?}");
        }
        assert!(100 * over < runs, "{over} of {runs} runs, after {time:?}");
    }
}

#[test]
fn a_lossy_path_seldom_costs_a_long_outage() {
    let outages = (0..RUNS).map(|seed| calm(seed, CALM[1]).run(FAULT, first_task_loses).outage());
    let over = outages.filter(|outage| *outage > OUTAGE_LIMIT).count() as u64;
    assert!(20 * over < RUNS, "{over} of {RUNS} runs");
}

#[test]
fn occasional_failures_of_all_tasks_get_none_avoided() {
    for share in [0.001, 0.005, 0.02, 0.2] {
        for seed in 0..RUNS / 10 {
            let record = Probers::new(seed).run(FAULT, all_reset(share));
            assert_eq!(record.verdicts, 0, "{share}, seed {seed}");
        }
    }
}

#[test]
fn a_task_that_is_the_first_to_show_a_shared_failure_soon_has_its_share_back() {
    for seed in 0..RUNS {
        let mut probers = calm(seed, CALM[0]);
        probers.run(Duration::from_secs(5), all_reset(0.5));
        assert!(probers.avoid_none(), "seed {seed}");
    }
}
