//! Containers whose services have a list of destinations, or are watched.
use crate::fixture::{Resolver, Served, address, addresses, names, query, response, with_edns};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{AAAA, CNAME, opt::EdnsOption},
    },
};
use shoal_dns::{Forwarder, MAX_ADDRESSES, NameRefusal, NameServerState, ServicePolicy};
use shoal_lb::AnswerMaps;
use shoal_policy::Policy;
use std::{net::IpAddr, sync::Arc};

struct Scene {
    served: Served,
    maps: AnswerMaps,
}

impl Scene {
    /// The maps have room for `size` entries each.
    fn new(resolver: &Resolver, size: u32, list: &str) -> Scene {
        Scene::on(AnswerMaps::unpinned(size).unwrap(), resolver, list)
    }

    fn on(maps: AnswerMaps, resolver: &Resolver, list: &str) -> Scene {
        let state = NameServerState::new(Forwarder::new(&[resolver.address]));
        let state = Arc::new(state.opening_in(maps.duplicate().unwrap()));
        state.set(names("web", [10, 0, 9, 100], 1, &[]));
        let scene =
            Scene { served: Served::start(state, |server| server.of_task("t".into())), maps };
        scene.set(list, false);
        scene
    }

    fn set(&self, list: &str, watches: bool) {
        let policy = Arc::new(Policy { allowed: list.parse().unwrap(), watches });
        let policy = ServicePolicy { service: 1, policy, tasks: vec!["t".into()] };
        self.served.state.set_policies(&[policy]).unwrap();
    }

    async fn ask(&self, name: &str) -> ResponseCode {
        self.served.tcp(&query(name, RecordType::A)).await.metadata.response_code
    }

    /// The addresses that are open, with their ports.
    fn open(&self) -> Vec<String> {
        let keys = self.maps.resolved().unwrap().into_keys().filter(|key| key.opens == 1);
        keys.map(|key| format!("{} {}", IpAddr::from(key.address), u16::from_be_bytes(key.port)))
            .collect()
    }

    fn refused(&self) -> Vec<(String, NameRefusal)> {
        self.served.state.refused_names().into_iter().map(|one| (one.name, one.reason)).collect()
    }
}

/// Answers `N.example` with N addresses of its own.
fn counting() -> Resolver {
    Resolver::start(|query| {
        let name = query.queries[0].name.to_ascii();
        let count: u16 = name.split('.').next()?.parse().ok()?;
        let all = (0..count).map(|n| address([10, count as u8, (n >> 8) as u8, n as u8]));
        Some(response(query, ResponseCode::NoError, all.collect()))
    })
}

#[tokio::test]
async fn a_name_that_is_not_listed_reaches_no_resolver() {
    let resolver = Resolver::with([192, 0, 2, 1]);
    let scene = Scene::new(&resolver, 64, "a.example:443");
    let (denied, _) =
        scene.served.udp(&with_edns(query("Secret.a.example.", RecordType::TXT), 1_232)).await;
    assert_eq!(denied.metadata.response_code, ResponseCode::NXDomain);
    assert!(format!("{:?}", denied.edns).contains("Unknown(15, [0, 15,"), "{denied:?}");
    assert_eq!(scene.ask("a\\.example.").await, ResponseCode::NXDomain);
    assert_eq!(addresses(&scene.served.ask("web.", RecordType::A).await).len(), 1);
    assert_eq!((resolver.asked(), scene.open()), (vec![], vec![]));
    assert_eq!(scene.refused()[0], ("secret.a.example".into(), NameRefusal::NotAllowed));
}

#[tokio::test]
async fn public_records_of_a_cluster_name_are_looked_up_only_if_it_is_listed() {
    let resolver = Resolver::with([192, 0, 2, 1]);
    let scene = Scene::new(&resolver, 64, "a.example:443");
    let response = scene.served.ask("web.app.", RecordType::TXT).await;
    assert_eq!(response.response_code, ResponseCode::NoError);
    assert_eq!(resolver.asked(), []);
    assert_eq!(scene.refused(), [], "the cluster has answered");
    scene.set("web.app:443", false);
    scene.served.ask("web.app.", RecordType::TXT).await;
    assert_eq!(scene.served.state.counts().forwarded, 1);
}

