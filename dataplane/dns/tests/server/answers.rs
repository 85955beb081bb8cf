//! Answers about names of the cluster.
use crate::fixture::{Resolver, Served, addresses, names, query, tcp_port, web, with_edns};
use hickory_proto::{
    op::{OpCode, ResponseCode},
    rr::{RData, RecordType},
};
use hickory_resolver::{
    Resolver as Client,
    config::{NameServerConfig, ResolverConfig},
    net::runtime::TokioRuntimeProvider,
};
use std::{collections::BTreeSet, net::IpAddr};

const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 9, 200));

#[tokio::test]
async fn a_resolver_library_finds_services_and_their_tasks_take_turns_in_being_first() {
    let served = Served::new(web(3), &[]);
    let mut config = NameServerConfig::udp_and_tcp(served.address.ip());
    config.connections.iter_mut().for_each(|c| c.port = served.address.port());
    let config = ResolverConfig::from_parts(None, vec![], vec![config]);
    let mut builder = Client::builder_with_config(config, TokioRuntimeProvider::default());
    builder.options_mut().cache_size = 0;
    builder.options_mut().ndots = 0;
    let client = builder.build().unwrap();
    let find = async |name: &str| -> Vec<IpAddr> {
        let found = client.lookup(name, RecordType::A).await.unwrap();
        found.answers().iter().filter_map(|record| record.data.ip_addr()).collect()
    };
    assert_eq!(find("web").await, [VIP]);
    let mut first = BTreeSet::new();
    // The ids of the queries decide, which this client chooses at random.
    for _ in 0..100 {
        let tasks = find("tasks.web").await;
        assert_eq!(tasks.len(), 3);
        first.insert(tasks[0]);
    }
    assert_eq!(first.len(), 3, "each was first at some time");
    let counts = served.state.counts();
    assert_eq!((counts.all, counts.forwarded), (101, 0));
}

#[tokio::test]
async fn all_tasks_of_a_large_service_are_found_by_edns_or_over_tcp() {
    let served = Served::new(web(100), &[]);
    let question = query("tasks.web.", RecordType::A);
    let (short, length) = served.udp(&question).await;
    assert!(short.metadata.truncation && length <= 512, "{length}");
    assert!(addresses(&short).len() > 16, "as many as there is room for");
    let (whole, _) = served.udp(&with_edns(question.clone(), 4_096)).await;
    for response in [whole, served.tcp(&question).await] {
        assert!(!response.metadata.truncation);
        assert_eq!(addresses(&response).into_iter().collect::<BTreeSet<_>>().len(), 100);
    }
}

#[tokio::test]
async fn a_type_that_a_name_has_not_is_no_data_for_a_known_time() {
    let served = Served::new(web(1), &[]);
    for (kind, name) in [(RecordType::AAAA, "web."), (RecordType::TXT, "tasks.web.app.")] {
        let response = served.ask(name, kind).await;
        assert_eq!(response.metadata.response_code, ResponseCode::NoError);
        assert!(response.answers.is_empty());
        let RData::SOA(soa) = &response.authorities[0].data else { panic!("{response:?}") };
        assert_eq!(response.authorities[0].ttl, soa.minimum);
        assert_eq!(response.authorities[0].name, response.queries[0].name);
    }
}

#[tokio::test]
async fn edns_is_answered_with_edns_and_an_unknown_version_with_badvers() {
    let served = Served::new(web(1), &[]);
    let question = query("web.", RecordType::A);
    assert!(served.udp(&question).await.0.edns.is_none());
    let mut later = with_edns(question.clone(), 1_232);
    let (response, _) = served.udp(&later).await;
    assert_eq!(response.edns.unwrap().version(), 0);
    later.edns.as_mut().unwrap().set_version(1);
    let (response, _) = served.udp(&later).await;
    assert_eq!(u16::from(response.metadata.response_code), 16);
    assert!(response.answers.is_empty() && response.edns.unwrap().version() == 0);
}

