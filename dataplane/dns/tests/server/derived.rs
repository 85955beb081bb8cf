//! Names that clients derive from those of the cluster, and public names that look like them.
use crate::fixture::{Resolver, Served, addresses, services};
use hickory_proto::{op::ResponseCode, rr::RecordType};
use shoal_dns::{DomainResolver, Forwarder, NameServerState};
use std::sync::Arc;

#[tokio::test]
async fn derived_names_need_no_resolver() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let table = services("shop_default", &[("api", &["api.example.com", "*.shop.test"])]);
    let served = Served::new(table, &[&resolver]);
    for name in [
        "_grpc_config.api.",
        "_grpc_config.tasks.api.",
        "_grpc_config.api.shop_default.",
        "_grpc_config.api.example.com.",
        "_grpc_config.a.shop.test.",
        "_grpclb._tcp.a.shop.test.",
        "_8443._https.api.",
        "_dns.api.",
        "gone.shop_default.",
        "_grpc_config.gone.shop-default.",
    ] {
        let response = served.ask(name, RecordType::TXT).await;
        assert_eq!(response.response_code, ResponseCode::NXDomain, "{name}");
        assert_eq!(response.authorities[0].ttl, 1, "{name}");
    }
    let above_ports = served.ask("_tcp.api.", RecordType::A).await;
    assert_eq!(above_ports.response_code, ResponseCode::NoError);
    assert_eq!(resolver.asked(), []);
}

#[tokio::test]
async fn grpc_needs_no_resolver_for_its_search_domains() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let served = Served::new(services("app", &[("api", &[])]), &[&resolver]);
    for prefix in ["_grpc_config", "_grpclb._tcp"] {
        let searched = format!("{prefix}.api.corp.example.");
        let alone = served.ask(&searched, RecordType::TXT).await;
        assert_eq!(alone.response_code, ResponseCode::NoError, "by itself it is a public name");
        // A search lasts a second, which a stalled machine can miss.
        let mut is_denied = false;
        for _ in 0..10 {
            served.ask(&format!("{prefix}.api."), RecordType::TXT).await;
            let response = served.ask(&searched, RecordType::TXT).await;
            is_denied |= response.response_code == ResponseCode::NXDomain;
        }
        assert!(is_denied, "{searched}");
    }
}

#[tokio::test]
async fn public_names_resolve_whatever_services_and_networks_are_called() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    for network in ["app", "dev", "com", "xn--p1ai"] {
        let all: [(&str, &[&str]); 3] =
            [("app", &["example.org", "*.example.org"]), ("dev", &[]), ("com", &[])];
        let served = Served::new(services(network, &all), &[&resolver]);
        for (name, kind) in [
            ("example.com.", RecordType::A),
            ("www.example.app.", RecordType::A),
            ("go.dev.", RecordType::A),
            ("example.xn--p1ai.", RecordType::A),
            ("app.example.com.", RecordType::A),
            ("printer.my-lan.", RecordType::A),
            ("_grpc_config.example.com.", RecordType::TXT),
            ("_grpc_config.app.example.com.", RecordType::TXT),
            ("_imap._tcp.example.dev.", RecordType::SRV),
            ("_acme-challenge.example.org.", RecordType::TXT),
            ("mail._domainkey.example.org.", RecordType::TXT),
            ("com.", RecordType::DS),
            ("com.", RecordType::DNSKEY),
        ] {
            let found = addresses(&served.ask(name, kind).await);
            assert_eq!(found, [std::net::IpAddr::from([192, 0, 2, 7])], "{name} on {network}");
        }
    }
}

#[tokio::test]
async fn a_chosen_resolver_can_serve_a_domain_with_the_name_of_a_network() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let domain: DomainResolver = format!("my-lan={}", resolver.address).parse().unwrap();
    let state = Arc::new(NameServerState::new(Forwarder::new(&[]).for_domains(&[domain])));
    state.set(services("my-lan", &[]));
    let own = Forwarder::new(&[resolver.address]);
    for served in [
        Served::start(Arc::clone(&state), |server| server),
        Served::start(state, |server| server.forwarding_to(own)),
    ] {
        assert_eq!(addresses(&served.ask("printer.my-lan.", RecordType::A).await).len(), 1);
    }
}
