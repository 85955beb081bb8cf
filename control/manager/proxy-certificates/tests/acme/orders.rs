//! Orders at Pebble, with challenges that the proxy answers.
use crate::{
    cluster::{Cluster, Mishap, now},
    servers::{Bind, KEY, Names, Pebble, free_port, url_safe},
};
use serde_json::json;
use shoal_routes::Challenge;
use shoal_test_support::{timing, until_some};

#[tokio::test]
async fn names_are_proved_by_http_and_by_alpn_with_one_account() {
    let names = Names::start().await;
    for challenge in [Challenge::Http, Challenge::TlsAlpn] {
        let pebble = Pebble::start(names.port).await;
        let wanted = ["a.test b.test", "b.test", "c.test", "127.0.0.1"];
        let cluster = Cluster::new(&pebble.proxy, pebble.resolver(challenge), &wanted);
        let leader = cluster.lead();
        cluster.has(&["127.0.0.1", "a.test b.test", "c.test"]).await;
        assert_eq!(pebble.counts(), [1, 3, 3]);
        leader.abort();
    }
}

/// Lets the mishap happen at each write of an order in turn, and a new leader go on.
async fn at_each_write(pebble: &Pebble, challenge: &Challenge, names: &str, mishap: Mishap) {
    let mut surplus = 0;
    for write in 1.. {
        let before = pebble.counts();
        let cluster = Cluster::new(&pebble.proxy, pebble.resolver(challenge.clone()), &[names]);
        cluster.add_secret("tsig", KEY);
        cluster.change(|inputs| inputs.node_addresses = vec![[127, 0, 0, 1].into()]);
        cluster.state.lock().unwrap().mishap = Some((write, mishap));
        let first = cluster.lead();
        let has_died = until_some("the write", || {
            let is_done = cluster.statuses()[0].valid.is_some();
            let has_died = cluster.state.lock().unwrap().mishap.is_none();
            (has_died || is_done).then_some(has_died)
        })
        .await;
        first.abort();
        first.await.unwrap_err();
        let second = cluster.lead();
        cluster.has(&[names]).await;
        second.abort();
        let after = pebble.counts();
        assert_eq!(after[2] - before[2], 1, "certificates after {mishap:?} write {write}");
        surplus += after[1] - before[1] - 1;
        if !has_died {
            assert!(write > 5, "an order has only {write} writes");
            break;
        }
    }
    // Only an order whose URL was never stored is lost, before anything was proved for it.
    assert_eq!(surplus, usize::from(mishap == Mishap::DiesBefore));
}

#[tokio::test]
async fn a_new_leader_finishes_the_order_of_one_that_died_at_any_write() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    at_each_write(&pebble, &Challenge::Http, "a.test b.test", Mishap::DiesAfter).await;
    at_each_write(&pebble, &Challenge::TlsAlpn, "a.test b.test", Mishap::DiesBefore).await;
}

#[tokio::test]
async fn a_new_leader_finishes_an_order_by_dns_and_leaves_no_record() {
    let bind = Bind::start("").await;
    let pebble = Pebble::start(bind.port).await;
    for mishap in [Mishap::DiesAfter, Mishap::DiesBefore] {
        at_each_write(&pebble, &bind.challenge(), "*.shop.test shop.test", mishap).await;
    }
    assert!(!bind.zone("shop.test").contains("TXT"));
}

#[tokio::test]
async fn a_write_that_fails_loses_no_order() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(Challenge::Http), &["a.test"]);
    cluster.state.lock().unwrap().mishap = Some((2, Mishap::GetsError));
    cluster.lead();
    cluster.has(&["a.test"]).await;
    assert_eq!(pebble.counts(), [1, 1, 1]);
}

#[tokio::test]
async fn a_name_that_leads_elsewhere_is_named_and_tried_again_when_it_is_mended() {
    let names = Names::start().await;
    names.call("add-a", &json!({"host": "a.test.", "addresses": ["127.0.0.9"]}));
    let pebble = Pebble::start(names.port).await;
    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(Challenge::Http), &["a.test"]);
    cluster.change(|inputs| inputs.node_addresses = vec![[127, 0, 0, 1].into()]);
    let began = now();
    let leader = cluster.lead();
    let failed = cluster.fails_with("a.test failed validation: the CA says connection").await;
    let retry = failed.next_order.unwrap();
    assert!(retry > began + 5 && cluster.entries().is_empty());
    let hint = until_some("the hint", || cluster.statuses().remove(0).points_elsewhere).await;
    assert_eq!(hint, "a.test resolves to 127.0.0.9, not to a node with the proxy");

    // A new leader looks at once.
    leader.abort();
    names.call("clear-a", &json!({"host": "a.test."}));
    cluster.lead();
    until_some("the certificate", || cluster.statuses()[0].valid).await;
    if timing::is_on() {
        assert!(now() < retry);
    }
    assert_eq!(pebble.counts(), [1, 2, 1]);
}

