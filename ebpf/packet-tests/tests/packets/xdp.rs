//! The XDP program under `BPF_PROG_TEST_RUN`.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]
use std::net::IpAddr;

use aya::{
    maps::Array,
    programs::{TestRun, TestRunOptions, Xdp},
};
use shoal_maps::{
    Address, DropReason, Endpoint, Flow, FlowAction, FlowKey, XDP_FLOW_SETS, XdpConfig, XdpFlowSet,
    XdpTask, flow_hash, xdp_port_bit, xdp_source_bit,
};
use shoal_packet_tests::{
    Family, Frame, Kind, RST, SYN, Tables, in_both_families, isolated, load_xdp,
};

const TCP: u8 = 6;
const UDP: u8 = 17;
const WEB: u64 = 100;
/// Verdicts (`include/uapi/linux/bpf.h`).
const DROP: u32 = 1;
const PASS: u32 = 2;
const SENT: u32 = 3;
const MTU: u32 = 1_500;
/// Length of the IPv4, UDP and Geneve headers.
const OVERHEAD: usize = 36;
const HOP: [u8; 6] = [2, 0, 0, 0, 0xbb, 1];
const OWN: [u8; 6] = [2, 0, 0, 0, 0xbb, 2];

/// The node is `outside(1)`. It publishes 8080/tcp and 8053/udp directly, and 8081/tcp through the
/// tunnel. Tasks 8 and 9 are on `outside(108)` and `outside(109)`, task 7 is on this node.
struct XdpBench(Tables);

impl XdpBench {
    fn new(family: Family, tasks: &[u32]) -> XdpBench {
        let mut bench = XdpBench(Tables { object: load_xdp().into() });
        let program: &mut Xdp =
            bench.0.object.program_mut("xdp_uplink").unwrap().try_into().unwrap();
        shoal_common::without_signals(|| program.load()).unwrap_or_else(|error| panic!("{error}"));
        let [a, b, c, d] = v4(Family::V4.outside(1));
        bench.set("XDP_CONFIG", 0, XdpConfig { seed: 12_345, address: [a, b, c, d], mtu: MTU });
        for (protocol, port) in [(TCP, 8_080_u16), (UDP, 8_053)] {
            let (word, bit) = xdp_port_bit(protocol, port.to_be_bytes());
            bench.set("XDP_PORTS", word, bit);
        }
        for key in [8, 9] {
            bench.set_task_expiry(key, u64::MAX);
            bench.0.insert_stats(u64::from(key));
        }
        bench.0.node_address(family.outside(1));
        bench.serve(tasks);
        bench
    }

    fn serve(&mut self, tasks: &[u32]) {
        for (port, protocol) in [(8_080, TCP), (8_053, UDP), (8_081, TCP)] {
            self.0.port(port, protocol, 80, WEB, tasks);
        }
    }

    fn set_task_expiry(&mut self, key: u32, until: u64) {
        let node = v4(Family::V4.outside(100 + key as u8));
        self.set("XDP_TASKS", key, XdpTask { until, stats: key, pad: 0, node, to: HOP, from: OWN });
    }

    fn set<V: aya::Pod>(&mut self, map: &str, index: u32, value: V) {
        let map = self.0.object.map_mut(map).expect("a map");
        Array::try_from(map).and_then(|mut map| map.set(index, &value, 0)).expect("set");
    }

    fn run(&self, bytes: &[u8]) -> (u32, Vec<u8>) {
        let program: &Xdp = self.0.object.program("xdp_uplink").unwrap().try_into().unwrap();
        let mut out = vec![0; 4_096];
        let options = TestRunOptions {
            data_in: Some(bytes),
            data_out: Some(&mut out),
            ..TestRunOptions::default()
        };
        let result =
            program.test_run(options).unwrap_or_else(|error| panic!("test run: {error:?}"));
        out.truncate(result.data_size_out as usize);
        (result.return_value, out)
    }

    /// Returns the task that a packet is sent to, after checking all headers around the packet.
    fn sent(&self, frame: &Frame) -> u32 {
        let (action, bytes) = self.run(&frame.ethernet());
        assert_eq!(action, SENT, "not sent on: {frame:?}");
        assert_eq!((&bytes[..6], &bytes[6..12]), (&HOP[..], &OWN[..]));
        let outer = Frame::from_ethernet(&bytes);
        assert_eq!(outer.kind, Kind::UdpUnchecked);
        let (key, inner) = outer.inner();
        assert_eq!(inner.ip(), frame.ip(), "the client's packet changed");
        let node = Family::V4.outside(100 + key as u8);
        assert_eq!((outer.source.ip(), outer.destination.ip()), (Family::V4.outside(1), node));
        key
    }