#[tokio::test]
async fn nothing_but_the_question_is_forwarded() {
    let resolver = Resolver::start(|query: &Message| {
        let is_bare =
            query.additionals.is_empty() && query.edns.as_ref()?.options().as_ref().is_empty();
        let code = if is_bare { ResponseCode::NoError } else { ResponseCode::FormErr };
        Some(response(query, code, vec![]))
    });
    let scene = Scene::new(&resolver, 64, "a.example");
    let mut loaded = with_edns(query("a.example.", RecordType::A), 1_232);
    loaded
        .edns
        .as_mut()
        .unwrap()
        .options_mut()
        .insert(EdnsOption::Unknown(65_001, b"data".to_vec()));
    loaded.add_additional(Record::from_rdata(
        Name::from_ascii("data.x.").unwrap(),
        1,
        address([1; 4]),
    ));
    assert_eq!(scene.served.udp(&loaded).await.0.metadata.response_code, ResponseCode::NoError);
}

#[tokio::test]
async fn the_addresses_at_the_end_of_the_aliases_are_open_and_no_others() {
    let resolver = Resolver::start(|query| {
        let name = |text| Name::from_ascii(text).unwrap();
        let alias = RData::CNAME(CNAME(name("Edge.cdn.example.")));
        let mut response = response(query, ResponseCode::NoError, vec![alias]);
        let v6 = RData::AAAA(AAAA("2001:db8::1".parse().unwrap()));
        for (owner, data) in [
            ("edge.cdn.example.", address([192, 0, 2, 1])),
            ("other.example.", address([192, 0, 2, 2])),
            ("edge.CDN.example.", v6),
        ] {
            response.add_answer(Record::from_rdata(name(owner), 0, data));
        }
        response.add_additional(Record::from_rdata(
            name("edge.cdn.example."),
            9,
            address([192, 0, 2, 3]),
        ));
        Some(response)
    });
    let scene = Scene::new(&resolver, 64, "*.a.example:443");
    assert_eq!(addresses(&scene.served.ask("WWW.a.example.", RecordType::A).await).len(), 3);
    assert_eq!(scene.open(), ["192.0.2.1 443", "2001:db8::1 443"]);
}

#[tokio::test]
async fn a_name_takes_its_addresses_out_of_the_list_and_an_answer_from_the_cache_opens_them() {
    let resolver = counting();
    let scene = Scene::new(&resolver, 64, "1.example:443,2.example:lookup");
    for name in ["1.example.", "2.example."] {
        assert_eq!(scene.ask(name).await, ResponseCode::NoError);
    }
    assert_eq!(scene.open(), ["10.1.0.0 443"]);
    // The next process knows what this one has opened.
    let next = Scene::on(scene.maps.duplicate().unwrap(), &resolver, "2.example:80");
    assert_eq!(next.open(), ["10.2.0.0 80", "10.2.0.1 80"]);
    scene.set("1.example:22", false);
    assert_eq!((scene.open().len(), scene.ask("1.example.").await), (0, ResponseCode::NoError));
    assert_eq!((scene.open(), resolver.asked().len()), (vec!["10.1.0.0 22".to_owned()], 2));
}

#[tokio::test]
async fn with_too_many_addresses_or_a_full_map_nothing_opens() {
    let resolver = counting();
    let scene = Scene::new(&resolver, 8, "*.example:443");
    assert_eq!(scene.ask("1.example.").await, ResponseCode::NoError);
    for name in ["3000.example.", "4.example."] {
        assert_eq!(scene.ask(name).await, ResponseCode::ServFail);
    }
    assert_eq!(
        (scene.open(), scene.maps.answers().unwrap().len()),
        (vec!["10.1.0.0 443".to_owned()], 1)
    );
    let reasons = Vec::from_iter(scene.refused().into_iter().map(|(_, reason)| reason));
    assert_eq!(reasons, [NameRefusal::TooManyAddresses, NameRefusal::TableFull]);
    assert_eq!(scene.ask("1.example.").await, ResponseCode::NoError);
}

#[tokio::test]
async fn a_service_with_ever_new_addresses_keeps_to_its_share() {
    let resolver = counting();
    let scene = Scene::new(&resolver, 16_384, "*.example:443");
    for count in (MAX_ADDRESSES - 80)..=MAX_ADDRESSES {
        assert_eq!(scene.ask(&format!("{count}.example.")).await, ResponseCode::NoError);
    }
    let open = scene.open();
    assert!(open.len() <= 16_384 / 3 && open.contains(&"10.128.0.0 443".to_owned()));
    assert!(!open.contains(&"10.48.0.0 443".to_owned()));
}

#[tokio::test]
async fn a_watched_service_gets_every_answer_and_keeps_the_listed_addresses_afterwards() {
    let resolver = counting();
    let scene = Scene::new(&resolver, 512, "");
    scene.set("", true);
    for name in ["1.example.", "2.example.", "3000.example."] {
        assert_eq!(scene.ask(name).await, ResponseCode::NoError);
    }
    scene.set("1.example:443", false);
    assert_eq!((scene.open(), scene.refused()), (vec!["10.1.0.0 443".to_owned()], vec![]));
}
