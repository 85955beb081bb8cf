//! Names that clients derive from those of the cluster, and public names that look like them.
use crate::fixture::{
    NETWORK, Resolver, Served, address, addresses, names, response, services, tcp_port,
};
use futures_util::future::join_all;
use hickory_proto::{op::ResponseCode, rr::RecordType};
use shoal_dns::{DomainResolver, Forwarder, NameServer, NameServerState, NameTable, VIP_TTL};
use shoal_test_support::PATIENCE;
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

const PUBLIC: [u8; 4] = [192, 0, 2, 7];

/// A question, and the code of the cluster's own response to it.
struct Denied {
    name: &'static str,
    kind: RecordType,
    code: ResponseCode,
}

const fn no_data(name: &'static str, kind: RecordType) -> Denied {
    Denied { name, kind, code: ResponseCode::NoError }
}

const fn no_name(name: &'static str, kind: RecordType) -> Denied {
    Denied { name, kind, code: ResponseCode::NXDomain }
}

/// Records that [`clashing`] lacks, and that a public domain may have.
const SHARED: [Denied; 14] = [
    no_data("web.dev.", RecordType::MX),
    no_data("web.dev.", RecordType::TXT),
    no_data("web.dev.", RecordType::SOA),
    no_data("tasks.app.", RecordType::MX),
    no_data("app.", RecordType::NS),
    no_data("example.com.", RecordType::MX),
    no_data("example.com.", RecordType::SRV),
    no_data("example.com.", RecordType::CAA),
    no_data("host.example.org.", RecordType::TXT),
    no_data("a.shop.test.", RecordType::MX),
    no_name("_dmarc.web.dev.", RecordType::TXT),
    no_name("_acme-challenge.web.dev.", RecordType::CNAME),
    no_name("_imap._tcp.web.dev.", RecordType::SRV),
    no_name("_imap._tcp.example.com.", RecordType::SRV),
];

/// Services, aliases and a host name that look like public names.
fn clashing() -> NameTable {
    let web_aliases = ["example.com", "*.shop.test", "web.my_site"];
    let mut table = services("dev", &[("web", &web_aliases), ("app", &[])]);
    table.add_host_name(NETWORK, "host.example.org", vec![[10, 0, 9, 3].into()]);
    table
}

async fn assert_denied(served: &Served, all: &[Denied]) {
    let checks = all.iter().map(async |Denied { name, kind, code }| {
        let response = served.ask(name, *kind).await;
        assert_eq!(response.response_code, *code, "{name} {kind}");
        assert!(response.answers.is_empty(), "{name} {kind}");
        assert!(response.authorities[0].ttl <= VIP_TTL, "{name} {kind}");
    });
    join_all(checks).await;
}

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
        assert_eq!(
            alone.response_code,
            ResponseCode::NoError,
            "without a search it is a public name"
        );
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
            assert_eq!(found, [IpAddr::from(PUBLIC)], "{name} on {network}");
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

#[tokio::test]
async fn records_that_the_cluster_lacks_come_from_a_public_domain_with_the_same_name() {
    let resolver = Resolver::with(PUBLIC);
    let served = Served::new(clashing(), &[&resolver]);
    for Denied { name, kind, .. } in SHARED {
        // On a stalled machine the cluster answers first, and the cache then has the public record.
        let is_public = async || addresses(&served.ask(name, kind).await) == [IpAddr::from(PUBLIC)];
        let found = timeout(PATIENCE, async { while !is_public().await {} }).await;
        assert!(found.is_ok(), "{name} {kind}");
    }
}

