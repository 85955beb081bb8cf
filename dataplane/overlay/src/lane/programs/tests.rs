//! The loaded programs between two TUN devices, with ring as the peer.
#![expect(unsafe_code, reason = "the tests need network namespaces of their own")]

mod geneve;

use super::*;
use crate::{
    packet::{
        ecn,
        samples::{fix, is_right, packet, transport},
        vnet::Kind,
    },
    worker::tun::TunQueue,
};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    rand::{SystemRandom, generate},
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_maps::{
    TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN,
    lane::{INDEX_BIT, MAX_PACKET, REJECT_AFTER_MESSAGES, REJECT_AFTER_NANOS},
};
use shoal_test_support::{PATIENCE, eventually};
use std::{
    collections::BTreeSet,
    io::{IoSlice, Read as _, Write as _},
    net::TcpStream,
    process::Command,
    thread,
};

const PEER: u32 = 5;
const INDEX: u32 = INDEX_BIT | 77;
const LONG: Duration = Duration::from_secs(100);

struct Node {
    programs: Programs,
    routes: LaneRoutes,
    device: TunQueue,
    uplink: TunQueue,
    path: Path,
    /// Sees the packets on the overlay device.
    tap: Socket,
    key: [u8; 32],
}

/// How a packet has left.
#[derive(Debug, PartialEq)]
enum Way {
    /// With this counter and padded content.
    Lane(u64, Vec<u8>),
    Engine,
}

/// Runs a test with an uplink of each IP version.
fn on_both_uplinks(test: fn(&mut Node)) {
    for (own, peer) in [("192.0.2.1", "192.0.2.2"), ("2001:db8::1", "2001:db8::2")] {
        thread::spawn(move || test(&mut Node::new(own, peer))).join().unwrap();
    }
}

