use super::*;
use crate::address::OuterHeader;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_test_support::timing;
use std::{collections::BTreeMap, fs::File, process::Command, thread, time::Duration};

fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {output:?}");
}

/// A network namespace. It is removed when this is dropped.
struct Namespace(String);

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "delete", &self.0]).output();
    }
}

#[test]
fn a_full_buffer_delays_a_batch_only_once() {
    let namespace = Namespace(format!("shoal-udp-{}", std::process::id()));
    let name = namespace.0.clone();
    ip(&format!("netns add {name}"));
    ip(&format!("-n {name} link add name a type veth peer name b"));
    ip(&format!("-n {name} addr add 192.0.2.1/24 dev a"));
    ip(&format!("-n {name} link set dev a up"));
    ip(&format!("-n {name} link set dev b up"));
    ip(&format!("-n {name} neigh add 192.0.2.2 lladdr 02:00:00:00:00:02 dev a"));
    // Keeps almost all datagrams, and so the socket's memory.
    let keep = "tc qdisc add dev a root tbf rate 8kbit burst 2000 limit 100000000";
    ip(&format!("netns exec {name} {keep}"));
    let file = File::open(format!("/var/run/netns/{name}")).unwrap();
    let sender = thread::spawn(move || {
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let (socket, mut batch, drops) = (Socket::bind(0).unwrap(), Batch::new(), Drops::default());
        let dropped = || {
            let mut all = BTreeMap::new();
            drops.add_to(&mut all);
            all[DropReason::SendFailed.name()]
        };
        let to = |port| SocketAddr::from(([192, 0, 2, 2], port));
        while dropped() == 0 {
            for _ in 0..40 {
                batch.room(1_400)[..1_400].fill(1);
                batch.commit(1_400, to(1));
            }
            socket.send(&mut batch, &drops);
        }
        for port in 1..=8 {
            batch.room(1_400)[..1_400].fill(1);
            batch.commit(1_400, to(port));
        }
        let before = dropped();
        let start = Instant::now();
        socket.send(&mut batch, &drops);
        assert!(dropped() > before, "the buffer was not full");
        start.elapsed()
    });
    let taken = sender.join().unwrap();
    // Each wait takes 100 ms. Eight would take 800.
    timing::at_most(taken, Duration::from_millis(700), "a batch for a full buffer");
}

#[test]
fn outer_headers_are_set_and_reported_over_both_families() {
    // Two datagrams, which the kernel segments, or which are sent one by one.
    for without in [&[][..], &[Offload::UdpGso]] {
        let (a, b) = (Socket::bind(0).unwrap().without(without), Socket::bind(0).unwrap());
        let (mut batch, mut received) = (Batch::new(), ReceiveBuffer::new());
        b.report_headers();
        for (own, other) in [("127.0.0.9", "127.0.0.1"), ("::1", "::1")] {
            let [own, other] = [own, other].map(|ip| ip.parse().unwrap());
            let peer = SocketAddr::new(other, b.port().unwrap());
            for ecn in 0..=3 {
                for _ in 0..2 {
                    batch.room(100)[..100].fill(7);
                    batch.commit(
                        100,
                        OuterHeader { peer, own: Some(own), ecn, needs_common_port: false },
                    );
                }
                a.send(&mut batch, &Drops::default());
                let (peer, mut count) = (SocketAddr::new(own, a.port().unwrap()), 0);
                while b.receive(&mut received, 1) {
                    for (from, _) in received.datagrams() {
                        assert_eq!(
                            from,
                            OuterHeader { peer, own: Some(other), ecn, needs_common_port: false }
                        );
                        count += 1;
                    }
                }
                assert_eq!(count, 2);
            }
        }
    }
}

#[test]
fn datagrams_leave_from_another_address_when_theirs_is_gone() {
    let (a, b) = (Socket::bind(0).unwrap(), Socket::bind(0).unwrap());
    let (mut batch, mut received, drops) = (Batch::new(), ReceiveBuffer::new(), Drops::default());
    let peer = SocketAddr::from(([127, 0, 0, 1], b.port().unwrap()));
    // An address for documentation, which no host has.
    let own = Some([192, 0, 2, 77].into());
    for count in [1, 2] {
        for _ in 0..count {
            batch.room(100)[..100].fill(7);
            batch.commit(100, OuterHeader { peer, own, ecn: 0, needs_common_port: false });
        }
        a.send(&mut batch, &drops);
        let mut arrived = 0;
        while b.receive(&mut received, 1) {
            arrived += received.datagrams().count();
        }
        assert_eq!(arrived, count);
    }
}

#[test]
fn the_longer_the_messages_the_fewer_are_received_at_once() {
    let (mut received, from) = (ReceiveBuffer::new(), SocketAddr::from(([192, 0, 2, 1], 1)));
    assert_eq!(received.next_count(), 8);
    for (length, expected) in [(1_452, 8), (30_000, 4), (65_340, 2)] {
        let message = GroMessage { from: from.into(), at: 0..length, size: 1_452 };
        received.messages = vec![message; 3];
        assert_eq!(received.next_count(), expected);
    }
}

#[test]
fn datagrams_pass_whole_and_in_order_over_both_families() {
    let (a, b, drops) = (Socket::bind(0).unwrap(), Socket::bind(0).unwrap(), Drops::default());
    for ip in ["127.0.0.1", "::1"] {
        let to = SocketAddr::new(ip.parse().unwrap(), b.port().unwrap());
        let mut batch = Batch::new();
        let sizes: Vec<usize> = [1452; 50].into_iter().chain([700, 20, 1452]).collect();
        for (i, &size) in sizes.iter().enumerate() {
            batch.room(size)[..size].fill(i as u8);
            batch.commit(size, to);
        }
        a.send(&mut batch, &drops);
        let (mut received, mut got) = (ReceiveBuffer::new(), vec![]);
        while b.receive(&mut received, MAX_MESSAGES) {
            for (from, datagram) in received.datagrams() {
                assert_eq!(from.peer, SocketAddr::new(to.ip(), a.port().unwrap()));
                assert!(datagram.iter().all(|&byte| byte == got.len() as u8));
                got.push(datagram.len());
            }
        }
        assert_eq!(got, sizes, "over {ip}");
    }
}
