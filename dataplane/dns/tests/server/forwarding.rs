//! Queries for names outside the cluster.
use crate::fixture::{
    Resolver, Served, address, addresses, names, query, response, web, with_edns,
};
use hickory_proto::{
    op::ResponseCode,
    rr::{
        Name, RData, Record, RecordType,
        rdata::{SOA, TXT, opt::EdnsCode},
    },
};
use shoal_dns::{DomainResolver, Forwarder, MAX_CONTAINER_QUERIES, NameServerState, VIP_TTL};
use shoal_test_support::timing;
use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

fn ip(v4: [u8; 4]) -> IpAddr {
    v4.into()
}

#[tokio::test]
async fn the_root_top_level_domains_and_short_names_are_asked_of_the_hosts_resolver() {
    let resolver = Resolver::failing(ResponseCode::NoError);
    let served = Served::new(web(1), &[&resolver]);
    let all = [
        (".", RecordType::NS),
        ("com.", RecordType::DS),
        ("org.", RecordType::SOA),
        ("intranet.", RecordType::A),
    ];
    for (name, kind) in all {
        let response = served.ask(name, kind).await;
        assert_eq!(response.metadata.response_code, ResponseCode::NoError, "{name}");
    }
    assert_eq!(resolver.asked(), all.map(|(name, kind)| (name.to_owned(), kind)));
}

#[tokio::test]
async fn domains_can_have_resolvers_of_their_own() {
    let [others, corp, lab] = [1, 2, 3].map(|host| Resolver::with([192, 0, 2, host]));
    let domains =
        [format!("corp.example={}", corp.address), format!("lab.corp.example={}", lab.address)];
    let domains = domains.map(|text| text.parse::<DomainResolver>().unwrap());
    let forwarder = Forwarder::new(&[others.address]).for_domains(&domains);
    let state = Arc::new(NameServerState::new(forwarder));
    let served = Served::start(state, |server| server);
    for (name, host) in [
        ("corp.example.", 2),
        ("a.CORP.example.", 2),
        ("a.b.lab.corp.example.", 3),
        ("acorp.example.", 1),
        ("example.", 1),
    ] {
        let found = addresses(&served.ask(name, RecordType::A).await);
        assert_eq!(found, [ip([192, 0, 2, host])], "{name}");
    }
}

#[tokio::test]
async fn a_dead_resolver_is_probed_instead_of_getting_every_query() {
    let dead = Resolver::start(|_| None);
    let working = Resolver::with([192, 0, 2, 7]);
    let served = Served::new(web(1), &[&dead, &working]);
    let names = Vec::from_iter((0..20).map(|number| format!("n{number}.example.")));
    for name in &names {
        assert_eq!(addresses(&served.ask(name, RecordType::A).await), [ip([192, 0, 2, 7])]);
    }
    let asked = dead.asked();
    assert!(asked.contains(&(".".to_owned(), RecordType::NS)), "{asked:?}");
    assert!(names.into_iter().any(|name| !asked.contains(&(name, RecordType::A))));
}

#[tokio::test]
async fn the_second_resolver_gets_no_query_while_the_first_responds() {
    let first = Resolver::with([10, 1, 1, 1]);
    let second = Resolver::failing(ResponseCode::NXDomain);
    let served = Served::new(web(1), &[&first, &second]);
    for name in ["a.corp.", "b.corp."] {
        assert_eq!(addresses(&served.ask(name, RecordType::A).await), [ip([10, 1, 1, 1])]);
    }
    assert!(second.asked().is_empty(), "it learns no internal names");
    let denying = Served::new(web(1), &[&second, &first]);
    let response = denying.ask("c.corp.", RecordType::A).await;
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain, "an answer, too");
}

