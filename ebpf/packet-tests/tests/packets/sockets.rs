//! The socket programs with real sockets, in a control group of their own.
use std::{
    io::{ErrorKind, Read, Write},
    net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use rustix::net::{AddressFamily, SocketType};
use shoal_maps::{BackendStats, CachedCaller, Caller, CallerKey, MAX_CACHED_SOCKETS};
use shoal_packet_tests::{Cgroup, Family};
use shoal_test_support::{PATIENCE, eventually};

const APP: u64 = 1;
const WEB: u64 = 100;
/// `include/uapi/asm-generic/errno.h`.
const EHOSTUNREACH: i32 = 113;

/// Makes each function a test for both address families, in a control group.
macro_rules! in_a_cgroup {
    ($(fn $name:ident($family:ident, $cgroup:ident) $body:block)*) => {
        mod v4 {
            use super::*;
            $(#[test] fn $name() {
                Cgroup::run(concat!("v4::", stringify!($name)), |$cgroup| {
                    let $family = Family::V4;
                    $body
                });
            })*
        }
        mod v6 {
            use super::*;
            $(#[test] fn $name() {
                Cgroup::run(concat!("v6::", stringify!($name)), |$cgroup| {
                    let $family = Family::V6;
                    $body
                });
            })*
        }
    };
}

/// A service at `app(100)` with backends `app(11)`…, tasks 11…, each of which answers with its
/// number.
fn service(cgroup: &mut Cgroup, family: Family, backends: u8, port: u16) -> SocketAddr {
    let tasks: Vec<(IpAddr, u64)> =
        (11..11 + backends).map(|host| (family.app(host), u64::from(host))).collect();
    for &(address, task) in &tasks {
        let tcp = TcpListener::bind((address, port)).expect("a listener");
        thread::spawn(move || {
            // Kept open until the client closes, so that the client's port is free at once.
            for mut stream in tcp.incoming().flatten() {
                thread::spawn(move || {
                    let _ = stream.write_all(&[task as u8]);
                    let _ = stream.read(&mut [0]);
                });
            }
        });
        let udp = UdpSocket::bind((address, port)).expect("a socket");
        thread::spawn(move || {
            let mut bytes = [0; 16];
            while let Ok((_, from)) = udp.recv_from(&mut bytes) {
                let _ = udp.send_to(&[task as u8], from);
            }
        });
        cgroup.tables.endpoint(address, APP, task, 0);
    }
    let vip = family.app(100);
    cgroup.tables.vip(vip, WEB, APP, &tasks);
    let cookie = cgroup.cookie;
    cgroup.tables.caller(cookie, APP);
    (vip, port).into()
}

fn stats(cgroup: &mut Cgroup, task: u64) -> BackendStats {
    cgroup.tables.stats(task).expect("statistics")
}

fn counters(connections: u64, active: i64) -> BackendStats {
    BackendStats { connections, active, ..BackendStats::default() }
}

fn number(stream: &mut TcpStream) -> u64 {
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut byte = [0];
    stream.read_exact(&mut byte).expect("an answer");
    byte[0].into()
}

/// The kernel reports the end of a socket to the program with a delay.
fn settles(cgroup: &mut Cgroup, task: u64, active: i64) {
    eventually(&format!("{active} active connections"), || stats(cgroup, task).active == active);
}

fn udp(family: Family) -> UdpSocket {
    let socket = UdpSocket::bind(family.any()).expect("a socket");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    socket
}

fn ask(socket: &UdpSocket, vip: SocketAddr) -> (u64, SocketAddr) {
    socket.send_to(b"?", vip).expect("sent");
    let mut byte = [0];
    let (_, from) = socket.recv_from(&mut byte).expect("an answer");
    (byte[0].into(), from)
}

fn mapped(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(v4) => (v4.to_ipv6_mapped(), address.port()).into(),
        IpAddr::V6(_) => address,
    }
}

/// A UDP socket without a port, as the C libraries create it.
fn unbound(family: Family) -> UdpSocket {
    let family = if family == Family::V4 { AddressFamily::INET } else { AddressFamily::INET6 };
    rustix::net::socket(family, SocketType::DGRAM, None).expect("a socket").into()
}

