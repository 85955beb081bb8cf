//! One node's costs in a cluster of 1,000.
use super::*;
use crate::checks::{
    board::Board,
    fallback::{MAX_POLLS, MAX_STREAMS, POLL_SPACING},
};
use std::collections::BTreeSet;

const NODES: usize = 1_000;
const MINUTE: Duration = Duration::from_secs(60);

fn needing(seed: u64, urgency: fn(usize) -> Urgency) -> Sources {
    let nodes = (0..NODES).map(|node| (node.to_string(), checking(urgency(node)))).collect();
    let mut sources = Sources::new(seed);
    sources.handle_needs(&nodes, |_| ResultVersion(0), Duration::ZERO);
    sources
}

/// Runs without a relay, checks the limits at every step, and returns the polled nodes in order.
fn polled(sources: &mut Sources, response_time: Duration, end: Duration) -> Vec<String> {
    let mut polled = Vec::new();
    let mut now = Duration::ZERO;
    while now < end {
        sources.poll_updates(now);
        let mut polls = sources.fetches().clone();
        polls.retain(|_, fetch| fetch.kind == FetchKind::Poll);
        assert!(polls.len() <= MAX_POLLS && sources.fetches().len() - polls.len() <= MAX_STREAMS);
        let responses = polls.values().map(|fetch| fetch.started + response_time);
        let next = responses.chain(sources.poll_timeout()).min().unwrap();
        assert!(next > now);
        now = next;
        for (node, fetch) in polls {
            if fetch.started + response_time <= now {
                polled.push(node.clone());
                sources.handle_event(Event::Fetched { node, fetch, report: Some(report(1)) }, now);
            }
        }
    }
    assert!(POLL_SPACING * polled.len() as u32 <= end);
    polled
}

#[test]
fn a_new_check_costs_a_few_table_updates_and_then_nothing() {
    let mut sources = needing(1, |_| Urgency::Ordinary);
    let relay = sources.add_relay("manager");
    let mut board = Board::default();
    let reader = board.handle_open("watcher");
    let mut links = Vec::new();
    let mut batches = Vec::new();
    for node in 0..NODES {
        let now = MS * node as u32;
        links.push(board.handle_open(&node.to_string()));
        board.handle_state(&links[node], Some(report(1)), false).unwrap();
        let changes = board.poll_changes(&reader).unwrap();
        assert_eq!(changes.len(), 1);
        sources.handle_event(Event::Relayed { relay, changes, is_late: false }, now);
        batches.push(sources.poll_updates(now));
        assert!(sources.fetches().is_empty());
    }
    batches.push(sources.poll_updates(sources.poll_timeout().unwrap()));
    batches.retain(|batch| !batch.is_empty());
    assert_eq!(batches.len(), 3);
    assert_eq!(batches.iter().flatten().filter(|(_, update)| update.is_current).count(), NODES);

    for pinging in &links {
        board.handle_state(pinging, None, false).unwrap();
    }
    assert!(!board.has_changes(&reader));
    assert_eq!(sources.poll_timeout(), None);
}

#[test]
fn without_a_relay_a_database_gets_streams_and_every_other_node_its_turn() {
    let mut sources =
        needing(1, |node| if node < 997 { Urgency::Ordinary } else { Urgency::Replica });
    let polled = polled(&mut sources, MS, POLL_SPACING * (NODES as u32 + 20));
    assert_eq!(BTreeSet::from_iter(&polled).len(), 997);
    for node in ["997", "998", "999"] {
        assert_eq!(sources.fetches()[node].started, WHEN_NEW.urgent);
    }
}

#[test]
fn a_failed_check_and_a_service_without_a_task_do_not_wait_for_a_long_batch() {
    let is_prompt = |result, has_unserved| {
        let mut sources = needing(1, |_| Urgency::Ordinary);
        let relay = sources.add_relay("manager");
        sources.has_unserved = has_unserved;
        (1..=5).all(|step: u32| {
            let now = 100 * MS * step;
            let mut report = report(step.into());
            report.results.entry("task".into()).or_default().main = result;
            let relayed = Relayed { report: Arc::new(report), is_late: false };
            let changes = [("0".to_owned(), Some(relayed))].into();
            sources.handle_event(Event::Relayed { relay, changes, is_late: false }, now);
            !sources.poll_updates(now).is_empty()
        })
    };
    assert!(!is_prompt(CheckResult::Passed, false));
    assert!(is_prompt(CheckResult::Passed, true));
    assert!(is_prompt(CheckResult::TimedOut, false));
}

#[test]
fn slow_responses_reduce_the_polls() {
    let count = |time| polled(&mut needing(1, |_| Urgency::Replica), time, MINUTE).len();
    assert!(count(2_000 * MS) * 10 < count(MS));
}

#[test]
fn a_node_whose_own_timer_was_late_polls_less_often() {
    let count = |delay| {
        let mut sources = needing(1, |_| Urgency::Ordinary);
        sources.handle_timer_delay(delay);
        polled(&mut sources, MS, MINUTE / 2).len()
    };
    assert!(count(2_000 * MS) * 10 < count(10 * MS));
}

#[test]
fn the_only_node_without_a_relay_is_not_flooded_by_all_others() {
    let mut sources = needing(1, |_| Urgency::Ordinary);
    let relay = sources.add_relay("manager");
    let changes = (1..NODES).map(|node| (node.to_string(), punctual(1))).collect();
    sources.handle_event(Event::Relayed { relay, changes, is_late: false }, Duration::ZERO);
    let time = 10 * MINUTE;
    let from_all = polled(&mut sources, MS, time).len() * NODES;
    let per_second = from_all as u64 / time.as_secs();
    assert!((5..=20).contains(&per_second), "{per_second}");
}

#[test]
fn nodes_do_not_all_poll_the_same_node() {
    let first = |seed| polled(&mut needing(seed, |_| Urgency::Ordinary), MS, 2_000 * MS).remove(0);
    assert!(BTreeSet::from_iter((0..20).map(first)).len() > 15);
}

#[test]
fn contenders_take_over_streams_at_a_limited_rate() {
    let mut sources = Sources::new(1);
    let mut streams = BTreeSet::new();
    for step in 0..100 {
        let now = 100 * MS * step as u32;
        let urgency = |node| if node / 10 == step { Urgency::Contender } else { Urgency::Replica };
        let nodes = (0..NODES).map(|node| (node.to_string(), checking(urgency(node)))).collect();
        sources.handle_needs(&nodes, |_| ResultVersion(0), now);
        sources.poll_updates(now);
        for (node, _) in sources.fetches().iter().filter(|(_, fetch)| fetch.kind != FetchKind::Poll)
        {
            assert_eq!(nodes[node].urgency, Urgency::Contender);
            streams.insert(node.clone());
        }
    }
    assert_eq!(streams.len(), MAX_STREAMS + 19, "a burst, and then two a second");
}