fn is_protocol(packet: &[u8], protocol: i32) -> bool {
    i32::from(packet[if packet[0] >> 4 == 4 { 9 } else { 6 }]) == protocol
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

fn padded(packet: &[u8]) -> Vec<u8> {
    [packet, &[0; 15][..packet.len().wrapping_neg() % 16]].concat()
}

fn nonce(counter: u64) -> Nonce {
    Nonce::try_assume_unique_for_key(&[&[0; 4][..], &counter.to_le_bytes()].concat()).unwrap()
}

fn segment(v4: bool, data: usize, flags: u8) -> Vec<u8> {
    packet(v4, Kind::Tcp, &Vec::from_iter((0..data).map(|n| (n * 7 + data) as u8)), flags, 0)
}

fn send(packet: &[u8]) {
    let to = SocketAddr::new(crate::peers::routes::destination(packet).unwrap(), 0);
    let raw = Socket::new(Domain::for_address(to), Type::RAW, Some(libc::IPPROTO_RAW.into()));
    raw.unwrap().send_to(packet, &to.into()).unwrap();
}

fn write(device: &TunQueue, packet: &[u8]) {
    device.write(&[IoSlice::new(&vec![0; device.vnet_len()]), IoSlice::new(packet)]).unwrap();
}

impl Node {
    fn new(own: &str, peer: &str) -> Node {
        // SAFETY: it moves only this thread, and touches no memory.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
        let [device, uplink] =
            ["shoal0", "up0"].map(|name| TunQueue::create(name, 1, true).unwrap().remove(0));
        let script = format!(
            "ip link set shoal0 up; ip link set up0 txqueuelen 9000 up; ip address add {own}/24 dev up0
             ip address add 10.0.0.9/24 dev shoal0; ip address add fd00::9/64 dev shoal0 nodad"
        );
        assert!(Command::new("sh").args(["-ec", &script]).status().unwrap().success());
        let (programs, mut routes) = Programs::load("shoal0").unwrap_or_else(|e| panic!("{e}"));
        routes.set(&["10.0.0.0/30", "fd00::/126"].map(|net| (net.parse().unwrap(), PEER)).into());
        let all = i32::from((libc::ETH_P_ALL as u16).to_be());
        let tap = Socket::new(Domain::PACKET, Type::DGRAM, Some(all.into())).unwrap();
        tap.set_read_timeout(Some(PATIENCE)).unwrap();
        // Only packets on the overlay device pass: `SKF_AD_IFINDEX` is compared with its index.
        let device_index = name_to_index(&tap, "shoal0").unwrap();
        let filter = [(0x20, 0, 0xffff_f008), (0x15, 1, device_index), (6, 0, u32::MAX), (6, 0, 0)];
        let filter = filter.map(|(code, skip, k)| socket2::SockFilter::new(code, 0, skip, k));
        tap.attach_filter(&filter).unwrap();
        let path = Path {
            own: SocketAddr::new(own.parse().unwrap(), 51_820),
            peer: SocketAddr::new(peer.parse().unwrap(), 4_500),
            ifindex: name_to_index(&tap, "up0").unwrap(),
            next_hop: peer.parse().unwrap(),
        };
        Node { programs, routes, device, uplink, path, tap, key: [0; 32] }
    }

    /// A leased session with a new key.
    fn session(&mut self, direction: Direction) -> Session {
        self.key = generate(&SystemRandom::new()).unwrap().expose();
        let session = self.programs.add(direction, (PEER, INDEX), &self.key, self.path).unwrap();
        session.allow(usize::MAX, true);
        session.lease(LONG);
        session
    }

    fn ring(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.key).unwrap())
    }

    /// The way of the next TCP segment or probe. A datagram has to be right in every field.
    fn way(&self) -> Way {
        let mut buf = vec![0; 70_000];
        loop {
            let mut both = [&self.uplink, &self.device].map(|fd| PollFd::new(fd, PollFlags::IN));
            assert_ne!(poll(&mut both, Some(&Timespec { tv_sec: 10, tv_nsec: 0 })), Ok(0));
            let start = self.uplink.vnet_len();
            if let Some(end) = self.uplink.read(&mut buf) {
                if is_protocol(&buf[start..], libc::IPPROTO_UDP) {
                    assert_eq!(buf[0] & 1, 0, "the network card is asked for a checksum");
                    return self.unseal(&buf[start..end]);
                }
            } else if self.device.read(&mut buf).is_some()
                && (is_protocol(&buf[start..], libc::IPPROTO_TCP) || geneve::is_one(&buf[start..]))
            {
                return Way::Engine;
            }
        }
    }

    fn unseal(&self, datagram: &[u8]) -> Way {
        let (udp, mut fixed) = (transport(datagram), datagram.to_vec());
        fix(&mut fixed);
        assert_eq!(datagram[..udp + 8], [&fixed[..udp + 6], &[0, 0]].concat());
        assert!(datagram[..udp + 4].ends_with(&tuple(self.path.own, self.path.peer)));
        let (header, text) = datagram[udp + 8..].split_at(16);
        assert_eq!(header[..8], [[4, 0, 0, 0], INDEX.to_le_bytes()].concat());
        let (counter, mut text) =
            (u64::from_le_bytes(*header.last_chunk().unwrap()), text.to_vec());
        let opened = self.ring().open_in_place(nonce(counter), Aad::empty(), &mut text).unwrap();
        assert_eq!(ecn::bits(datagram), ecn::bits(opened));
        Way::Lane(counter, opened.to_vec())
    }

    fn takes_lane(&self, packet: &[u8]) -> bool {
        send(packet);
        self.way() != Way::Engine
    }

    fn message(&self, counter: u64, packet: &[u8]) -> Vec<u8> {
        let mut text = padded(packet);
        self.ring().seal_in_place_append_tag(nonce(counter), Aad::empty(), &mut text).unwrap();
        [&[4, 0, 0, 0][..], &INDEX.to_le_bytes(), &counter.to_le_bytes(), &text].concat()
    }

    fn datagram(&self, message: &[u8]) -> Vec<u8> {
        let mut datagram = packet(self.path.own.is_ipv4(), Kind::Udp, message, 0, 0);
        let (end, tuple) = (transport(&datagram) + 4, tuple(self.path.peer, self.path.own));
        datagram[end - tuple.len()..end].copy_from_slice(&tuple);
        fix(&mut datagram);
        datagram
    }

    /// The program has run when this returns.
    fn arrive(&self, message: &[u8]) {
        write(&self.uplink, &self.datagram(message));
    }

    /// The next TCP segment on the overlay device.
    fn opened(&self) -> Vec<u8> {
        let mut buf = [0; 2_000];
        loop {
            let length = (&self.tap).read(&mut buf).unwrap();
            if is_protocol(&buf, libc::IPPROTO_TCP) {
                return buf[..length].to_vec();
            }
        }
    }
}