#[tokio::test]
async fn a_resolver_that_fails_or_refuses_or_is_silent_does_not_hide_the_next() {
    let working = Resolver::with([192, 0, 2, 7]);
    let others = [
        Resolver::failing(ResponseCode::ServFail),
        Resolver::failing(ResponseCode::Refused),
        Resolver::start(|_| None),
    ];
    for other in &others {
        let served = Served::new(web(1), &[other, &working]);
        let response = served.ask("www.example.", RecordType::A).await;
        assert_eq!(addresses(&response), [ip([192, 0, 2, 7])]);
    }
    let served = Served::new(web(1), &[&others[0], &others[1]]);
    let response = served.ask("www.example.", RecordType::A).await;
    assert_eq!(response.metadata.response_code, ResponseCode::Refused, "the last one's");
}

#[tokio::test]
async fn long_responses_are_as_long_as_the_client_can_read() {
    let text = || RData::TXT(TXT::try_new([[b'v'; 200]].into_iter()).unwrap());
    let resolver = Resolver::start(move |query| {
        Some(response(query, ResponseCode::NoError, (0..10).map(|_| text()).collect()))
    });
    let served = Served::new(web(1), &[&resolver]);
    let question = query("example.", RecordType::TXT);
    for (question, limit) in [(question.clone(), 512), (with_edns(question.clone(), 1_232), 1_232)]
    {
        let (short, length) = served.udp(&question).await;
        assert!(short.metadata.truncation && length <= limit, "{length} of {limit}");
        assert!(!short.answers.is_empty(), "whole records stay");
        assert_eq!(short.edns.is_some(), question.edns.is_some());
    }
    assert_eq!(served.tcp(&question).await.answers.len(), 10);
}

#[tokio::test]
async fn flags_and_records_of_a_validating_resolver_arrive_unchanged() {
    let resolver = Resolver::start(|query| {
        let mut response = response(query, ResponseCode::NXDomain, vec![]);
        response.metadata.authentic_data = query.metadata.authentic_data;
        response.add_authority(negative("example.", 900));
        Some(response)
    });
    let served = Served::new(web(1), &[&resolver]);
    let mut question = with_edns(query("no.example.", RecordType::A), 1_232);
    question.edns.as_mut().unwrap().set_dnssec_ok(true);
    for validated in [true, false] {
        question.metadata.authentic_data = validated;
        let (response, _) = served.udp(&question).await;
        assert_eq!(response.metadata.authentic_data, validated);
        assert_eq!(response.authorities[0].ttl, 900);
        assert!(response.edns.unwrap().flags().dnssec_ok);
    }
}

/// The SOA record of a zone in a negative response.
fn negative(zone: &str, ttl: u32) -> Record {
    let zone = Name::from_ascii(zone).unwrap();
    let soa = SOA::new(zone.clone(), zone.clone(), 1, 2, 3, 4, ttl);
    Record::from_rdata(zone, ttl, RData::SOA(soa))
}

#[tokio::test]
async fn a_container_on_internal_networks_sends_nothing_out() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let open = Served::new(web(1), &[&resolver]);
    let closed = Served::start(Arc::clone(&open.state), |server| server.without_forwarding());
    assert_eq!(addresses(&closed.ask("web.", RecordType::A).await), [ip([10, 0, 9, 200])]);
    // Nor does it get the answers of others.
    open.ask("data.attacker.example.", RecordType::A).await;
    let question = with_edns(query("data.attacker.example.", RecordType::A), 1_232);
    let (response, _) = closed.udp(&question).await;
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
    assert!(response.edns.unwrap().option(EdnsCode::Unknown(15)).is_some(), "it says why");
    let response = closed.ask("data.", RecordType::A).await;
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);
    closed.ask("data.", RecordType::TXT).await;
    assert_eq!(resolver.asked().len(), 1);
    assert_eq!(open.state.counts().refused, 3);
    // Its own resolvers get packets of the container, which cannot leave the networks.
    let own = Forwarder::new(&[resolver.address]);
    let served = Served::start(Arc::clone(&open.state), |server| {
        server.without_forwarding().forwarding_to(own)
    });
    assert_eq!(addresses(&served.ask("a.example.", RecordType::A).await).len(), 1);
}

