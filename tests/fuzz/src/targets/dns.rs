//! Resolvers' responses against hickory's reader, and the kernel's answers against the name server's.

use super::{Check, Part};
use crate::{included::dns::relayed, isolation::deliver, query::Query, response::Response};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};
use hickory_server::{net::xfer::Protocol, server::Request};
use shoal_dns::{
    Forwarder, NAME_SERVER, NAME_SERVER_SOCKET, NameServer, NameServerState, NameTable, NamedPort,
    ServiceNames,
};
use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
    time::Duration,
};

pub(super) const RELAYED: Part = Part { seeds: responses, start: relay };
pub(super) const IN_KERNEL: Part = Part { seeds: queries, start: in_kernel };

/// Where a name server answers without the kernel's help.
const REFERENCE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 12)), 53);
const PATIENCE: Duration = Duration::from_secs(60);
const ANY: u8 = 255;
const ID: u16 = 7;

fn message(name: &str, kind: u8, has_edns: bool) -> Vec<u8> {
    let mut bytes = vec![0, ID as u8, 1, 0, 0, 1, 0, 0, 0, 0, 0, has_edns.into()];
    for label in name.split('.') {
        bytes.push(label.len() as u8);
        bytes.extend(label.bytes());
    }
    bytes.extend([0, 0, kind, 0, 1]);
    bytes.extend([0, 0, 41, 4, 0, 0, 0, 0, 0, 0, 0].iter().filter(|_| has_edns));
    bytes
}

fn query(has_edns: bool) -> Query {
    let request = Request::from_bytes(message("Web", 1, has_edns), REFERENCE, Protocol::Udp);
    Query::new(&request.unwrap()).unwrap()
}

fn responses() -> Vec<Vec<u8>> {
    let query = query(true);
    let with_addresses = |count: u8| {
        let mut response = Response::new(&query);
        (0..count).for_each(|host| response.answer(60, Ipv4Addr::new(192, 0, 2, host).into()));
        response.no_data(30);
        response.finish(ResponseCode::NoError)
    };
    [0, 2, 31].map(with_addresses).into()
}

fn queries() -> Vec<Vec<u8>> {
    let all = [
        ("Web", 1),
        ("tasks.web.app", 1),
        ("web", 28),
        ("_80._tcp.web", 33),
        ("1.9.0.10.in-addr.arpa", 12),
    ];
    all.map(|(name, kind)| [false, true].map(|has_edns| message(name, kind, has_edns))).concat()
}

fn relay() -> Check {
    let query = query(false);
    Box::new(move |input| {
        if !relayed::answers(input, &query, ID) {
            return false;
        }
        let mut adopted = input.to_vec();
        relayed::adopt(&mut adopted, &query);
        assert!(adopted.eq_ignore_ascii_case(input));
        let short = relayed::shorten(adopted, &query);
        assert!(short.len() <= query.limit() && relayed::answers(&short, &query, ID));

        let (mut changed, ttls) = (input.to_vec(), std::cell::RefCell::new(Vec::new()));
        relayed::map_ttls(&mut changed, |ttl| !*ttls.borrow_mut().push_mut(ttl));
        relayed::map_ttls(&mut changed, |ttl| !ttl);
        assert_eq!(changed, input, "more than the times to live has changed");
        let lifetime = relayed::lifetime(input);

        // hickory keeps a signature apart from the records.
        let Some(read) = Message::from_vec(input).ok().filter(|read| read.signature.is_none())
        else {
            return false;
        };
        assert!(read.queries.first().is_none_or(|first| first.name == *query.name()));
        let records = read.answers.iter().chain(&read.authorities).chain(&read.additionals);
        let records = records.filter(|record| record.record_type() != RecordType::OPT);
        let expected = Vec::from_iter(records.map(|record| record.ttl));
        assert_eq!(ttls.take(), expected);
        assert!(lifetime <= expected.into_iter().min(), "it is cached for {lifetime:?} s");
        true
    })
}

fn table() -> NameTable {
    let at = |host: u8| vec![IpAddr::from([10, 0, 9, host])];
    let web = ServiceNames {
        name: "web",
        aliases: &[],
        vips: at(200),
        tasks: (1..=3).map(|slot| (format!("web.{slot}.t{slot}"), at(slot))).collect(),
        ports: vec![NamedPort { name: "80".into(), protocol: 6, port: 80 }],
    };
    let mut names = NameTable::default();
    names.add_network("n", "app", vec!["10.0.9.0/24".parse().unwrap()], [web]);
    names
}

/// A name server without resolvers.
fn serve(state: NameServerState, address: SocketAddr) -> Arc<NameServerState> {
    let state = Arc::new(state);
    state.set(table());
    let (udp, tcp) = (UdpSocket::bind(address).unwrap(), TcpListener::bind(address).unwrap());
    let mut server = NameServer::new(state.clone(), vec!["n".into()]);
    server.answer_in_kernel(&udp, None);
    std::mem::forget(server.serve(udp, tcp).unwrap());
    state
}

/// Sends a query. The result waits for the answer.
fn ask(server: SocketAddr, query: &[u8]) -> impl FnOnce() -> Vec<u8> + use<> {
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    client.set_read_timeout(Some(PATIENCE)).and_then(|()| client.send_to(query, server)).unwrap();
    move || {
        let mut room = [0; 4_096];
        // libFuzzer's timer is a signal.
        let mut tries = std::iter::repeat_with(|| client.recv(&mut room).map_err(|e| e.kind()));
        let length =
            tries.find(|end| *end != Err(ErrorKind::Interrupted)).unwrap().expect("it is answered");
        room[..length].to_vec()
    }
}

fn in_kernel() -> Check {
    let state = || NameServerState::new(Forwarder::new(&[]));
    serve(state(), REFERENCE);
    let helped = serve(state().answering_in_kernel(), NAME_SERVER_SOCKET);
    Box::new(move |query| {
        // The first time the server may teach the kernel. It takes queries in their order, and alone
        // answers those of the type ANY.
        let _first = ask(NAME_SERVER, query);
        deliver();
        ask(NAME_SERVER, &message("web", ANY, false))();
        let (before, answer) = (helped.counts().in_kernel, ask(NAME_SERVER, query));
        deliver();
        let is_of_kernel = helped.counts().in_kernel > before;
        if is_of_kernel {
            assert_eq!(answer(), ask(REFERENCE, query)());
        } else {
            ask(NAME_SERVER, &message("web", ANY, false))();
        }
        is_of_kernel
    })
}