/// The end of an IP header and the start of a UDP header.
fn tuple(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let ports = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    [octets(from.ip()), octets(to.ip()), ports].concat()
}

fn with_ecn(mut packet: Vec<u8>, bits: u8) -> Vec<u8> {
    packet[1] = if packet[0] >> 4 == 4 { bits } else { bits << 4 };
    fix(&mut packet);
    packet
}

/// SYNs of every length that the lane takes. They may have data without a socket.
fn every_length() -> impl Iterator<Item = Vec<u8>> {
    [true, false].into_iter().flat_map(|v4| {
        let all = (0..).map(move |data| with_ecn(segment(v4, data, TCP_SYN), data as u8 % 3));
        all.take_while(|packet| packet.len() <= MAX_PACKET as usize)
    })
}

fn expire(session: &Session) {
    session.word(offset_of!(Layout, fixed.since)).fetch_sub(REJECT_AFTER_NANOS, SeqCst);
}

#[test]
fn ring_opens_packets_of_every_length_and_they_open_when_ring_has_sealed_them() {
    on_both_uplinks(|node| {
        // It keeps the program on the uplink, whose removal takes long.
        let _link = node.programs.link(node.path.ifindex).unwrap();
        for (counter, packet) in (0..).step_by(1_000_003).zip(every_length()) {
            let session = node.session(Direction::Sending);
            session.word(offset_of!(Layout, counter)).store(counter, SeqCst);
            send(&packet);
            assert_eq!(node.way(), Way::Lane(counter, padded(&packet)), "{:?}", node.key);
            assert_eq!(session.take(Count::Bytes), padded(&packet).len() as u64 + 32);
            let _session = node.session(Direction::Receiving);
            node.arrive(&node.message(counter, &packet));
            assert_eq!(node.opened(), packet, "{:?}", node.key);
        }
    });
}

#[test]
fn a_segment_takes_the_lane_only_when_all_before_it_is_acknowledged() {
    on_both_uplinks(|node| {
        let _session = node.session(Direction::Sending);
        for to in ["10.0.0.2:80", "[fd00::2]:80"] {
            let in_lane = || {
                let Way::Lane(_, mut packet) = node.way() else { panic!("the engine got it") };
                packet.truncate(crate::peers::routes::source(&packet).unwrap().0);
                assert!(is_right(&packet), "the program finishes the checksum");
                packet
            };
            let connecting = thread::spawn(move || TcpStream::connect(to).unwrap());
            let syn = in_lane();
            let (tcp, v4) = (transport(&syn), syn[0] >> 4 == 4);
            let answer = |flags: u8, sequence: u32, acknowledged: u32| {
                let mut answer = syn[..tcp + 20].to_vec();
                let address = if v4 { 4 } else { 16 };
                answer[tcp - 2 * address..tcp].rotate_left(address);
                answer[tcp..tcp + 4].rotate_left(2);
                let first = u32::from_be_bytes(*syn[tcp + 4..].first_chunk().unwrap());
                let numbers = [sequence, first.wrapping_add(acknowledged)].map(u32::to_be_bytes);
                answer[tcp + 4..tcp + 12].copy_from_slice(numbers.as_flattened());
                answer[tcp + 12..tcp + 14].copy_from_slice(&[0x50, flags]);
                fix(&mut answer);
                write(&node.device, &answer);
            };
            // The round trip sets the timeouts. So a busy machine causes no retransmission below.
            thread::sleep(Duration::from_millis(400));
            answer(TCP_SYN | TCP_ACK, 0, 1);
            while in_lane()[tcp + 13] != TCP_ACK {}
            let mut stream = connecting.join().unwrap();
            stream.set_nodelay(true).unwrap();
            stream.write_all(b"one").unwrap();
            assert!(in_lane().ends_with(b"one"));
            stream.write_all(b"two").unwrap();
            assert_eq!(node.way(), Way::Engine);
            answer(TCP_ACK, 1, 4);
            stream.write_all(b"six").unwrap();
            assert_eq!(node.way(), Way::Engine);
            answer(TCP_ACK, 1, 10);
            stream.write_all(b"ten").unwrap();
            assert!(in_lane().ends_with(b"ten"));
            answer(TCP_RST, 1, 0);
        }
        // Without a socket nothing is known of earlier data.
        assert!(node.takes_lane(&segment(true, 0, TCP_ACK)));
        for (data, flags) in [(1, TCP_ACK), (0, TCP_FIN), (0, TCP_RST)] {
            assert!(!node.takes_lane(&segment(true, data, flags)));
        }
    });
}