#[tokio::test]
async fn the_cluster_answers_for_a_shared_name_if_no_resolver_has_the_record() {
    let resolvers = [
        Resolver::start(|_| None),
        Resolver::failing(ResponseCode::NXDomain),
        Resolver::failing(ResponseCode::NoError),
        Resolver::failing(ResponseCode::ServFail),
    ];
    for resolver in &resolvers {
        assert_denied(&Served::new(clashing(), &[resolver]), &SHARED).await;
    }
    assert_denied(&Served::new(clashing(), &[]), &SHARED).await;
    let public = Resolver::with(PUBLIC);
    let state = Arc::clone(&Served::new(clashing(), &[&public]).state);
    assert_denied(&Served::start(state, NameServer::without_forwarding), &SHARED).await;
    assert_eq!(public.asked(), [], "an internal network lets no query out");
}

#[tokio::test]
async fn no_resolver_is_asked_how_to_reach_a_service_or_for_a_name_that_cannot_be_public() {
    let resolver = Resolver::with(PUBLIC);
    let served = Served::new(clashing(), &[&resolver]);
    for name in ["web.dev.", "example.com.", "a.shop.test."] {
        let found = addresses(&served.ask(name, RecordType::A).await);
        assert_eq!(found, [IpAddr::from([10, 0, 9, 1])], "{name}");
    }
    let local = [
        no_data("web.dev.", RecordType::AAAA),
        no_data("web.dev.", RecordType::CNAME),
        no_data("example.com.", RecordType::HTTPS),
        no_name("_8443._https.web.dev.", RecordType::HTTPS),
        no_name("_dns.web.dev.", RecordType::SVCB),
        no_name("_grpc_config.web.dev.", RecordType::TXT),
        no_name("_grpclb._tcp.web.dev.", RecordType::SRV),
        no_data("web.", RecordType::MX),
        no_name("_imap._tcp.web.", RecordType::SRV),
        no_data("web.my_site.", RecordType::MX),
        no_data("a.localhost.", RecordType::MX),
        no_data("1.0.0.127.in-addr.arpa.", RecordType::TXT),
    ];
    assert_denied(&served, &local).await;
    let served = Served::new(names("web", [10, 0, 9, 1], 1, &[tcp_port("80", 80)]), &[&resolver]);
    assert_eq!(served.ask("_80._tcp.web.app.", RecordType::SRV).await.answers.len(), 1);
    assert_eq!(resolver.asked(), []);
}

#[tokio::test]
async fn a_search_after_a_cluster_name_ends_without_a_resolver() {
    let searched = [
        no_data("web.corp.example.", RecordType::AAAA),
        no_data("tasks.web.corp.example.", RecordType::AAAA),
        no_data("_grpc_config.web.corp.example.", RecordType::TXT),
    ];
    let silent = Resolver::start(|_| None);
    assert_denied(&Served::new(clashing(), &[&silent]), &searched).await;
    let failing = Resolver::failing(ResponseCode::ServFail);
    let served = Served::new(clashing(), &[&failing]);
    assert_denied(&served, &searched).await;
    for response in [
        served.ask("web.corp.example.", RecordType::A).await,
        served.ask("www.corp.example.", RecordType::AAAA).await,
    ] {
        assert_eq!(response.response_code, ResponseCode::ServFail, "{response}");
    }
}

#[tokio::test]
async fn an_outside_name_that_begins_with_a_cluster_name_resolves_also_in_an_outage() {
    let is_silent = Arc::new(AtomicBool::new(false));
    let resolver = Resolver::start({
        let is_silent = Arc::clone(&is_silent);
        move |query| {
            let mut answer = response(query, ResponseCode::NoError, vec![address(PUBLIC)]);
            answer.answers[0].ttl = 1;
            (!is_silent.load(Relaxed)).then_some(answer)
        }
    });
    let served = Served::new(clashing(), &[&resolver]);
    served.ask("web.", RecordType::AAAA).await;
    let is_public = async || {
        addresses(&served.ask("web.corp.example.", RecordType::AAAA).await)
            == [IpAddr::from(PUBLIC)]
    };
    // On a stalled machine the cluster answers first.
    timeout(PATIENCE, async { while !is_public().await {} }).await.unwrap();
    is_silent.store(true, Relaxed);
    sleep(Duration::from_secs(1)).await;
    assert!(is_public().await, "an expired answer is better than a denial");
}