    fn passes(&self, bytes: &[u8]) {
        let (action, after) = self.run(bytes);
        assert_eq!((action, &after[..]), (PASS, bytes));
    }

    fn drops(&mut self, bytes: &[u8], reason: DropReason) {
        let before = self.0.dropped(reason);
        assert_eq!(self.run(bytes).0, DROP);
        assert_eq!(self.0.dropped(reason), before + 1, "not counted as {reason:?}");
    }
}

fn v4(address: IpAddr) -> [u8; 4] {
    match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(_) => unreachable!("an IPv4 address is expected"),
    }
}

fn client(port: u16, family: Family) -> (IpAddr, u16) {
    (family.outside(9), port)
}

in_both_families! {
    fn another_nodes_task_gets_the_clients_packet_unchanged_in_geneve(f) {
        let bench = XdpBench::new(f, &[8]);
        assert_eq!(bench.sent(&Frame::syn(client(40_000, f), (f.outside(1), 8_080), 1_460)), 8);
        assert_eq!(bench.sent(&Frame::tcp(client(40_000, f), (f.outside(1), 8_080))), 8);
        assert_eq!(bench.sent(&Frame::udp(client(40_000, f), (f.outside(1), 8_053))), 8);
    }
    fn banned_and_refused_clients_are_left_to_the_other_programs(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let from = |host| Frame::tcp((f.outside(host), 40_000), (f.outside(1), 8_080));
        bench.sent(&from(9));
        crate::clients::ban(&mut bench.0, f.outside(9), 0, u64::MAX);
        crate::clients::rule(&mut bench.0, WEB, f.outside(10), 0, shoal_maps::REFUSED);
        bench.passes(&from(9).ethernet());
        bench.passes(&from(10).ethernet());
        bench.sent(&from(11));
    }
    fn of_many_tasks_each_flow_gets_the_one_that_user_space_computes(f) {
        let keys: Vec<u32> = (10..=150).collect();
        let mut bench = XdpBench::new(f, &keys);
        for &key in &keys {
            bench.set_task_expiry(key, u64::MAX);
            bench.0.insert_stats(key.into());
        }
        for port in 1..100_u16 {
            let key = bench.sent(&Frame::tcp(client(port, f), (f.outside(1), 8_080)));
            let ports = (port.to_be_bytes(), 8_080_u16.to_be_bytes());
            let hash = flow_hash(&Address::from(f.outside(9)), ports.0, ports.1, TCP);
            assert_eq!(Some(key), shoal_lb::port_task(&keys, hash), "client port {port}");
        }
    }
    fn a_connection_keeps_its_task_when_the_table_changes(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let port = (f.outside(1), 8_080);
        bench.sent(&Frame::syn(client(1, f), port, 1_460));
        bench.sent(&Frame::tcp(client(1, f), port));
        bench.serve(&[9]);
        assert_eq!(bench.sent(&Frame::tcp(client(1, f), port)), 8);
        assert_eq!(bench.sent(&Frame::tcp(client(2, f), port)), 9, "another connection");
        assert_eq!(bench.sent(&Frame::syn(client(1, f), port, 1_460)), 9, "a new one on its port");
    }
    fn a_connection_without_its_task_gets_another(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let port = (f.outside(1), 8_080);
        bench.sent(&Frame::tcp(client(1, f), port));
        bench.set("XDP_TASKS", 8, XdpTask::default());
        bench.serve(&[9]);
        assert_eq!(bench.sent(&Frame::tcp(client(1, f), port)), 9);
    }
    fn a_connection_that_began_in_the_tunnel_keeps_its_task(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let port = (f.outside(1), 8_080);
        let key = FlowKey {
            source: f.outside(9).into(),
            destination: f.outside(1).into(),
            source_port: 1_u16.to_be_bytes(),
            destination_port: 8_080_u16.to_be_bytes(),
            protocol: TCP,
            pad: [0; 3],
        };
        let flow = Flow { action: FlowAction::MeshForward as u32, ingress_task: 9, ..Flow::default() };
        bench.0.hash("FLOWS").insert(&key, &flow, 0).unwrap();
        assert_eq!(bench.sent(&Frame::tcp(client(1, f), port)), 9);
        assert_eq!(bench.sent(&Frame::tcp(client(2, f), port)), 8);
    }
    fn each_connection_is_counted_once(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let port = (f.outside(1), 8_080);
        for number in 1..=20 {
            bench.sent(&Frame::syn(client(number, f), port, 1_460));
            bench.sent(&Frame::syn(client(number, f), port, 1_460));
            bench.sent(&Frame::tcp(client(number, f), port));
            bench.sent(&Frame::tcp(client(number, f), port));
        }
        assert_eq!(bench.0.stats(8).unwrap().connections, 20);
    }
    fn a_flood_of_syns_evicts_no_established_connection(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let port = (f.outside(1), 8_080);
        for number in 1..=100 {
            bench.sent(&Frame::tcp(client(number, f), port));
            bench.sent(&Frame::tcp(client(number, f), port));
        }
        // Every set is full of other connections' half-open flows.
        let map = bench.0.object.map_mut("XDP_FLOWS").unwrap();
        let mut flows: Array<_, XdpFlowSet> = Array::try_from(map).unwrap();
        for set in 0..XDP_FLOW_SETS {
            let mut flow_set = flows.get(&set, 0).unwrap();
            for flow in flow_set.iter_mut().filter(|flow| flow.task() == 0) {
                flow.0 = 8 | 1 << 40;
            }
            flows.set(set, &flow_set, 0).unwrap();
        }
        bench.serve(&[9]);
        for number in 1_000..20_000 {
            bench.run(&Frame::syn(client(number, f), port, 1_460).ethernet());
        }
        for number in 1..=100 {
            assert_eq!(bench.sent(&Frame::tcp(client(number, f), port)), 8);
        }
    }
    fn a_local_task_is_left_to_later_programs(f) {
        XdpBench::new(f, &[7]).passes(&Frame::syn(client(1, f), (f.outside(1), 8_080), 1_460).ethernet());
    }
    fn a_service_without_this_transport_is_left_to_later_programs(f) {
        XdpBench::new(f, &[8]).passes(&Frame::syn(client(1, f), (f.outside(1), 8_081), 1_460).ethernet());
    }
    fn a_port_without_tasks_is_left_to_later_programs(f) {
        XdpBench::new(f, &[]).passes(&Frame::syn(client(1, f), (f.outside(1), 8_080), 1_460).ethernet());
    }
    fn another_hosts_address_passes(f) {
        XdpBench::new(f, &[8]).passes(&Frame::tcp(client(1, f), (f.outside(5), 8_080)).ethernet());
    }
    fn an_expired_next_hop_is_not_used(f) {
        let mut bench = XdpBench::new(f, &[8]);
        bench.set_task_expiry(8, 1);
        bench.passes(&Frame::tcp(client(1, f), (f.outside(1), 8_080)).ethernet());
    }
    fn packets_too_long_for_encapsulation_take_the_tunnel(f) {
        let bench = XdpBench::new(f, &[8]);
        let mut frame = Frame::tcp(client(1, f), (f.outside(1), 8_080));
        let headers = frame.ip().len() - frame.payload.len();
        frame.payload.resize(MTU as usize - OVERHEAD - headers, 1);
        bench.sent(&frame);
        frame.payload.push(1);
        bench.passes(&frame.ethernet());
    }
    fn the_nodes_own_address_as_source_is_spoofed(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let (word, bit) = xdp_source_bit(&f.outside(1).into());
        bench.set("XDP_SOURCES", word, bit);
        let spoofed = Frame::tcp((f.outside(1), 1), (f.outside(1), 22)).ethernet();
        bench.drops(&spoofed, DropReason::SpoofedSource);
    }
    fn an_overlay_address_as_source_is_spoofed(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let task = Endpoint { network: 1, task: 2, ..Endpoint::default() };
        bench.0.hash("ENDPOINTS").insert(&Address::from(f.app(2)), &task, 0).unwrap();
        let (word, bit) = xdp_source_bit(&f.app(2).into());
        bench.set("XDP_SOURCES", word, bit);
        let spoofed = Frame::udp((f.app(2), 1), (f.outside(1), 53)).ethernet();
        bench.drops(&spoofed, DropReason::SpoofedSource);
    }
    fn an_address_that_only_shares_a_bit_with_one_of_them_passes(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let (word, bit) = xdp_source_bit(&f.outside(9).into());
        bench.set("XDP_SOURCES", word, bit);
        bench.passes(&Frame::tcp(client(1, f), (f.outside(1), 22)).ethernet());
    }
    fn a_packet_cut_short_is_malformed(f) {
        let mut bench = XdpBench::new(f, &[8]);
        let mut frame = Frame::tcp(client(1, f), (f.outside(1), 22));
        frame.payload = vec![1; 100];
        let whole = frame.ethernet();
        bench.passes(&whole);
        bench.drops(&whole[..whole.len() - 1], DropReason::Malformed);
    }
    fn resets_and_odd_flags_follow_their_connection(f) {
        let bench = XdpBench::new(f, &[8]);
        for flags in [0, RST, SYN | RST, SYN | shoal_packet_tests::ACK, 0xff] {
            let kind = Kind::Tcp { flags, options: vec![] };
            let frame = Frame::new(client(flags.into(), f), (f.outside(1), 8_080), kind);
            assert_eq!(bench.sent(&frame), 8);
        }
    }
    fn a_tagged_frame_passes(f) {
        let mut bytes = Frame::tcp(client(1, f), (f.outside(1), 8_080)).ethernet();
        bytes.splice(12..12, [0x81, 0x00, 0x00, 0x05]);
        XdpBench::new(f, &[8]).passes(&bytes);
    }
    fn ping_passes(f) {
        XdpBench::new(f, &[8]).passes(&Frame::ping(f.outside(9), f.outside(1)).ethernet());
    }
}