#[test]
fn the_engine_gets_the_packets_past_any_limit_of_a_session_and_its_key_is_overwritten() {
    on_both_uplinks(|node| {
        let syn = segment(true, 100, TCP_SYN);
        let limits: [fn(&Session); 5] = [
            expire,
            |session| {
                session.word(offset_of!(Layout, counter)).store(REJECT_AFTER_MESSAGES, SeqCst)
            },
            |session| session.lease(Duration::ZERO),
            |session| session.allow(159, true),
            |session| session.allow(160, false),
        ];
        for limit in limits {
            let session = node.session(Direction::Sending);
            assert!(node.takes_lane(&syn));
            limit(&session);
            assert!(!node.takes_lane(&syn));
        }
        let session = node.session(Direction::Sending);
        let mut damaged = syn.clone();
        damaged[99] ^= 1;
        send(&damaged);
        assert_eq!(node.way(), Way::Lane(0, padded(&damaged)), "a wrong checksum stays wrong");
        assert!(!node.takes_lane(&segment(true, MAX_PACKET as usize - 51, TCP_SYN)));
        session.lease(Duration::ZERO);
        node.programs.probe(Ipv4Addr::new(10, 0, 0, 2));
        assert_eq!(node.way(), Way::Lane(1, Vec::new()));
        drop(session);
        assert!(!node.takes_lane(&syn));
        let memory = node.programs.memory.sessions().as_flattened();
        assert!(memory.iter().all(|word| word.load(SeqCst) == 0));
    });
}

#[test]
fn replayed_cut_changed_and_foreign_messages_are_dropped_and_counted() {
    on_both_uplinks(|node| {
        let (session, bad) = (node.session(Direction::Receiving), segment(true, 9, TCP_ACK));
        let message = node.message(5_000, &bad);
        for bit in 64..8 * message.len() {
            let mut changed = message.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            node.arrive(&changed);
            assert_eq!(session.take(Count::NotAuthentic), 1, "{bit}");
        }
        for end in 16..message.len() {
            node.arrive(&message[..end]);
            assert_eq!(session.take(Count::NotAuthentic) + session.take(Count::Malformed), 1);
        }
        let counts = |node: &Node, counter: u64, packet: &[u8], count: Count| {
            node.arrive(&node.message(counter, packet));
            assert_eq!(session.take(count), 1, "{counter}, {count:?}");
        };
        counts(node, 5_000, &[], Count::Probes);
        counts(node, 5_000, &bad, Count::Replayed);
        counts(node, 5_000 - 4_096, &bad, Count::Replayed);
        counts(node, REJECT_AFTER_MESSAGES, &bad, Count::Replayed);
        counts(node, 1_000, &bad[..48], Count::Malformed);
        counts(node, 1_001, &[0x50; 64], Count::Malformed);
        for (counter, owner) in [(1_002, Some(PEER + 1)), (1_003, None)] {
            node.routes.put("10.0.0.1".parse().unwrap(), owner);
            counts(node, counter, &bad, Count::SourceNotAllowed);
        }

        // These are left to the host, whose firewall and engine drop them.
        let good = node.message(1_004, &segment(false, 9, TCP_ACK));
        session.take(Count::Packets);
        let length = tuple(node.path.own, node.path.peer).len();
        for back in 1..=length {
            let mut datagram = node.datagram(&good);
            let at = transport(&datagram) + 4 - back;
            datagram[at] ^= 1;
            write(&node.uplink, &datagram);
        }
        session.lease(Duration::ZERO);
        node.arrive(&good);
        session.lease(LONG);
        expire(&session);
        node.arrive(&good);
        assert_eq!(session.take(Count::Packets), 0);

        // Nothing of all this was delivered before the next good packet.
        let (_session, packet) = (node.session(Direction::Receiving), segment(false, 1, TCP_ACK));
        node.arrive(&node.message(0, &packet));
        assert_eq!(node.opened(), packet);
    });
}

