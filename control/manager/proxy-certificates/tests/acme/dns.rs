//! Orders with challenges in the DNS.
use crate::{
    cluster::{Cluster, serve},
    servers::{Bind, KEY, Names, Pebble, script},
};
use axum::{
    Json, Router,
    extract::{Path, Query, Request},
    middleware::{Next, from_fn},
    response::IntoResponse,
    routing::{delete, get},
};
use serde_json::{Value, json};
use shoal_routes::Challenge;
use shoal_test_support::until_some;
use std::{
    collections::BTreeMap,
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

const BOTH: &str = "*.shop.test shop.test";

#[tokio::test]
async fn updates_follow_a_delegation_but_no_wildcard_and_leave_other_values() {
    let records = "_acme-challenge TXT other\n_acme-challenge.far CNAME far.proofs.test.\n\
                   *.wild CNAME elsewhere.invalid.";
    let bind = Bind::start(records).await;
    let pebble = Pebble::start(bind.port).await;
    let wanted = [BOTH, "*.far.shop.test", "*.wild.shop.test"];
    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(bind.challenge()), &wanted);
    cluster.add_secret("tsig", &format!("\u{feff}\"{KEY}\"\r\n"));
    cluster.lead();
    cluster.has(&["*.far.shop.test", BOTH, "*.wild.shop.test"]).await;
    let zones = bind.zone("shop.test") + &bind.zone("proofs.test");
    assert!(zones.matches("TXT").count() == 1 && zones.contains("\"other\""), "{zones}");
}

#[tokio::test]
async fn a_refused_update_is_explained_and_costs_no_further_order() {
    let bind = Bind::start("").await;
    let pebble = Pebble::start(bind.port).await;
    let outside = Cluster::new(&pebble.proxy, pebble.resolver(bind.challenge()), &["other.test"]);
    outside.add_secret("tsig", KEY);
    let leader = outside.lead();
    outside.fails_with("has not updated zone . with key updater.: Query Refused").await;
    leader.abort();

    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(bind.challenge()), &[BOTH]);
    cluster.add_secret("tsig", "d3Jvbmc=");
    cluster.lead();
    cluster.fails_with("the server has a different secret for this key").await;
    cluster.add_secret("tsig", KEY);
    until_some("the certificate", || cluster.statuses()[0].valid).await;
    assert_eq!(pebble.counts(), [2, 2, 1]);
}

#[tokio::test]
async fn a_program_that_holds_one_value_proves_a_wildcard_and_its_base() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    let directory = tempfile::tempdir().unwrap();
    let (program, calls) = (directory.path().join("set txt;"), directory.path().join("calls"));
    let text = r#"echo "$1 $2" >> "$CALLS"
        post() { curl -qsSf --noproxy '*' -d "{\"host\": \"$2\", \"value\": \"$3\"}" "$API/$1"; }
        post clear-txt "$2"
        [ "$1" = cleanup ] || post set-txt "$2" "$3""#;
    let program = script(&program, text);
    let challenge = Challenge::Command { program, secret: Some("env".to_owned()) };
    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(challenge), &[BOTH]);
    cluster.add_secret("env", &format!("API={}\r\nCALLS='{}'\r\n", names.api, calls.display()));
    cluster.lead();
    cluster.has(&[BOTH]).await;
    let round = "present _acme-challenge.shop.test.\ncleanup _acme-challenge.shop.test.\n";
    assert_eq!(fs::read_to_string(calls).unwrap(), round.repeat(2));
}