#[tokio::test]
async fn published_ports_are_found_with_the_addresses_of_their_hosts() {
    let served = Served::new(names("web", [10, 0, 9, 200], 40, &[tcp_port("80", 80)]), &[]);
    let response = served.ask("_80._tcp.web.", RecordType::SRV).await;
    let RData::SRV(srv) = &response.answers[0].data else { panic!("{response:?}") };
    assert_eq!((srv.port, srv.target.to_ascii().as_str()), (80, "web.app."));
    assert_eq!(response.additionals[0].data.ip_addr(), Some(VIP));
    assert_eq!(response.additionals[0].name, srv.target);
    let tasks = served.tcp(&query("_80._tcp.tasks.web.app.", RecordType::SRV)).await;
    assert_eq!((tasks.answers.len(), tasks.additionals.len()), (40, 40));
    assert!(served.ask("_80._tcp.web.", RecordType::TXT).await.answers.is_empty());
    let response = served.ask("_81._tcp.web.", RecordType::SRV).await;
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);
}

#[tokio::test]
async fn nothing_is_called_validated_and_the_names_letters_stay_as_they_are() {
    let served = Served::new(web(1), &[]);
    let mut question = query("wEb.ApP.", RecordType::A);
    question.metadata.authentic_data = true;
    question.metadata.checking_disabled = true;
    let (response, _) = served.udp(&question).await;
    assert_eq!(addresses(&response), [VIP]);
    let flags = response.metadata;
    assert!(!flags.authentic_data && !flags.authoritative && flags.checking_disabled);
    assert!(flags.recursion_available && flags.recursion_desired);
    assert!(response.queries[0].name.eq_case(&question.queries[0].name));
}

#[tokio::test]
async fn localhost_is_this_host_and_no_resolver_is_asked() {
    let resolver = Resolver::with([192, 0, 2, 1]);
    let served = Served::new(web(1), &[&resolver]);
    for name in ["localhost.", "a.localhost."] {
        let v4 = addresses(&served.ask(name, RecordType::A).await);
        let v6 = addresses(&served.ask(name, RecordType::AAAA).await);
        assert_eq!((v4[0], v6[0]), ("127.0.0.1".parse().unwrap(), "::1".parse().unwrap()));
    }
    let response = served.ask("1.0.0.127.in-addr.arpa.", RecordType::PTR).await;
    assert_eq!(response.answers[0].data.to_string(), "localhost.");
    assert!(resolver.asked().is_empty());
}

#[tokio::test]
async fn addresses_of_the_containers_networks_have_names_or_none() {
    let resolver = Resolver::with([192, 0, 2, 1]);
    let served = Served::new(web(1), &[&resolver]);
    let pointer =
        async |host: u8| served.ask(&format!("{host}.9.0.10.in-addr.arpa."), RecordType::PTR).await;
    assert_eq!(pointer(200).await.answers[0].data.to_string(), "web.app.");
    assert_eq!(pointer(1).await.answers[0].data.to_string(), "web.1.t1.app.");
    assert_eq!(pointer(77).await.metadata.response_code, ResponseCode::NXDomain);
    assert!(resolver.asked().is_empty());
    served.ask("1.2.0.192.in-addr.arpa.", RecordType::PTR).await;
    assert_eq!(resolver.asked().len(), 1, "others are for the resolver");
}

#[tokio::test]
async fn what_is_no_query_is_refused_and_a_response_is_ignored() {
    let served = Served::new(web(1), &[]);
    let mut update = query("web.", RecordType::A);
    update.metadata.op_code = OpCode::Notify;
    let (response, _) = served.udp(&update).await;
    assert_eq!(response.metadata.response_code, ResponseCode::NotImp);
    let mut two = query("web.", RecordType::A);
    two.add_query(two.queries[0].clone());
    assert_eq!(served.udp(&two).await.0.metadata.response_code, ResponseCode::FormErr);
    // The response would be answered first.
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(served.address).await.unwrap();
    let answer = query("web.", RecordType::A).into_response().to_vec().unwrap();
    let question = query("web.", RecordType::A);
    socket.send(&answer).await.unwrap();
    socket.send(&question.to_vec().unwrap()).await.unwrap();
    let mut received = [0; 512];
    socket.recv(&mut received).await.unwrap();
    assert_eq!(received[..2], question.metadata.id.to_be_bytes());
}
