//! Replaces an engine by another one while packets are exchanged.

use crate::support::{DEVICE, Net, Node, WORKERS, config, eventually, pair, spawn_in, transfer};
use shoal_overlay::{Engine, EngineConfig, HandoverState, PrivateKey, UserspaceEngine};
use shoal_test_support::{PATIENCE, timing};
use std::{
    net::{IpAddr, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

/// Unanswered requests per flow: so few that all of them fit a socket's buffer.
const UNANSWERED: usize = 24;

/// The engine that replaces a node's. It has no peers yet.
fn successor(node: &Node, state: HandoverState) -> UserspaceEngine {
    UserspaceEngine::take_over(config(&node.key), state).unwrap()
}

/// Replaces a node's engine. Returns the old one.
fn replace(node: &mut Node, other: &Node) -> UserspaceEngine {
    let new = successor(node, node.engine.hand_over().unwrap());
    new.set_peers(vec![node.as_known(other)]).unwrap();
    eventually("sessions of the new engine", || new.is_ready());
    node.engine.pause().unwrap();
    new.resume().unwrap();
    new.replace_programs();
    std::mem::replace(&mut node.engine, new)
}

/// The drop counters that are not zero.
fn drops(engine: &UserspaceEngine) -> Vec<(&'static str, u64)> {
    engine.status().drops.into_iter().filter(|(_, count)| *count > 0).collect()
}

/// Sends requests to the echo server at `to` until `stop` is set. Returns the number of requests,
/// the number without an answer, and the longest pause between answers.
fn ask(namespace: &str, to: IpAddr, stop: &AtomicBool) -> (usize, usize, Duration) {
    let socket = spawn_in(namespace, move || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect((to, 7)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        socket
    });
    let socket = socket.join().unwrap();
    let (mut sent, mut answered, mut pause, mut last) = (0_u32, 0, Duration::ZERO, Instant::now());
    let mut end = None;
    while end.is_none_or(|end| answered < sent as usize && Instant::now() < end) {
        let needs_more = sent <= 500 && sent as usize - answered < UNANSWERED;
        if needs_more || !stop.load(Ordering::Relaxed) {
            // Limited, because packets without room in a socket's buffer would count as lost.
            if sent as usize - answered < UNANSWERED {
                socket.send(&sent.to_be_bytes()).unwrap();
                sent += 1;
            }
        } else if end.is_none() {
            end = Some(Instant::now() + PATIENCE);
        }
        if socket.recv(&mut [0; 4]).is_ok() {
            answered += 1;
            pause = pause.max(last.elapsed());
            last = Instant::now();
        }
    }
    (sent as usize, sent as usize - answered, pause)
}

/// Sets the flag also during a panic. Otherwise the other threads would not end.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends every datagram back until `stop` is set.
fn echo(socket: &UdpSocket, stop: &AtomicBool) {
    let mut room = [0; 64];
    socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    while !stop.load(Ordering::Relaxed) {
        if let Ok((length, from)) = socket.recv_from(&mut room) {
            let _ = socket.send_to(&room[..length], from);
        }
    }
}

#[test]
fn no_packet_is_lost_while_an_engine_is_replaced() {
    let net = Net::new(2);
    let [mut a, b] = pair(&net);
    eventually("all workers", || {
        transfer(&a, &b, b.overlay4(), 1 << 16);
        a.status_of(&b).workers == usize::from(WORKERS)
    });
    let (asked, served) = (AtomicBool::new(false), AtomicBool::new(false));
    let address = b.overlay4();
    let from = a.namespace.clone();
    // Opened before the first request.
    let server = spawn_in(&b.namespace, move || UdpSocket::bind((address, 7)).unwrap());
    let server = server.join().unwrap();
    let mut dropped = Vec::new();
    let results = thread::scope(|scope| {
        let _stop = [&asked, &served].map(StopOnDrop);
        scope.spawn(|| echo(&server, &served));
        // Several flows, so that several workers are used.
        let asking = [(); 4].map(|()| scope.spawn(|| ask(&from, address, &asked)));
        thread::sleep(Duration::from_millis(300));
        for _ in 0..3 {
            let old = replace(&mut a, &b);
            thread::sleep(Duration::from_millis(500));
            dropped.push(drops(&old));
            drop(old);
            thread::sleep(Duration::from_millis(200));
        }
        asked.store(true, Ordering::Relaxed);
        let results = asking.map(|asking| asking.join().unwrap());
        served.store(true, Ordering::Relaxed);
        results
    });
    dropped.extend([&a, &b].map(|node| drops(&node.engine)));
    eprintln!("asked, lost, longest pause: {results:?}; dropped by the engines: {dropped:?}");
    for (asked, lost, pause) in results {
        assert!(asked > 500 && lost == 0, "{lost} of {asked} lost");
        timing::at_most(pause, Duration::from_secs(1), "the pause between responses");
    }
    transfer(&b, &a, a.overlay6(), 8 << 20);
    assert_eq!(a.status_of(&b).workers, usize::from(WORKERS));
}

#[test]
fn an_engine_resumes_when_the_new_one_fails() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    transfer(&a, &b, b.overlay4(), 1 << 20);
    let new = successor(&a, a.engine.hand_over().unwrap());
    new.set_peers(vec![a.as_known(&b)]).unwrap();
    // The peer uses the new engine's sessions by then.
    eventually("sessions of the new engine", || new.is_ready());
    drop(new);
    a.engine.resume().unwrap();
    transfer(&a, &b, b.overlay4(), 1 << 20);
    transfer(&b, &a, a.overlay4(), 1 << 20);
}

#[test]
fn no_handshake_is_taken_for_a_replay_when_the_new_engine_fails_at_once() {
    let net = Net::new(2);
    let nodes = [0, 1].map(|number| {
        let config = EngineConfig { workers: Some(1), ..config(&PrivateKey::generate()) };
        Node::start_as(&net, number, config)
    });
    Node::connect_all(&nodes);
    let [a, b] = nodes;
    transfer(&a, &b, b.overlay4(), 1 << 10);
    for _ in 0..20 {
        // Without the fast path there are no programs to load, so the engine ends quickly.
        let config = EngineConfig { lane: false, ..config(&a.key) };
        let new = UserspaceEngine::take_over(config, a.engine.hand_over().unwrap()).unwrap();
        new.set_peers(vec![a.as_known(&b)]).unwrap();
        eventually("sessions of the new engine", || new.is_ready());
        drop(new);
        let handshakes = a.status_of(&b).handshakes;
        a.engine.resume().unwrap();
        eventually("a session of the old engine", || a.status_of(&b).handshakes > handshakes);
        assert_eq!(b.drops("replayed"), 0);
    }
}

#[test]
fn a_state_of_another_device_is_refused() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    let mut state = a.engine.hand_over().unwrap();
    state.descriptors.pop();
    let config = |device: &str| EngineConfig { device: device.into(), ..config(&a.key) };
    for (device, state) in [(DEVICE, state), ("other0", a.engine.hand_over().unwrap())] {
        let refused = UserspaceEngine::take_over(config(device), state).err().unwrap();
        assert!(refused.to_string().contains(device), "{refused}");
    }
    a.engine.resume().unwrap();
    transfer(&a, &b, b.overlay4(), 1 << 16);
}
