//! Names for clients outside the cluster.
use crate::fixture::{Resolver, Served, addresses, names, query, sockets, tcp_port, with_edns};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{RData, RecordType},
};
use shoal_dns::{Forwarder, NameServerHandle, NameServerState, PublicZone, serve_public};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

const NODES: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2)),
];

/// Serves a service `web` on the network `app`, with port 80 published as 8080 and named `http`.
fn start(resolver: &Resolver) -> (SocketAddr, Arc<NameServerState>, NameServerHandle) {
    let ports = [tcp_port("http", 80), tcp_port("metrics", 9100), tcp_port("80", 80)];
    let mut zone = PublicZone::default();
    zone.add("web", "app", &NODES, &[tcp_port("http", 8080), tcp_port("80", 8080)]);
    let state = Arc::new(NameServerState::new(Forwarder::new(&[resolver.address])));
    state.set(names("web", [10, 0, 9, 200], 1, &ports));
    state.set_zone(zone);
    let (udp, tcp) = sockets();
    let address = udp.local_addr().unwrap();
    (address, Arc::clone(&state), serve_public(state, udp, tcp).unwrap())
}

#[tokio::test]
async fn clients_outside_find_the_nodes_and_ports_of_published_services_and_nothing_else() {
    let resolver = Resolver::with([203, 0, 113, 1]);
    let (address, state, _handle) = start(&resolver);
    let served = Served::at(address, state);
    let ask = async |name: &str, kind: RecordType| -> Message { served.ask(name, kind).await };
    let web = ask("Web.app.shoal.", RecordType::A).await;
    let mut found = addresses(&web);
    found.sort();
    assert_eq!(found, NODES);
    assert!(web.metadata.authoritative && !web.metadata.recursion_available);
    for name in ["_http._tcp.web.app.shoal.", "_80._tcp.web.app.shoal."] {
        let response = ask(name, RecordType::SRV).await;
        let RData::SRV(srv) = &response.answers[0].data else { panic!("{response:?}") };
        assert_eq!((srv.port, srv.target.to_ascii().as_str()), (8080, "web.app.shoal."));
        assert_eq!(response.additionals.len(), 2);
    }
    // Resolvers that ask label by label must not take the name for one that does not exist.
    for (name, kind) in [
        ("app.shoal.", RecordType::A),
        ("_tcp.web.app.shoal.", RecordType::A),
        ("web.app.shoal.", RecordType::AAAA),
    ] {
        let response = ask(name, kind).await;
        assert_eq!(response.metadata.response_code, ResponseCode::NoError, "{name}");
        assert_eq!(response.authorities[0].name.to_ascii(), "shoal.");
    }
    for name in
        ["db.app.shoal.", "_tcp.db.app.shoal.", "_metrics._tcp.web.app.shoal.", "web.shoal."]
    {
        let response = ask(name, RecordType::A).await;
        assert_eq!(response.metadata.response_code, ResponseCode::NXDomain, "{name}");
    }
    for name in ["web.", "web.app.", "example.org.", ".", "xshoal."] {
        let response = ask(name, RecordType::A).await;
        assert_eq!(response.metadata.response_code, ResponseCode::Refused, "{name}");
    }
    assert!(resolver.asked().is_empty(), "it is no resolver for strangers");
}

#[tokio::test]
async fn the_zone_can_be_delegated_to_its_server() {
    let (address, state, _handle) = start(&Resolver::with([203, 0, 113, 1]));
    let served = Served::at(address, state);
    let (response, _) = served.udp(&with_edns(query("shoal.", RecordType::NS), 4_096)).await;
    assert_eq!(response.answers[0].data.to_string(), "ns.shoal.");
    assert_eq!(response.additionals[0].data.ip_addr(), Some(address.ip()));
    assert_eq!(addresses(&served.ask("ns.shoal.", RecordType::A).await), [address.ip()]);
    let soa = served.ask("shoal.", RecordType::SOA).await;
    assert!(matches!(&soa.answers[0].data, RData::SOA(soa) if soa.mname.to_ascii() == "ns.shoal."));
}
