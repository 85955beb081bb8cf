use super::*;

const UDP_1: Stream = Stream { kind: Kind::Udp, node: 1 };
const UDP_2: Stream = Stream { kind: Kind::Udp, node: 2 };
const LONG_1: Stream = Stream { kind: Kind::Long, node: 1 };
const MACHINE_1: Stream = Stream { kind: Kind::Machine, node: 1 };
const STREAMS: [Stream; 4] = [UDP_1, UDP_2, LONG_1, MACHINE_1];

/// The fault stands from 10 s to 40 s, and the observation ends at 60 s.
const BEGIN: u32 = 50;
const END: u32 = 200;
const STOP: u32 = 300;

/// A record of each stream at each tick.
struct History(Vec<Record>);

impl History {
    fn clean() -> Self {
        let record = |stream, tick| Record {
            stream,
            start: TICK * tick,
            took: Duration::ZERO,
            answer: Answer::Right,
        };
        // The newest come first, since the judge must not rely on their order.
        let ticks = (0..STOP).rev();
        Self(ticks.flat_map(|tick| STREAMS.map(|stream| record(stream, tick))).collect())
    }

    fn at(&mut self, stream: Stream, tick: u32) -> &mut Record {
        let mut records = self.0.iter_mut();
        records.find(|record| record.stream == stream && record.start == TICK * tick).unwrap()
    }

    fn failing(mut self, stream: Stream, ticks: impl IntoIterator<Item = u32>) -> Self {
        for tick in ticks {
            self.at(stream, tick).answer = Answer::Failed("timeout".into());
        }
        self
    }

    fn judged(&self, no_way: &[NoWay]) -> Judgement {
        let streams = &BTreeSet::from(STREAMS);
        let facts =
            Facts { begin: TICK * BEGIN, end: TICK * END, stop: TICK * STOP, streams, no_way };
        judge(&self.0, &facts)
    }
}

#[test]
fn failures_before_the_fault_do_not_count() {
    let judgement = History::clean().failing(UDP_1, 0..BEGIN - 1).judged(&[]);
    assert!(judgement.is_within_limits() && !judgement.was_felt);
    assert_eq!(judgement.healed_after, Some(Duration::ZERO));
    assert!(History::clean().failing(UDP_1, [BEGIN - 1]).judged(&[]).was_felt);
}

#[test]
fn an_outage_is_that_of_the_worst_node_and_may_last_three_seconds() {
    let history = History::clean().failing(UDP_1, 60..75).failing(UDP_2, 100..105);
    let judgement = history.judged(&[]);
    let outage = Outage {
        kind: Kind::Udp,
        nodes: vec![1, 2],
        length: OUTAGE_LIMIT,
        failed: 20,
        probes: 302,
    };
    assert_eq!(judgement.during, [outage]);
    assert!(judgement.is_within_limits());
    assert!(!history.failing(UDP_1, [75]).judged(&[]).is_within_limits());
}

#[test]
fn close_failures_are_one_outage_and_distant_ones_add_up() {
    let length = |ticks| History::clean().failing(UDP_1, ticks).judged(&[]).during[0].length;
    assert_eq!(length([60, 70, 80]), TICK * 21);
    assert_eq!(length([60, 71, 82]), TICK * 3);
}

#[test]
fn a_stream_without_a_way_is_excused_only_while_the_fault_stands() {
    let history = History::clean().failing(UDP_2, BEGIN..END);
    let excuses = [NoWay::At(Kind::Udp, 2), NoWay::Everywhere(Kind::Udp), NoWay::AllAt(2)];
    for no_way in excuses {
        let judgement = history.judged(&[no_way]);
        assert!(judgement.is_within_limits() && judgement.was_felt);
    }
    let others = [NoWay::At(Kind::Udp, 1), NoWay::Everywhere(Kind::Db), NoWay::AllAt(1)];
    assert!(!history.judged(&others).is_within_limits());

    let history = history.failing(UDP_2, END..END + 25);
    assert!(history.judged(&excuses).is_within_limits());
    let late = history.failing(UDP_2, [END + 25]).judged(&excuses);
    assert_eq!(late.healed_after, Some(HEALING_LIMIT + TICK));
    assert!(!late.is_within_limits());
}

#[test]
fn a_cluster_has_not_healed_while_a_stream_fails_or_has_ended() {
    assert_eq!(History::clean().failing(UDP_1, [STOP - 30]).judged(&[]).healed_after, None);
    let mut history = History::clean();
    history.0.retain(|record| record.stream != UDP_2 || record.start < TICK * END);
    let judgement = history.judged(&[NoWay::AllAt(2)]);
    assert_eq!(judgement.ended, [UDP_2]);
    assert_eq!(judgement.healed_after, None);
}

#[test]
fn a_broken_connection_and_a_stalled_prober_are_reported_but_break_no_limit() {
    let mut history = History::clean();
    history.at(LONG_1, STOP - 5).answer = Answer::Broken;
    history.at(MACHINE_1, BEGIN).took = STALL * 2;
    let judgement = history.judged(&[]);
    assert_eq!(judgement.broken, 1);
    assert_eq!(judgement.stall, Some(STALL * 2));
    assert!(judgement.is_within_limits());
}

#[test]
fn a_stream_is_unsteady_if_it_fails_leads_elsewhere_or_has_no_records() {
    let mut history = History::clean().failing(UDP_1, [STOP - 20]).failing(UDP_2, [STOP - 30]);
    history.at(LONG_1, STOP - 1).answer = Answer::Elsewhere;
    history.0.retain(|record| record.stream != MACHINE_1);
    let found = unsteady(&history.0, &BTreeSet::from(STREAMS), TICK * STOP);
    assert_eq!(found, [LONG_1, UDP_1, MACHINE_1]);
}