#[test]
fn arp_passes() {
    isolated(|| {
        let mut bytes = vec![0; 60];
        bytes[12..14].copy_from_slice(&[0x08, 0x06]);
        XdpBench::new(Family::V4, &[8]).passes(&bytes);
    });
}

#[test]
fn fragments_and_packets_with_options_are_left_to_later_programs() {
    isolated(|| {
        let f = Family::V4;
        let bench = XdpBench::new(f, &[8]);
        let whole = Frame::udp(client(1, f), (f.outside(1), 8_053)).ethernet();
        for fragment in [0x2000_u16, 0x00b9] {
            let mut bytes = whole.clone();
            bytes[20..22].copy_from_slice(&fragment.to_be_bytes());
            bench.passes(&bytes);
        }
        let mut bytes = whole;
        bytes.splice(34..34, [1, 1, 1, 0]);
        bytes[14] = 0x46;
        let length = (bytes.len() as u16 - 14).to_be_bytes();
        bytes[16..18].copy_from_slice(&length);
        bench.passes(&bytes);
    });
}

#[test]
fn a_gso_packet_longer_than_its_length_field_allows_passes() {
    isolated(|| {
        let f = Family::V4;
        let mut bytes = Frame::tcp(client(1, f), (f.outside(1), 8_080)).ethernet();
        bytes[16..18].copy_from_slice(&[0, 0]);
        XdpBench::new(f, &[8]).passes(&bytes);
    });
}

