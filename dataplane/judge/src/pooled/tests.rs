use crate::{Channel, Judge, Lineup, Outcomes, ROUND, Source, tests::world::Random};
use shoal_common::effort::short_or_long;
use std::time::Duration;

const SEEDS: u64 = 40;
const TASKS: [&str; 3] = ["a", "b", "c"];
/// Rounds before the first task changes, and in all.
const CALM: u32 = 80;
const ROUNDS: u32 = 320;

/// A channel's traffic to one task.
#[derive(Clone, Copy)]
struct Traffic {
    source: Source,
    /// The chance of a new connection or flow in a round.
    rate: f64,
    /// The share of them with a loss.
    lost: f64,
    /// The share of them that the task fails.
    failed: f64,
    /// Whether requests get no response.
    is_hung: bool,
}

const TCP: Traffic =
    Traffic { source: Source::Connections, rate: 0.5, lost: 0.0, failed: 0.0, is_hung: false };
const UDP: Traffic = Traffic { source: Source::Datagrams, ..TCP };

/// For traffic that gets no verdict, and so takes all rounds.
fn harmless_seeds() -> u64 {
    short_or_long(SEEDS / 10, SEEDS)
}

fn outcomes(traffic: Traffic, random: &mut Random) -> Outcomes {
    let mut outcomes = Outcomes::default();
    if random.unit() >= traffic.rate {
        return outcomes;
    }
    let is_lost = random.unit() < traffic.lost;
    let is_tcp = traffic.source == Source::Connections;
    outcomes.opened = u64::from(is_tcp);
    outcomes.retransmitted = u64::from(is_tcp && is_lost);
    outcomes.record_request(1);
    if traffic.failed > 0.0 && random.unit() < traffic.failed {
        outcomes.record_failure(1);
    } else if !traffic.is_hung && (is_tcp || !is_lost) {
        outcomes.record_answer(1, Duration::from_millis(1));
    }
    outcomes
}

/// The first round with a verdict, if the first task's traffic differs after the calm rounds.
fn first_verdict(seed: u64, ordinary: &[Traffic], first: &[Traffic]) -> Option<u32> {
    let mut random = Random(seed);
    let mut judge = Judge::default();
    let lineup = Lineup { tasks: TASKS.into(), ..Lineup::default() };
    (0..ROUNDS).find(|round| {
        for task in TASKS {
            let all = if task == TASKS[0] && *round >= CALM { first } else { ordinary };
            for (port, traffic) in (1..).zip(all) {
                let channel = Channel { port, source: traffic.source };
                let outcomes = outcomes(*traffic, &mut random);
                judge.handle_outcomes("shop", task, channel, &outcomes, ROUND * *round);
            }
        }
        judge.handle_round(|_| Some(lineup.clone()), ROUND * *round);
        !judge.verdicts().is_empty()
    })
}

#[test]
fn losses_on_several_channels_are_evidence_together() {
    let lossy = [Traffic { lost: 0.3, ..TCP }, Traffic { lost: 0.3, ..UDP }];
    let rounds = |first: &[Traffic]| -> u32 {
        let of_seed = |seed| first_verdict(seed, &[TCP, UDP], first).unwrap_or(ROUNDS) - CALM;
        (0..SEEDS).map(of_seed).sum()
    };
    let none = |traffic| Traffic { rate: 0.0, ..traffic };
    let together = rounds(&lossy);
    let alone = rounds(&[lossy[0], none(UDP)]).min(rounds(&[none(TCP), lossy[1]]));
    assert!(3 * together < 2 * alone, "{together} rounds, against {alone}");
}

#[test]
fn a_task_does_not_stand_out_for_its_mix_of_traffic() {
    let line = Traffic { lost: 0.005, ..TCP };
    let syslog = |rate| Traffic { rate, lost: 1.0, ..UDP };
    for seed in 0..harmless_seeds() {
        for elsewhere in [0.0, 0.02, 0.5] {
            let found = first_verdict(seed, &[line, syslog(elsewhere)], &[line, syslog(1.0)]);
            assert_eq!(found, None, "seed {seed}, {elsewhere}");
        }
        let all = [line, line, Traffic { lost: 0.01, ..UDP }];
        assert_eq!(first_verdict(seed, &all, &all), None, "seed {seed}");
    }
}

#[test]
fn silence_on_several_channels_is_evidence_together() {
    let ordinary = Traffic { rate: 0.2, ..TCP };
    let hung = Traffic { is_hung: true, ..ordinary };
    let unused = Traffic { rate: 0.0, ..ordinary };
    let rounds = |first: &[Traffic]| -> u32 {
        let of_seed = |seed| first_verdict(seed, &[ordinary; 3], first).unwrap_or(ROUNDS) - CALM;
        (0..SEEDS).map(of_seed).sum()
    };
    let together = rounds(&[hung; 3]);
    let alone = rounds(&[hung, unused, unused]);
    assert!(3 * together < 2 * alone, "{together} rounds, against {alone}");
}

#[test]
fn long_polls_beside_other_traffic_are_no_silence() {
    let polls = |rate| Traffic { rate, is_hung: true, ..TCP };
    for seed in 0..harmless_seeds() {
        for elsewhere in [0.02, 0.5] {
            let ordinary = [TCP, polls(elsewhere), polls(elsewhere)];
            let found = first_verdict(seed, &ordinary, &[TCP, polls(1.0), polls(1.0)]);
            assert_eq!(found, None, "seed {seed}, {elsewhere}");
        }
    }
}

#[test]
fn failures_on_several_channels_are_evidence_together() {
    let ordinary = Traffic { rate: 0.2, ..TCP };
    let failing = Traffic { failed: 0.5, ..ordinary };
    let unused = Traffic { rate: 0.0, ..ordinary };
    let rounds = |first: &[Traffic]| -> u32 {
        let of_seed = |seed| first_verdict(seed, &[ordinary; 3], first).unwrap_or(ROUNDS) - CALM;
        (0..SEEDS).map(of_seed).sum()
    };
    let together = rounds(&[failing; 3]);
    let alone = rounds(&[failing, unused, unused]);
    assert!(3 * together < 2 * alone, "{together} rounds, against {alone}");
}

#[test]
fn rare_failures_at_many_ports_do_not_add_up_to_a_verdict() {
    let all = [Traffic { rate: 0.25, failed: 0.02, ..TCP }; 32];
    for seed in 0..harmless_seeds() {
        assert_eq!(first_verdict(seed, &all, &all), None, "seed {seed}");
    }
}

#[test]
fn a_task_does_not_stand_out_for_more_traffic_at_a_port_where_all_tasks_fail() {
    let scanned = |rate| Traffic { rate, failed: 0.5, ..TCP };
    for seed in 0..harmless_seeds() {
        for elsewhere in [0.0, 0.02, 0.5] {
            let found = first_verdict(seed, &[TCP, scanned(elsewhere)], &[TCP, scanned(1.0)]);
            assert_eq!(found, None, "seed {seed}, {elsewhere}");
        }
    }
}
