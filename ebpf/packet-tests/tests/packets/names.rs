//! The kernel answers DNS queries as the name server does, byte for byte.
//!
//! `PROPTEST_RNG_SEED` applies.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, TestRunner},
};
use shoal_dns::{
    Forwarder, NAME_SERVER, NAME_SERVER_SOCKET, NameServer, NameServerHandle, NameServerState,
    NameTable, NamedPort, ServiceNames,
};
use shoal_packet_tests::isolated;
use shoal_test_support::{PATIENCE, eventually};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
    time::Duration,
};

/// Where a name server answers without the kernel's help.
const REFERENCE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 12)), 53);
/// Id of the only network. Its name is `app`.
const NETWORK: &str = "n";
/// Id of the container, which has a link.
const CONTAINER: &str = "c";
/// Names of the cluster, and some that are not or that are too long for the kernel.
const NAMES: [&str; 20] = [
    "a.shop.test",
    "_dns.web",
    "_tcp.web",
    "sql",
    "web",
    "web.app",
    "www",
    "tasks.web",
    "tasks.web.app",
    "web.1.t1",
    "_80._tcp.web",
    "_80._tcp.tasks.web.app",
    "_81._tcp.web",
    "1.9.0.10.in-addr.arpa",
    "77.9.0.10.in-addr.arpa",
    "localhost",
    "an-unusually-long-name-of-this-host-with-just-as-many-letters.as-the-kernel.supports.localhost",
    "a-name-of-this-host-with-a-few-letters-more-than-that.because-it-has-one-more-label.here.localhost",
    "other",
    "www.example.net",
];

/// A service `web` with this number of tasks, and a link to it.
fn table(tasks: u8) -> NameTable {
    let at = |host: u8| -> Vec<IpAddr> {
        vec![[10, 0, 9, host].into(), Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host.into()).into()]
    };
    let web = ServiceNames {
        name: "web",
        aliases: &["www".into(), "*.shop.test".into()],
        vips: at(200 + tasks),
        tasks: (1..=tasks).map(|slot| (format!("web.{slot}.t{slot}"), at(slot))).collect(),
        ports: vec![NamedPort { name: "80".into(), protocol: 6, port: 80 }],
    };
    let mut names = NameTable::default();
    names.add_network(NETWORK, "app", vec!["10.0.9.0/24".parse().unwrap()], [web]);
    names.add_link(CONTAINER, NETWORK, "web", "sql");
    names
}

/// An OPT record with this size and version, and an option.
fn opt(size: u16, version: u8, dnssec: bool, option: &[u8]) -> Vec<u8> {
    let [high, low] = size.to_be_bytes();
    let flags = if dnssec { 0x80 } else { 0 };
    let mut record = vec![0, 0, 41, high, low, 0, version, flags, 0, 0, option.len() as u8];
    record.extend(option);
    record
}

/// Queries with one question, most of which the kernel can answer.
fn query() -> impl Strategy<Value = Vec<u8>> {
    let edns = prop_oneof![
        4 => Just(vec![]),
        4 => (select(vec![0, 512, 1_232, 4_096]), any::<bool>())
            .prop_map(|(size, dnssec)| opt(size, 0, dnssec, &[])),
        // A client's cookie (RFC 7873).
        1 => Just(opt(1_232, 0, false, &[0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8])),
        1 => Just(opt(1_232, 1, false, &[])),
    ];
    let kind = select(vec![1_u16, 1, 1, 28, 33, 12, 16, 65, 97, 255]);
    let class = prop_oneof![20 => Just(1_u16), 1 => Just(255), 1 => Just(3)];
    let rest = prop_oneof![20 => Just(vec![]), 1 => Just(vec![0]), 1 => Just(vec![0; 20])];
    let start = (any::<[u8; 4]>(), select(NAMES.to_vec()), any::<u64>());
    (start, kind, class, edns, rest).prop_map(
        |((start, name, capitals), kind, class, edns, rest)| {
            let [id, more_id, flags, more_flags] = start;
            // Neither a response nor another operation.
            let mut query = vec![id, more_id, flags & 0x07, more_flags, 0, 1, 0, 0, 0, 0, 0, 0];
            query[11] = u8::from(!edns.is_empty());
            for label in name.split('.') {
                query.push(label.len() as u8);
                let letters = label.bytes().enumerate().map(|(at, letter)| {
                    if capitals >> (at % 64) & 1 == 1 {
                        letter.to_ascii_uppercase()
                    } else {
                        letter
                    }
                });
                query.extend(letters);
            }
            query.push(0);
            query.extend([kind, class].into_iter().flat_map(u16::to_be_bytes));
            [query, edns, rest].concat()
        },
    )
}

fn serve(state: &Arc<NameServerState>, address: SocketAddr) -> NameServerHandle {
    let (udp, tcp) = (UdpSocket::bind(address).unwrap(), TcpListener::bind(address).unwrap());
    let networks = vec![CONTAINER.into(), NETWORK.into()];
    let mut server = NameServer::new(Arc::clone(state), networks);
    server.answer_in_kernel(&udp, None);
    server.serve(udp, tcp).unwrap()
}

fn client(server: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    socket.connect(server).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

fn ask(client: &UdpSocket, query: &[u8]) -> io::Result<Vec<u8>> {
    client.send(query)?;
    let mut response = vec![0; 65_535];
    let length = client.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

#[test]
fn the_kernel_answers_as_the_name_server_does_and_only_while_there_is_one() {
    isolated(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let state = || NameServerState::new(Forwarder::new(&[]));
        let (reference, helped) = (Arc::new(state()), Arc::new(state().answering_in_kernel()));
        let _reference = serve(&reference, REFERENCE);
        let server = serve(&helped, NAME_SERVER_SOCKET);
        let (expecting, asking) = (client(REFERENCE), client(NAME_SERVER));
        // Each table has other addresses, and the second one has answers that are too long.
        for tasks in [3, 40, 2] {
            reference.set(table(tasks));
            helped.set(table(tasks));
            let config = Config { failure_persistence: None, ..Config::with_cases(1_000) };
            let compared = TestRunner::new(config).run(&query(), |query| {
                let expected = ask(&expecting, &query).unwrap();
                for time in ["first", "second"] {
                    let response = ask(&asking, &query).unwrap();
                    prop_assert_eq!(&response, &expected, "the {} time", time);
                }
                Ok(())
            });
            compared.unwrap();
        }
        let counts = helped.counts();
        assert_eq!(counts.all, 2 * reference.counts().all);
        assert!(counts.in_kernel > counts.all / 4, "too few to compare: {counts:?}");

        let by_wildcard = b"\0\0\x01\0\0\x01\0\0\0\0\0\0\x01a\x04shop\x04test\0\0\x01\0\x01";
        (0..2).for_each(|_| _ = ask(&asking, by_wildcard).unwrap());
        assert_eq!(helped.counts().in_kernel, counts.in_kernel, "wildcards take no room there");

        let known = b"\0\0\x01\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01";
        ask(&asking, known).unwrap();
        drop(server);
        let is_refused = || {
            let refused = ask(&asking, known).map_err(|error| error.kind());
            refused == Err(io::ErrorKind::ConnectionRefused)
        };
        // A query that arrives while the server closes its socket gets no response at all.
        asking.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        eventually("queries are refused without a name server", is_refused);
    });
}
