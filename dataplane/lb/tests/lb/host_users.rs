//! What a user of the host can send by binding a socket to a device.
use crate::bench::{Bench, bench_each, overlay, run, uplink};
use rustix::{process::Uid, thread::set_thread_uid};
use shoal_lb::{DirectTable, LbTable};
use shoal_maps::{GENEVE_PORT, LAYOUT_VERSION};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    thread,
};

const ROOT: u32 = 0;
const USER: u32 = 1_000;
const PEER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 3);
const ECHO_REQUEST: [u8; 8] = [8, 0, 0, 0, 0, 0, 0, 1];
/// Geneve headers (RFC 8926, 3.4) for an IPv4 packet and for an Ethernet frame.
const GENEVE_IP: [u8; 8] = [0, 0, 0x08, 0, 0, 0, 1, 0];
const GENEVE_ETHERNET: [u8; 8] = [0, 0, 0x65, 0x58, 0, 0, 1, 0];

/// Adds a device on which the kernel itself sends nothing.
fn add_device(name: &str) {
    fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1").unwrap();
    fs::write("/proc/sys/net/ipv4/ping_group_range", "0 65535").unwrap();
    run(&format!("ip link add name {name} arp off type veth peer name peer-{name}"));
    run(&format!("ip address add 10.0.0.2/32 dev {name}"));
    run(&format!("ip link set peer-{name} up"));
    run(&format!("ip link set {name} up"));
}

fn packets_sent(device: &str) -> u64 {
    let table = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let row = table.lines().find_map(|line| line.trim().strip_prefix(&format!("{device}:")));
    row.unwrap().split_whitespace().nth(9).unwrap().parse().unwrap()
}

/// Whether a user's packet leaves by the device.
fn leaves(user: u32, device: &str, protocol: Protocol, payload: &[u8]) -> bool {
    let before = packets_sent(device);
    thread::scope(|scope| {
        scope.spawn(|| {
            set_thread_uid(Uid::from_raw(user)).unwrap();
            let kind = if protocol == Protocol::TCP { Type::STREAM } else { Type::DGRAM };
            let socket = Socket::new(Domain::IPV4, kind.nonblocking(), Some(protocol)).unwrap();
            socket.bind_device(Some(device.as_bytes())).unwrap();
            // Nothing responds, so only the device's counter shows the result.
            let _ = socket.connect(&SocketAddr::from((PEER, GENEVE_PORT)).into());
            let _ = socket.send(payload);
        });
    });
    packets_sent(device) > before
}

/// The same for UDP, TCP and ping.
fn sends(user: u32, device: &str) -> [bool; 3] {
    [Protocol::UDP, Protocol::TCP, Protocol::ICMPV4]
        .map(|protocol| leaves(user, device, protocol, &ECHO_REQUEST))
}

#[test]
fn only_root_sends_into_the_tunnel_or_into_a_container() {
    bench_each("users", |bench| {
        let devices = ["ov0", "shv-1"];
        for device in devices {
            add_device(device);
            assert_eq!(sends(USER, device), [true; 3], "the kernel allows it");
        }
        let mut lb = bench.open();
        lb.attach_post(&overlay("ov0")).unwrap();
        lb.attach_container("shv-1").unwrap();
        drop(lb);
        for device in devices {
            assert_eq!(sends(USER, device), [false; 3], "{device}");
            assert_eq!(sends(ROOT, device), [true; 3], "{device}");
        }
        remove_guard(bench, "shv-1");
        drop(bench.open());
        assert_eq!(sends(USER, "shv-1"), [false; 3], "a container of an earlier version");
    });
}

fn remove_guard(bench: &Bench, device: &str) {
    run(&format!("tc filter delete dev {device} egress"));
    let record = format!("v{LAYOUT_VERSION}/filter-to_cluster-{device}");
    fs::remove_file(bench.config.bpf_root.join(record)).unwrap();
}

#[test]
fn no_socket_sends_packets_of_transport_direct_and_other_tunnels_still_work() {
    bench_each("forged", |bench| {
        add_device("up0");
        let mut lb = bench.open();
        lb.attach_post(&uplink("up0")).unwrap();
        let ports = vec![(shoal_lb::Protocol::Tcp, 8_080)];
        let direct = DirectTable { ports, nodes: [(PEER, PEER)].into() };
        lb.apply(&LbTable { direct, ..LbTable::default() }).unwrap();
        assert!(!leaves(USER, "up0", Protocol::UDP, &GENEVE_IP));
        assert!(leaves(USER, "up0", Protocol::UDP, &GENEVE_ETHERNET));
        lb.apply(&LbTable::default()).unwrap();
        assert!(leaves(USER, "up0", Protocol::UDP, &GENEVE_IP));
    });
}