#[tokio::test]
async fn a_slow_provider_gets_the_resolvers_delay_and_no_more_than_its_limit() {
    let names = Names::start().await;
    let pebble = Pebble::start(names.port).await;
    let directory = tempfile::tempdir().unwrap();
    let text = r#"[ "$1 $2" = "present _acme-challenge.slow.test." ] || exit 0
        record="{\"host\": \"$2\", \"value\": \"$3\"}"
        (sleep 1; curl -qs --noproxy '*' -d "$record" "$API/set-txt") >/dev/null 2>&1 &"#;
    let program = script(&directory.path().join("set"), text);
    let order = |name, delay, limit| {
        let (program, secret) = (program.clone(), Some("env".to_owned()));
        let mut resolver = pebble.resolver(Challenge::Command { program, secret });
        (resolver.delay_seconds, resolver.propagation_seconds) = (delay, Some(limit));
        let cluster = Cluster::new(&pebble.proxy, resolver, &[name]);
        cluster.add_secret("env", &format!("API={}", names.api));
        cluster.lead();
        cluster
    };
    let (slow, never) = (order("slow.test", Some(5), 0), order("never.test", None, 1));
    never.fails_with("has not reached all DNS servers").await;
    slow.has(&["slow.test"]).await;
}

type Parameters = Query<BTreeMap<String, String>>;

/// Cloudflare's API for the zone `shop.test`. A record reaches the name server after a second.
fn cloudflare(names: Arc<Names>, records: &Arc<Mutex<Vec<Value>>>) -> Router {
    let success = |result: Value| Json(json!({"success": true, "errors": [], "result": result}));
    let zones = move |Query(query): Parameters| async move {
        success(if query["name"] == "shop.test" { json!([{"id": "z1"}]) } else { json!([]) })
    };
    let [listed, added, removed] = [(); 3].map(|()| Arc::clone(records));
    let list = move |Query(query): Parameters| async move {
        let all = listed.lock().unwrap();
        success(all.iter().filter(|record| record["name"] == query["name"]).cloned().collect())
    };
    let add = move |Json(mut record): Json<Value>| async move {
        assert!(record["type"] == "TXT" && record["ttl"].as_u64() >= Some(60));
        record["id"] = rand::random::<u64>().to_string().into();
        added.lock().unwrap().push(record.clone());
        let text = |field: &str| record[field].as_str().unwrap().trim_matches('"');
        let set = json!({"host": format!("{}.", text("name")), "value": text("content")});
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            names.call("set-txt", &set);
        });
        success(record)
    };
    let remove = move |Path(id): Path<String>| async move {
        removed.lock().unwrap().retain(|record| record["id"] != id);
        success(json!({"id": id}))
    };
    let guard = |request: Request, next: Next| async move {
        let is_of_zones = request.uri().path() == "/v4/zones";
        let token = if is_of_zones { "Bearer reader" } else { "Bearer right" };
        if request.headers()["authorization"] == token {
            return next.run(request).await;
        }
        let error = json!({"success": false, "errors": [{"message": "Invalid access token"}]});
        (http::StatusCode::FORBIDDEN, Json(error)).into_response()
    };
    Router::new()
        .route("/v4/zones", get(zones))
        .route("/v4/zones/z1/dns_records", get(list).post(add))
        .route("/v4/zones/z1/dns_records/{id}", delete(remove))
        .layer(from_fn(guard))
}

#[tokio::test]
async fn the_ca_is_told_when_cloudflares_records_have_spread() {
    let names = Arc::new(Names::start().await);
    let pebble = Pebble::start(names.port).await;
    let other = json!({"id": "0", "name": "_acme-challenge.eu.shop.test", "content": "other"});
    let records = Arc::new(Mutex::new(vec![other.clone()]));
    let api = format!("http://127.0.0.1:{}/v4/", serve(cloudflare(names, &records)).await);
    let challenge = |secret: &str| Challenge::Cloudflare {
        secret: secret.into(),
        api: Some(api.clone()),
        zone_secret: Some("zones".into()),
    };
    let wanted = "*.eu.shop.test eu.shop.test";
    let cluster = Cluster::new(&pebble.proxy, pebble.resolver(challenge("old")), &[wanted]);
    cluster.add_secret("zones", "reader");
    cluster.add_secret("old", "wrong");
    cluster.add_secret("new", "right\n");
    cluster.lead();
    cluster.fails_with("Cloudflare responded with 403 Forbidden: Invalid access token").await;
    cluster.change_resolver(|resolver| resolver.challenge = challenge("new"));
    cluster.has(&[wanted]).await;
    assert_eq!(*records.lock().unwrap(), [other]);
}