#[test]
fn long_segments_of_several_flows_at_once_are_left_to_the_engines_batches() {
    on_both_uplinks(|node| {
        let _session = node.session(Direction::Sending);
        for (data, is_left) in [(500, false), (700, true)] {
            let mut packet = segment(true, data, TCP_SYN);
            for port in 0..100 {
                packet[20] = port;
                send(&packet);
            }
            assert_eq!((0..100).filter(|_| node.way() == Way::Engine).count() > 0, is_left);
        }
    });
}

#[test]
fn a_routers_mark_reaches_packets_that_use_ecn() {
    on_both_uplinks(|node| {
        let _session = node.session(Direction::Receiving);
        for counter in 0..8 {
            let mut packet = with_ecn(segment(counter < 4, 9, TCP_ACK), counter as u8 % 4);
            let datagram = node.datagram(&node.message(counter, &packet));
            write(&node.uplink, &with_ecn(datagram, ecn::MARKED));
            ecn::mark(&mut packet);
            assert_eq!(node.opened(), packet);
        }
    });
}

#[test]
fn cpus_at_the_same_time_use_no_counter_twice_and_accept_each_message_once() {
    const THREADS: u64 = 4;
    const EACH: u64 = 2_000;
    let at_once = |work: &(dyn Fn() + Sync)| {
        thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));
    };
    let test = move || {
        let mut node = Node::new("192.0.2.1", "192.0.2.2");
        let (session, packet) = (node.session(Direction::Sending), segment(true, 0, TCP_ACK));
        at_once(&|| (0..EACH).for_each(|_| send(&packet)));
        let sent = session.take(Count::Packets);
        let counters = (0..sent).map(|_| match node.way() {
            Way::Lane(counter, _) => counter,
            Way::Engine => panic!("a counted packet is missing"),
        });
        assert!(sent > EACH && BTreeSet::from_iter(counters).into_iter().eq(0..sent));

        let session = node.session(Direction::Receiving);
        let all = Vec::from_iter((0..2 * EACH).map(|n| node.datagram(&node.message(n, &[]))));
        // Consecutive turns have the same message, so that the threads stay at the same word.
        let (turn, uplink) = (AtomicU64::new(0), &node.uplink);
        at_once(&|| {
            while let Some(datagram) = all.get((turn.fetch_add(1, SeqCst) / THREADS) as usize) {
                write(uplink, datagram);
            }
        });
        let counts = [Count::Probes, Count::Replayed].map(|count| session.take(count));
        assert_eq!(counts, [2 * EACH, 2 * EACH * (THREADS - 1)]);
    };
    thread::spawn(test).join().unwrap();
}

/// Some kernels leak memory if they have to look up the next hop. Here they could not find it.
#[test]
fn datagrams_go_to_the_next_hop_of_their_session() {
    fn sh(script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
    on_both_uplinks(|node| {
        sh("ip link add up1 up type veth peer name router; ip link set router up");
        let peer = node.path.peer.ip();
        let routers = [("inet6", "fe80::7"), ("inet", "198.51.100.7")];
        for (family, router) in &routers[..if peer.is_ipv4() { 2 } else { 1 }] {
            sh(&format!("ip route add {peer} via {family} {router} dev up1 onlink"));
            let route = shoal_links::route_of_host(Some(node.path.own.ip()), peer).unwrap();
            sh(&format!("ip route del {peer}"));
            node.path = Path { ifindex: route.ifindex, next_hop: route.next_hop, ..node.path };
            let _session = node.session(Direction::Sending);
            eventually("the router's address is resolved", || {
                node.programs.probe(Ipv4Addr::new(10, 0, 0, 2));
                !sh(&format!("ip neighbour show {router} dev up1")).is_empty()
            });
        }
    });
}