#[test]
fn sources_that_are_no_host_addresses_are_spoofed() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = XdpBench::new(f, &[8]);
        for source in ["127.0.0.1", "224.0.0.1", "239.255.255.255", "255.255.255.255"] {
            let source: IpAddr = source.parse().unwrap();
            let bytes = Frame::udp((source, 1), (f.outside(1), 53)).ethernet();
            bench.drops(&bytes, DropReason::SpoofedSource);
        }
        for source in ["::1", "ff02::1"] {
            let source: IpAddr = source.parse().unwrap();
            let bytes = Frame::udp((source, 1), (Family::V6.outside(1), 53)).ethernet();
            bench.drops(&bytes, DropReason::SpoofedSource);
        }
        for source in ["223.255.255.255", "240.0.0.1", "255.255.255.254"] {
            let source: IpAddr = source.parse().unwrap();
            bench.passes(&Frame::udp((source, 1), (f.outside(1), 53)).ethernet());
        }
        // A host without an address uses this one to request one by DHCP.
        let none: IpAddr = "0.0.0.0".parse().unwrap();
        bench.passes(&Frame::udp((none, 68), (f.outside(1), 67)).ethernet());
    });
}

#[test]
fn ipv4_with_impossible_lengths_is_malformed() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = XdpBench::new(f, &[8]);
        let whole = Frame::udp(client(1, f), (f.outside(1), 53)).ethernet();
        for (at, value) in [(14, 0x44), (14, 0x55), (17, 19)] {
            let mut bytes = whole.clone();
            bytes[at] = value;
            bench.drops(&bytes, DropReason::Malformed);
        }
    });
}
