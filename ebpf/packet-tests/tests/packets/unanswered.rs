//! A backend that does not answer: its connection moves to another one, it is avoided for others,
//! and then gets one connection at a time until it answers.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]
use std::{
    collections::BTreeSet,
    io::Read,
    mem,
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use shoal_maps::{DropReason, FROM_TASK};
use shoal_packet_tests::{
    ACK, Bench, Cgroup, Family, Frame, Kind, Node, Port, SYN, in_both_families,
};
use shoal_test_support::timing;

use crate::timers::{expire_ejection, extend_attempt, extend_ejection};

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
/// Linux's initial timeout before it retransmits a SYN.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const SECOND: u64 = 1_000_000_000;
/// How long a half-open backend gets no other connection, ns.
const HALF_OPEN_TIME: u64 = 2 * SECOND;

/// The node `outside(1)` publishes 8080/tcp for task 7 on this node and tasks 8 and 9 on others.
fn published(family: Family, tasks: &[u32]) -> Bench {
    let mut bench = Bench::new("from_uplink");
    let other = bench.other;
    let tables = &mut bench.tables;
    tables.config(Family::V4.ingress(201), other, bench.ifindex);
    tables.node_address(family.outside(1));
    for host in 7..=9_u8 {
        let node = (host != 7).then(|| Family::V4.ingress(195 + host));
        tables.endpoint(
            family.ingress(host),
            INGRESS,
            host.into(),
            if host == 7 { other } else { 0 },
        );
        tables.ingress_task(host.into(), node, family.ingress(host), host.into());
    }
    tables.port(8_080, TCP, 80, WEB, tasks);
    bench
}

/// The task that a client's packet is sent to.
fn task(bench: &mut Bench, frame: &Frame) -> u64 {
    let got = bench.run(frame).redirected();
    if got.source == frame.source { 7 } else { got.inner().0.into() }
}

fn call(family: Family, client: u16) -> Frame {
    let mut syn = Frame::syn((family.outside(9), client), (family.outside(1), 8_080), 1_400);
    syn.numbers = [u32::from(client) << 16, 0];
    syn
}

/// Sends a SYN and retransmits it after the initial timeout; returns the task that did not answer
/// and the next one.
fn expect_no_answer(bench: &mut Bench, syn: &Frame) -> (u64, u64) {
    let first = task(bench, syn);
    bench.tables.age_attempt(syn, FIRST_PAUSE);
    (first, task(bench, syn))
}

in_both_families! {
    fn an_unanswering_task_of_a_published_port_loses_the_connection_and_is_avoided(f) {
        let mut bench = published(f, &[7, 8]);
        let syn = call(f, 1);
        let (failed, next) = expect_no_answer(&mut bench, &syn);
        assert_ne!(failed, next);
        extend_ejection(&mut bench.tables, failed, 80);
        // Further packets stay with the next task, and other clients do not get the unanswered one
        // at all.
        let kind = Kind::Tcp { flags: ACK, options: vec![] };
        let data = Frame { kind, payload: b"?".to_vec(), ..syn.clone() };
        assert_eq!(task(&mut bench, &data), next);
        for client in 2..40 {
            assert_eq!(task(&mut bench, &call(f, client)), next);
        }
        assert_eq!(bench.tables.ejection(failed, 80).unwrap().total, 1);
        assert!(bench.tables.ejected(next, 80).is_none());
    }
    fn a_syn_retransmitted_at_once_ejects_nothing(f) {
        let mut bench = published(f, &[7, 8]);
        let syn = call(f, 1);
        let first = task(&mut bench, &syn);
        extend_attempt(&mut bench.tables, &syn);
        for _ in 0..3 {
            assert_eq!(task(&mut bench, &syn), first);
        }
        assert!(bench.tables.ejection(first, 80).is_none());
    }
    fn the_only_task_is_chosen_even_when_it_does_not_answer(f) {
        let mut bench = published(f, &[8]);
        assert_eq!(expect_no_answer(&mut bench, &call(f, 1)), (8, 8));
        assert!(bench.tables.ejected(8, 80).is_some());
        assert_eq!(task(&mut bench, &call(f, 2)), 8);
    }
    fn all_tasks_are_tried_when_none_answers(f) {
        let mut bench = published(f, &[7, 8, 9]);
        for failed in 7..=9 {
            bench.tables.eject(failed, 80, u64::MAX);
        }
        let called: BTreeSet<u64> = (1..40).map(|client| task(&mut bench, &call(f, client))).collect();
        assert_eq!(called, BTreeSet::from([7, 8, 9]));
    }
    fn connections_that_failed_together_count_once(f) {
        let mut bench = published(f, &[8]);
        let all: Vec<Frame> = (1..6).map(|client| call(f, client)).collect();
        for syn in &all {
            task(&mut bench, syn);
            bench.tables.age_attempt(syn, FIRST_PAUSE);
        }
        for syn in &all {
            task(&mut bench, syn);
        }
        let ejection = bench.tables.ejection(8, 80).unwrap();
        assert_eq!((ejection.total, ejection.until - ejection.at), (1, 2 * SECOND));
    }
    fn each_further_ejection_is_twice_as_long_up_to_a_minute(f) {
        let mut bench = published(f, &[8]);
        let mut pauses = vec![];
        for client in 1..=7 {
            let syn = call(f, client);
            task(&mut bench, &syn);
            // Some time after the end of the last ejection.
            bench.tables.age_ejection(8, 80, 10 * SECOND);
            bench.tables.age_attempt(&syn, FIRST_PAUSE);
            task(&mut bench, &syn);
            let ejection = bench.tables.ejection(8, 80).unwrap();
            pauses.push((ejection.until - ejection.at) / SECOND);
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 60, 60]);
    }
    fn a_half_open_task_gets_one_connection_at_a_time(f) {
        let mut bench = published(f, &[7, 8]);
        let start = bench.tables.now();
        bench.tables.eject(7, 80, start - 1);
        let called: Vec<u64> = (1..60).map(|client| task(&mut bench, &call(f, client))).collect();
        // On a busy machine the time for an answer may run out, which allows another connection.
        let allowed = 1 + (bench.tables.now() - start) / HALF_OPEN_TIME;
        let connections = called.iter().filter(|task| **task == 7).count() as u64;
        assert!((1..=allowed).contains(&connections), "{called:?}");
    }
    fn an_answer_ends_the_half_open_state_and_a_later_retransmission_ejects_nothing(f) {
        let mut node = Node::new();
        let (a, b) = (node.a, node.b);
        let tables = &mut node.tables;
        tables.node_address(f.outside(1));
        for (host, ifindex) in [(2, a), (3, b)] {
            tables.endpoint(f.ingress(host), INGRESS, host.into(), ifindex);
            tables.ingress_task(host.into(), None, f.ingress(host), host.into());
        }
        tables.port(8_080, TCP, 80, WEB, &[2]);
        let start = tables.now();
        tables.eject(2, 80, start - 1);
        let syn = call(f, 1);
        let (port, got) = node.forward(Port::Outside, &syn);
        assert_eq!(port, Port::ContainerA);
        assert!(node.tables.ejected(2, 80).unwrap() >= start + HALF_OPEN_TIME, "half-open");
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
        let numbers = [7, syn.numbers[0].wrapping_add(1)];
        let answer = Frame { source: got.destination, destination: got.source, kind, numbers, ..syn.clone() };
        assert_eq!(node.forward(Port::ContainerA, &answer).0, Port::Outside);
        assert!(node.tables.ejected(2, 80).is_none(), "back");
        // The reply was lost on its way to the client. Meanwhile the port has another task.
        node.tables.port(8_080, TCP, 80, WEB, &[3]);
        node.tables.age_attempt(&syn, FIRST_PAUSE);
        assert_eq!(node.forward(Port::Outside, &syn).0, Port::ContainerA);
        assert!(node.tables.ejected(2, 80).is_none(), "it answered");
    }
    fn a_refusal_of_a_published_port_is_withheld_once_and_another_task_tried(f) {
        let mut node = Node::new();
        let (a, b) = (node.a, node.b);
        let tables = &mut node.tables;
        tables.node_address(f.outside(1));
        for (host, ifindex) in [(2, a), (3, b)] {
            tables.endpoint(f.ingress(host), INGRESS, host.into(), ifindex);
            tables.ingress_task(host.into(), None, f.ingress(host), host.into());
        }
        tables.port(8_080, TCP, 80, WEB, &[2, 3]);
        let syn = call(f, 1);
        let mut called = vec![];
        for withheld in [true, false] {
            let (port, got) = node.forward(Port::Outside, &syn);
            let refusal = Frame::refusal(&Frame { source: got.source, destination: got.destination, ..syn.clone() });
            let (out, seen) = node.forward(port, &refusal);
            assert_eq!((out, seen.source, seen.destination), (Port::Outside, syn.destination, syn.source));
            let ignored = seen.numbers[1] == syn.numbers[0];
            assert_eq!(ignored, withheld, "{seen:?}");
            let refuser = if port == Port::ContainerA { 2 } else { 3 };
            extend_ejection(&mut node.tables, refuser, 80);
            called.push(port);
        }
        assert_ne!(called[0], called[1]);
        assert_eq!(node.tables.dropped(DropReason::Retried), 1);
    }
    fn a_late_answer_of_the_first_task_is_dropped_even_on_the_next_ones_node(f) {
        let mut node = Node::new();
        let tables = &mut node.tables;
        tables.node_address(f.outside(1));
        for overlay in [Node::overlay(), Node::other_node()] {
            tables.endpoint(overlay, INGRESS, 0, 0);
        }
        for host in [6, 7] {
            tables.endpoint(f.ingress(host), INGRESS, host.into(), 0);
            tables.ingress_task(host.into(), Some(Node::other_node()), f.ingress(host), host.into());
        }
        tables.port(8_080, TCP, 80, WEB, &[6, 7]);
        let syn = call(f, 1);
        let (first, _) = node.forward(Port::Outside, &syn).1.inner();
        node.tables.age_attempt(&syn, FIRST_PAUSE);
        let (second, _) = node.forward(Port::Outside, &syn).1.inner();
        assert_ne!(first, second);
        let answer = |key| {
            let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
            let numbers = [7, syn.numbers[0].wrapping_add(1)];
            let answer = Frame { numbers, source: syn.destination, destination: syn.source, kind, ..syn.clone() };
            Frame::geneve(Node::other_node(), Node::overlay(), FROM_TASK | key, &answer)
        };
        node.expect_drop(Port::Tunnel, &answer(first), DropReason::Retried);
        assert_eq!(node.forward(Port::Tunnel, &answer(second)).0, Port::Outside);
    }
    fn a_vip_translated_per_packet_moves_from_an_unanswering_backend(f) {
        let mut node = Node::new();
        let (a, b) = (node.a, node.b);
        let tables = &mut node.tables;
        tables.endpoint(f.app(2), APP, 2, a);
        tables.endpoint(f.app(3), APP, 3, b);
        tables.endpoint(f.app(4), APP, 4, 0);
        tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3), (f.app(4), 4)]);
        let syn = Frame::syn((f.app(2), 4_000), (f.app(100), 80), 1_400);
        let (first, got) = node.forward(Port::ContainerA, &syn);
        node.tables.age_attempt(&syn, FIRST_PAUSE);
        let (second, _) = node.forward(Port::ContainerA, &syn);
        assert_ne!(first, second);
        let failed = if first == Port::ContainerB { 3 } else { 4 };
        assert!(node.tables.ejected(failed, 80).is_some());
        // The first backend answers, but too late.
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
        let numbers = [7, syn.numbers[0].wrapping_add(1)];
        let late = Frame { source: got.destination, destination: got.source, kind, numbers, ..syn };
        node.expect_drop(first, &late, DropReason::Retried);
    }
}