#[tokio::test]
async fn an_address_through_which_the_ca_came_is_not_elsewhere() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    let cluster =
        Cluster::new(&pebble.proxy, pebble.resolver(Challenge::Http), &["a.test", "b.test"]);
    cluster.change(|inputs| inputs.node_addresses = vec![[127, 0, 0, 7].into()]);
    cluster.lead();
    cluster.has(&["a.test", "b.test"]).await;
    // The account, and for each order four writes and that of the address.
    until_some("all writes", || (cluster.state.lock().unwrap().puts == 11).then_some(())).await;
    names.call("add-a", &json!({"host": "b.test.", "addresses": ["127.0.0.9"]}));
    cluster.change(|inputs| inputs.node_addresses = vec![[127, 0, 0, 8].into()]);
    until_some("the hint", || cluster.statuses().remove(1).points_elsewhere).await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(cluster.statuses()[0].points_elsewhere, None);
    assert_eq!(cluster.state.lock().unwrap().puts, 12);
}

#[tokio::test]
async fn each_mended_setting_is_tried_at_once_until_an_external_account_works() {
    let names = Names::start().await;
    let pebble = Pebble::start_at(free_port(), names.port, true).await;
    let whole = pebble.resolver(Challenge::Http);
    let cluster = Cluster::new(&pebble.proxy, whole.clone(), &["a.test"]);
    cluster.change_resolver(|resolver| resolver.roots = None);
    cluster.lead();
    cluster.fails_with("UnknownIssuer").await;
    cluster.change_resolver(|resolver| {
        resolver.roots = Some(format!("\u{feff}{}", whole.roots.unwrap().replace('\n', "\r\n")));
        resolver.directory.as_mut().unwrap().push('t');
    });
    cluster.fails_with("/dirt responded with 404").await;
    cluster.change_resolver(|resolver| resolver.directory = whole.directory);
    cluster.fails_with("externalAccountRequired").await;
    cluster.change_resolver(|r| r.external_account = Some(("kid".into(), "missing".into())));
    cluster.fails_with("there is no secret missing").await;
    cluster.add_secret("eab", &format!("{}\n", url_safe(KEY)));
    cluster.change_resolver(|r| r.external_account = Some(("kid".into(), "eab".into())));
    cluster.has(&["a.test"]).await;
}

#[tokio::test]
async fn an_account_that_the_ca_has_lost_is_made_again() {
    let (names, port) = (Names::start().await, free_port());
    let old = Pebble::start_at(port, names.port, false).await;
    let before = Cluster::new(&old.proxy, old.resolver(Challenge::Http), &["a.test"]);
    let leader = before.lead();
    before.has(&["a.test"]).await;
    leader.abort();
    drop(old);

    let new = Pebble::start_at(port, names.port, false).await;
    let cluster = Cluster::new(&new.proxy, new.resolver(Challenge::Http), &["b.test"]);
    cluster.state.lock().unwrap().records = before.state.lock().unwrap().records.clone();
    cluster.lead();
    cluster.fails_with("accountDoesNotExist").await;
    until_some("the certificate", || cluster.statuses()[0].valid).await;
}

#[tokio::test]
async fn an_imported_certificate_is_served_until_its_renewal_replaces_it() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    let cluster =
        Cluster::new(&pebble.proxy, pebble.resolver(Challenge::Http), &["a.test", "b.test"]);
    let (fresh, due) =
        (crate::own::import(&cluster, "a.test", 60), crate::own::import(&cluster, "b.test", 20));
    assert_eq!(cluster.certificates().await["b.test"], due);
    cluster.lead();
    let is_renewed = || cluster.statuses()[1].next_order.filter(|next| *next > now());
    until_some("the renewal", is_renewed).await;
    let all = cluster.certificates().await;
    assert!(all["a.test"] == fresh && all["b.test"] != due);
    assert_eq!(pebble.counts(), [1, 1, 1]);
}

#[tokio::test]
async fn an_order_that_the_ca_has_lost_is_made_again() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(Challenge::Http), &["a.test"]);
    cluster.state.lock().unwrap().mishap = Some((3, Mishap::DiesAfter));
    let first = cluster.lead();
    until_some("the proof", || cluster.entries().pop()).await;
    first.abort();
    for record in cluster.state.lock().unwrap().records.values_mut() {
        let text = str::from_utf8(record).unwrap().replace("/my-order/", "/my-order/lost");
        *record = std::sync::Arc::new(text.into_bytes().into());
    }
    cluster.lead();
    cluster.has(&["a.test"]).await;
    assert_eq!(pebble.counts(), [1, 2, 1]);
}