#[tokio::test]
async fn one_container_does_not_use_up_the_resolvers_of_all() {
    let resolver = Resolver::start(|query| {
        let alive = query.queries[0].name.to_ascii().starts_with("alive");
        alive.then(|| response(query, ResponseCode::NoError, vec![address([192, 0, 2, 7])]))
    });
    let busy = Served::new(web(1), &[&resolver]);
    let other = Served::start(Arc::clone(&busy.state), |server| server);
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for number in 0..4 * MAX_CONTAINER_QUERIES {
        let question = query(&format!("dead{number}.example."), RecordType::A);
        socket.send_to(&question.to_vec().unwrap(), busy.address).await.unwrap();
        tokio::task::yield_now().await;
    }
    let start = Instant::now();
    let response = other.ask("alive.example.", RecordType::A).await;
    assert_eq!(addresses(&response).len(), 1);
    timing::at_most(start.elapsed(), Duration::from_secs(2), "the other container's query");
}

#[tokio::test]
async fn without_a_resolver_other_names_fail_at_once() {
    let served = Served::new(web(1), &[]);
    let response = served.ask("example.org.", RecordType::A).await;
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
    let response = served.ask("nosuch.", RecordType::A).await;
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain, "search domains are next");
}

#[tokio::test]
async fn responses_are_cached_but_never_instead_of_names_of_the_cluster() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let served = Served::new(web(1), &[&resolver]);
    for _ in 0..3 {
        let response = served.ask("new.app.", RecordType::A).await;
        assert_eq!(addresses(&response), [ip([192, 0, 2, 7])]);
    }
    let counts = served.state.counts();
    assert_eq!((counts.forwarded, counts.cached), (1, 2));
    assert_eq!(resolver.asked().len(), 1);
    served.state.set(names("new", [10, 0, 9, 201], 0, &[]));
    let response = served.ask("new.app.", RecordType::A).await;
    assert_eq!(addresses(&response), [ip([10, 0, 9, 201])]);
}

#[tokio::test]
async fn a_client_forgets_at_once_that_a_service_did_not_exist() {
    let resolver = Resolver::start(|query| {
        let mut response = response(query, ResponseCode::NXDomain, vec![]);
        response.add_authority(negative(".", 86_400));
        Some(response)
    });
    let served = Served::new(web(1), &[&resolver]);
    let lifetime = async |name: &str| served.ask(name, RecordType::A).await.authorities[0].ttl;
    // The second query is answered from the cache.
    for _ in 0..2 {
        assert_eq!(lifetime("new.").await, 1);
        assert_eq!(lifetime("new.app.").await, 1);
        assert_eq!(lifetime("tasks.new.").await, 1);
        assert_eq!(lifetime("_http._tcp.tasks.new.").await, 1);
        assert!(lifetime("no.example.").await > 86_000);
    }
}

#[tokio::test]
async fn no_answer_for_a_name_that_a_service_has_or_may_get_lasts_longer_than_ten_seconds() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let saved = serde_json::to_string(&web(1)).unwrap();
    let of_earlier_version = saved.replace(&format!(r#""ttl":{VIP_TTL}"#), r#""ttl":600"#);
    assert_ne!(of_earlier_version, saved);
    let served = Served::new(serde_json::from_str(&of_earlier_version).unwrap(), &[&resolver]);
    let lifetime = async |name: &str, kind| {
        let response = served.ask(name, kind).await;
        response.answers.iter().chain(&response.authorities).map(|record| record.ttl).max().unwrap()
    };
    for name in ["web.", "tasks.web.", "_80._tcp.web.", "new.", "tasks.new.", "new.app."] {
        for kind in [RecordType::A, RecordType::AAAA, RecordType::SRV] {
            assert!(lifetime(name, kind).await <= 10, "{name} {kind}");
        }
    }
    assert_eq!(lifetime("www.example.", RecordType::A).await, 300);
}