/// A service of two tasks in container B. Task 13 does not answer, because no host has its address
/// yet.
fn half_answering(cgroup: &mut Cgroup, f: Family) -> (Node, TcpListener) {
    let mut node = Node::over(mem::take(&mut cgroup.tables));
    let (a, b) = (node.a, node.b);
    node.tables.endpoint(f.app(2), APP, 2, a);
    node.configure(Port::ContainerA, f.app(2), f.app(1));
    for host in [3, 13] {
        node.tables.endpoint(f.app(host), APP, host.into(), b);
    }
    node.configure(Port::ContainerB, f.app(3), f.app(1));
    node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3), (f.app(13), 13)]);
    let cookie = node.cookie(Port::ContainerA);
    node.tables.caller(cookie, APP);
    let listener = node.run(Port::ContainerB, move || {
        let listener = TcpListener::bind((f.any().ip(), 80)).expect("a listener");
        let accepting = listener.try_clone().expect("a second handle");
        thread::spawn(move || {
            // Kept open until the client closes.
            for mut stream in accepting.incoming().flatten() {
                thread::spawn(move || stream.read(&mut [0]));
            }
        });
        listener
    });
    (node, listener)
}

fn real_sockets_move_on(cgroup: &mut Cgroup, f: Family) {
    let (mut node, _listener) = half_answering(cgroup, f);
    let vip = SocketAddr::from((f.app(100), 80));
    let connect = move || {
        let start = Instant::now();
        let stream = TcpStream::connect(vip).expect("connected");
        assert_eq!(stream.peer_addr().expect("its peer"), vip);
        (start.elapsed(), stream)
    };
    // Kept open, so that the less loaded one is chosen next.
    let held = [(); 6].map(|()| {
        extend_ejection(&mut node.tables, 13, 80);
        node.run(Port::ContainerA, connect)
    });
    let slow: Vec<_> =
        held.iter().map(|(took, _)| *took).filter(|took| *took > FIRST_PAUSE / 2).collect();
    assert!(!slow.is_empty(), "no client tried the silent backend");
    if timing::is_on() {
        assert_eq!(slow.len(), 1, "one client noticed: {slow:?}");
    }
    timing::at_most(slow[0], 2 * FIRST_PAUSE, "moving to another backend");
    assert_eq!(node.tables.ejection(13, 80).unwrap().total, 1);
    // The connections are counted for the task that they have reached.
    assert_eq!(node.tables.stats(3).unwrap().active, 6);
    assert_eq!(node.tables.stats(13).unwrap().active, 0);
    // The address exists from here on: one connection tests it, the others follow.
    node.address(Port::ContainerB, f.app(13));
    expire_ejection(&mut node.tables, 13, 80);
    let more = node.run(Port::ContainerA, move || [(); 4].map(|()| connect()));
    for (took, _) in &more {
        timing::at_most(*took, FIRST_PAUSE / 2, "connecting");
    }
    assert!(node.tables.ejected(13, 80).is_none());
    assert_eq!(node.tables.stats(13).unwrap().active, 4);
}

#[test]
fn one_client_waits_a_second_for_an_unanswering_backend_and_the_others_do_not() {
    let name = "one_client_waits_a_second_for_an_unanswering_backend_and_the_others_do_not";
    Cgroup::run(name, |cgroup| real_sockets_move_on(cgroup, Family::V4));
}

#[test]
fn one_client_waits_a_second_for_an_unanswering_backend_and_the_others_do_not_over_ipv6() {
    let name =
        "one_client_waits_a_second_for_an_unanswering_backend_and_the_others_do_not_over_ipv6";
    Cgroup::run(name, |cgroup| real_sockets_move_on(cgroup, Family::V6));
}