/// Disconnects and connects the socket, as glibc does, and returns its own address.
fn probe(socket: &UdpSocket, address: IpAddr, port: u16) -> IpAddr {
    rustix::net::connect_unspec(socket).expect("disconnected");
    socket.connect((address, port)).expect("connected");
    socket.local_addr().expect("an address").ip()
}

in_a_cgroup! {
    fn the_probes_of_glibc_and_musl_learn_no_address_to_sort_by(f, cgroup) {
        let vip = service(cgroup, f, 2, 80).ip();
        for port in [0, 80] {
            let glibc = unbound(f);
            assert!(!probe(&glibc, f.app(11), port).is_unspecified());
            assert!(probe(&glibc, f.app(12), port).is_unspecified());
            assert!(probe(&glibc, vip, port).is_unspecified());
        }
        let musl = unbound(f);
        assert!(probe(&musl, f.app(11), u16::MAX).is_unspecified());
        assert!(!musl.local_addr().unwrap().ip().is_unspecified(), "only once");
        if f == Family::V4 {
            let of_both = unbound(Family::V6);
            probe(&of_both, f.app(11), 0);
            assert_eq!(probe(&of_both, f.app(12), 0).to_string(), "::ffff:0.0.0.0");
        }
    }
    fn an_application_that_looks_for_its_own_address_finds_it(f, cgroup) {
        service(cgroup, f, 2, 80);
        let first = f.app(11);
        let second = f.app(12);
        let outside = f.app(13);
        let socket = unbound(f);
        // A new socket, the same task again, another port, and an address outside the cluster.
        for (address, port) in [(first, 80), (first, 80), (second, 81), (outside, 81), (first, 81)] {
            assert!(!probe(&socket, address, port).is_unspecified(), "{address} {port}");
        }
        socket.connect((second, 81)).unwrap();
        assert!(!socket.local_addr().unwrap().ip().is_unspecified(), "it has not disconnected");
        assert!(!probe(&unbound(f), outside, u16::MAX).is_unspecified());
        let bound = udp(f);
        bound.connect((first, u16::MAX)).unwrap();
        assert!(!bound.local_addr().unwrap().ip().is_unspecified());
        cgroup.tables.endpoint(outside, APP + 1, 13, 0);
        assert!(!probe(&unbound(f), outside, u16::MAX).is_unspecified(), "on another network");
    }
    fn a_socket_that_looks_like_a_probe_still_sends_and_receives(f, cgroup) {
        service(cgroup, f, 1, u16::MAX);
        let socket = unbound(f);
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        probe(&socket, f.app(11), u16::MAX);
        socket.send(b"?").unwrap();
        let mut byte = [0];
        socket.recv(&mut byte).unwrap();
        assert_eq!(byte, [11]);
    }
    fn a_cached_key_counts_only_with_its_own_caller(f, cgroup) {
        let vip = service(cgroup, f, 1, 80);
        cgroup.tables.caller(cgroup.cookie, shoal_maps::id(shoal_maps::INTERNAL));
        let key = CallerKey { netns_cookie: cgroup.cookie, network: APP };
        cgroup.tables.hash::<CallerKey, Caller>("CALLERS").remove(&key).unwrap();
        let (own, other) = (Caller { task: 1, service: 2 }, Caller { task: 1, service: 3 });
        let mut connect = |stored, caller| {
            cgroup.tables.cache_caller(&key, CachedCaller { key: stored, caller });
            TcpStream::connect(vip).map(drop).map_err(|error| error.raw_os_error())
        };
        // A CPU that reorders reads may see such mixtures, the first from an earlier version.
        assert_eq!(connect(key, other), Err(Some(EHOSTUNREACH)));
        assert_eq!(connect(key.sealed(&own), other), Err(Some(EHOSTUNREACH)));
        assert_eq!(connect(key.sealed(&own), own), Ok(()));
    }
    fn an_unconnected_udp_socket_leaves_a_task_that_has_become_silent(f, cgroup) {
        let vip = service(cgroup, f, 2, 53);
        let socket = udp(f);
        let (first, _) = ask(&socket, vip);
        cgroup.tables.verdict(first, 0, shoal_maps::symptom::SLOW);
        assert_eq!(ask(&socket, vip), (first, vip));
        cgroup.tables.verdict(first, 0, shoal_maps::symptom::SILENT);
        assert_eq!(ask(&socket, vip), (11 + 12 - first, vip));
    }
    fn a_call_to_a_vip_without_a_backend_counts_as_a_refusal(f, cgroup) {
        let vip = service(cgroup, f, 0, 80);
        assert_eq!(TcpStream::connect(vip).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(cgroup.tables.hash::<u64, u64>("REFUSALS").get(&WEB, 0).ok(), Some(1));
    }
    fn tcp_to_a_vip_reaches_a_backend_and_its_peer_is_the_vip(f, cgroup) {
        let vip = service(cgroup, f, 1, 80);
        let mut stream = TcpStream::connect(vip).expect("connected");
        assert_eq!(number(&mut stream), 11);
        assert_eq!(stream.peer_addr().unwrap(), vip);
    }
    fn a_connection_to_another_address_is_unchanged_and_not_counted(f, cgroup) {
        service(cgroup, f, 1, 80);
        let direct = SocketAddr::from((f.app(11), 80));
        let mut stream = TcpStream::connect(direct).expect("connected");
        assert_eq!(number(&mut stream), 11);
        assert_eq!(stream.peer_addr().unwrap(), direct);
        assert_eq!(stats(cgroup, 11), BackendStats::default());
    }
    fn a_call_from_an_unknown_namespace_keeps_its_address(f, cgroup) {
        service(cgroup, f, 2, 80);
        let own = SocketAddr::from((f.app(12), 80));
        cgroup.tables.vip(own.ip(), WEB, 2, &[(f.app(11), 11)]);
        assert_eq!(number(&mut TcpStream::connect(own).expect("connected")), 12);
        udp(f).send_to(b"?", own).expect("sent");
    }
    fn an_internal_caller_not_attached_to_the_network_finds_the_host_unreachable(f, cgroup) {
        cgroup.tables.caller(cgroup.cookie, shoal_maps::id(shoal_maps::INTERNAL));
        let vip = service(cgroup, f, 1, 80);
        cgroup.tables.vip(f.app(100), WEB, 2, &[(f.app(11), 11)]);
        let error = TcpStream::connect(vip).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(EHOSTUNREACH), "{error}");
        let error = udp(f).send_to(b"?", vip).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(EHOSTUNREACH), "{error}");
        let error = udp(f).connect(vip).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(EHOSTUNREACH), "{error}");
    }
    fn a_vip_without_backends_refuses_the_connection(f, cgroup) {
        let vip = service(cgroup, f, 0, 80);
        assert_eq!(TcpStream::connect(vip).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(udp(f).send_to(b"?", vip).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
    fn three_hundred_connections_one_after_another_spread_within_a_tenth_of_even(f, cgroup) {
        let vip = service(cgroup, f, 3, 80);
        let mut answered = [0_u64; 3];
        for _ in 0..300 {
            let mut stream = TcpStream::connect(vip).expect("connected");
            answered[number(&mut stream) as usize - 11] += 1;
        }
        assert!(answered.iter().all(|n| (90..=110).contains(n)), "{answered:?}");
        let counted = [11, 12, 13].map(|task| stats(cgroup, task).connections);
        assert_eq!(counted, answered);
    }
    fn new_connections_go_to_the_backend_with_fewer_open_ones(f, cgroup) {
        let vip = service(cgroup, f, 2, 80);
        let connect = || {
            let mut stream = TcpStream::connect(vip).expect("connected");
            (number(&mut stream), stream)
        };
        let mut held: Vec<_> = (0..20).map(|_| connect()).collect();
        assert_eq!([11, 12].map(|task| stats(cgroup, task).active), [10, 10]);
        held.retain(|(task, _)| *task == 11);
        settles(cgroup, 12, 0);
        for _ in 0..10 {
            held.push(connect());
            assert_eq!(held.last().map(|(task, _)| *task), Some(12));
        }
    }
    fn a_closed_socket_is_no_open_connection(f, cgroup) {
        let vip = service(cgroup, f, 1, 80);
        let streams: Vec<_> = (0..5).map(|_| TcpStream::connect(vip).unwrap()).collect();
        assert_eq!(stats(cgroup, 11), counters(5, 5));
        drop(streams);
        settles(cgroup, 11, 0);
        assert_eq!(stats(cgroup, 11).connections, 5);
    }
    fn a_socket_whose_cache_entry_is_taken_has_a_record_too(f, cgroup) {
        let vip = service(cgroup, f, 1, 80);
        cgroup.tables.fill_cached_sockets();
        let mut stream = TcpStream::connect(vip).expect("connected");
        assert_eq!((number(&mut stream), stream.peer_addr().unwrap()), (11, vip));
        let udp = udp(f);
        udp.connect(vip).expect("connected");
        assert_eq!((stats(cgroup, 11).active, udp.peer_addr().unwrap()), (2, vip));
        udp.connect((f.app(11), 80)).expect("connected");
        assert_eq!(stats(cgroup, 11).active, 1);
        udp.connect(vip).expect("connected");
        assert_eq!(stats(cgroup, 11), counters(3, 2));
        drop((stream, udp));
        settles(cgroup, 11, 0);
    }
    fn closed_sockets_free_their_cache_entries(f, cgroup) {
        let vip = service(cgroup, f, 1, 80);
        let held = udp(f);
        held.connect(vip).expect("connected");
        assert_eq!(cgroup.tables.cached_sockets(), 1);
        drop(held);
        for _ in 0..MAX_CACHED_SOCKETS + 1_000 {
            UdpSocket::bind(f.any()).and_then(|socket| socket.connect(vip)).expect("connected");
        }
        assert_eq!(cgroup.tables.cached_sockets(), 0);
        let connections = u64::from(MAX_CACHED_SOCKETS) + 1_001;
        assert_eq!(stats(cgroup, 11), counters(connections, 0));
    }
    fn a_refused_connection_is_no_open_connection(f, cgroup) {
        let vip = service(cgroup, f, 1, 80);
        let error = TcpStream::connect((vip.ip(), 81)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        settles(cgroup, 11, 0);
    }
    fn only_the_port_that_refused_is_ejected(f, cgroup) {
        let (web, other) = (service(cgroup, f, 3, 80), service(cgroup, f, 3, 81));
        cgroup.tables.eject(11, 80, u64::MAX);
        cgroup.tables.eject(12, 80, u64::MAX);
        for _ in 0..30 {
            assert_eq!(number(&mut TcpStream::connect(web).expect("connected")), 13);
        }
        let mut answered: Vec<_> =
            (0..30).map(|_| number(&mut TcpStream::connect(other).expect("connected"))).collect();
        answered.sort();
        answered.dedup();
        assert_eq!(answered, [11, 12]);
    }
    fn ejected_backends_are_chosen_if_there_are_no_others(f, cgroup) {
        let vip = service(cgroup, f, 3, 80);
        for task in 11..=13 {
            cgroup.tables.eject(task, 80, u64::MAX);
        }
        let mut answered: Vec<_> =
            (0..30).map(|_| number(&mut TcpStream::connect(vip).expect("connected"))).collect();
        answered.sort();
        answered.dedup();
        assert_eq!(answered, [11, 12, 13]);
    }
    fn an_ejection_expires(f, cgroup) {
        let vip = service(cgroup, f, 2, 80);
        // The ejection ended at boot, and is remembered for a minute.
        let uptime = Duration::from_nanos(cgroup.tables.now());
        thread::sleep(Duration::from_secs(61).saturating_sub(uptime));
        cgroup.tables.eject(11, 80, 1);
        for _ in 0..10 {
            number(&mut TcpStream::connect(vip).expect("connected"));
        }
        assert_eq!([11, 12].map(|task| stats(cgroup, task).connections), [5, 5]);
    }
    fn an_ejection_does_not_affect_udp(f, cgroup) {
        let vip = service(cgroup, f, 2, 53);
        cgroup.tables.eject(11, 53, u64::MAX);
        for _ in 0..10 {
            ask(&udp(f), vip);
            udp(f).connect(vip).expect("connected");
        }
        assert_eq!([11, 12].map(|task| stats(cgroup, task).connections), [10, 10]);
    }
    fn connected_udp_has_one_backend_and_the_vip_as_its_peer(f, cgroup) {
        let vip = service(cgroup, f, 3, 53);
        let socket = udp(f);
        socket.connect(vip).expect("connected");
        assert_eq!(socket.peer_addr().unwrap(), vip);
        let mut byte = [0];
        let mut seen = vec![];
        for _ in 0..5 {
            socket.send(b"?").expect("sent");
            let (_, from) = socket.recv_from(&mut byte).expect("an answer");
            assert_eq!(from, vip);
            seen.push(byte[0]);
        }
        assert!(seen.iter().all(|n| *n == seen[0]), "{seen:?}");
        assert_eq!(stats(cgroup, seen[0].into()), counters(1, 1));
    }
    fn a_reconnected_socket_is_one_open_connection(f, cgroup) {
        let vip = service(cgroup, f, 1, 53);
        let socket = udp(f);
        for connections in 1..=3 {
            socket.connect(vip).expect("connected");
            assert_eq!(stats(cgroup, 11), counters(connections, 1));
        }
        socket.connect((f.app(12), 53)).expect("connected");
        assert_eq!(stats(cgroup, 11).active, 0);
        assert_eq!(socket.peer_addr().unwrap(), (f.app(12), 53).into());
    }
    fn unconnected_udp_keeps_its_backend_and_the_answer_comes_from_the_vip(f, cgroup) {
        let vip = service(cgroup, f, 3, 53);
        let socket = udp(f);
        let (first, from) = ask(&socket, vip);
        assert_eq!(from, vip);
        for _ in 0..10 {
            assert_eq!(ask(&socket, vip), (first, vip));
        }
        assert_eq!(stats(cgroup, first), counters(1, 0));
    }
    fn unconnected_udp_sockets_spread_over_the_backends(f, cgroup) {
        let vip = service(cgroup, f, 3, 53);
        for _ in 0..30 {
            ask(&udp(f), vip);
        }
        let counted = [11, 12, 13].map(|task| stats(cgroup, task).connections);
        assert!(counted.iter().all(|n| (6..=14).contains(n)), "{counted:?}");
    }
    fn unconnected_udp_gets_another_backend_when_its_own_is_removed(f, cgroup) {
        let vip = service(cgroup, f, 2, 53);
        let socket = udp(f);
        let (gone, _) = ask(&socket, vip);
        let left = if gone == 11 { 12 } else { 11 };
        cgroup.tables.vip(f.app(100), WEB, APP, &[(f.app(left), left.into())]);
        cgroup.tables.remove("ENDPOINTS", f.app(gone as u8));
        assert_eq!(ask(&socket, vip), (left.into(), vip));
    }
    fn unconnected_udp_to_a_backend_itself_is_unchanged(f, cgroup) {
        service(cgroup, f, 1, 53);
        let direct = SocketAddr::from((f.app(11), 53));
        assert_eq!(ask(&udp(f), direct), (11, direct));
    }
    fn an_ipv6_socket_reaches_the_vip(f, cgroup) {
        // IPv4 by its mapped address, as dual-stack programs use it.
        let vip = mapped(service(cgroup, f, 1, 80));
        let mut stream = TcpStream::connect(vip).expect("connected");
        assert_eq!((number(&mut stream), stream.peer_addr().unwrap()), (11, vip));
        let socket = udp(Family::V6);
        assert_eq!(ask(&socket, vip), (11, vip));
        socket.connect(vip).expect("connected");
        assert_eq!(socket.peer_addr().unwrap(), vip);
        assert!(socket.local_addr().unwrap().ip() != IpAddr::V6(Ipv6Addr::UNSPECIFIED));
    }
}
