//! Renewal windows and rate limits, at a mock: Debian's Pebble has neither.
use crate::{
    cluster::{Cluster, now, serve},
    own::import,
    servers::Names,
};
use axum::{
    Json, Router,
    routing::{get, post},
};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use shoal_routes::Resolver;
use shoal_test_support::until_some;
use std::sync::{Arc, Mutex};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

const DAY: i64 = 24 * 3600;

/// A cluster with a certificate that has 80 days left, at a CA that suggests this window and refuses
/// all orders. Returns the orders, too.
async fn cluster(
    names: &Names,
    window: [i64; 2],
    retry_after: String,
) -> (Arc<Cluster>, Arc<Mutex<Vec<Value>>>) {
    let directory = |headers: HeaderMap| async move {
        let url = |path| format!("http://{}/{path}", headers["host"].to_str().unwrap());
        Json(json!({"newNonce": url("nonce"), "newAccount": url("account"),
            "newOrder": url("order"), "renewalInfo": url("window")}))
    };
    let [start, end] =
        window.map(|at| OffsetDateTime::from_unix_timestamp(at).unwrap().format(&Rfc3339).unwrap());
    let window = Json(json!({"suggestedWindow": {"start": start, "end": end}}));
    let orders = Arc::<Mutex<Vec<Value>>>::default();
    let noted = Arc::clone(&orders);
    let order = |Json(signed): Json<Value>| async move {
        let payload = BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap()).unwrap();
        let order: Value = serde_json::from_slice(&payload).unwrap();
        let (status, kind) = match order.get("replaces") {
            Some(_) => (StatusCode::CONFLICT, "alreadyReplaced"),
            None => (StatusCode::TOO_MANY_REQUESTS, "rateLimited"),
        };
        noted.lock().unwrap().push(order);
        let problem = json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "no"});
        (status, [("retry-after", retry_after)], Json(problem))
    };
    let router = Router::new()
        .route("/dir", get(directory))
        .route("/nonce", get([("replay-nonce", "n")]))
        .route("/account", post(([("location", "/account/1")], "{}")))
        .route("/order", post(order))
        .route("/window/{id}", get(window));
    let resolver = Resolver {
        directory: Some(format!("http://127.0.0.1:{}/dir", serve(router).await)),
        name_servers: vec![format!("127.0.0.1:{}", names.port)],
        ..Resolver::default()
    };
    let cluster = Cluster::new(&Arc::default(), resolver, &["a.test"]);
    import(&cluster, "a.test", 80);
    (cluster, orders)
}

#[tokio::test]
async fn a_window_sets_the_time_of_the_renewal_once() {
    let (names, window) = (Names::start().await, [now() + DAY, now() + 2 * DAY]);
    let (cluster, orders) = cluster(&names, window, String::new()).await;
    let first = cluster.lead();
    let in_window =
        || cluster.statuses()[0].next_order.filter(|at| (window[0]..window[1]).contains(at));
    until_some("the window", in_window).await;
    first.abort();
    let puts = cluster.state.lock().unwrap().puts;
    cluster.lead();
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    assert_eq!(cluster.state.lock().unwrap().puts, puts);
    assert!(orders.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_past_window_renews_at_once_and_a_limit_is_waited_out_by_every_leader() {
    let names = Names::start().await;
    let later = OffsetDateTime::from_unix_timestamp(now() + 2 * DAY).unwrap();
    let date = later.format(&time::format_description::well_known::Rfc2822).unwrap();
    for retry_after in [(2 * DAY).to_string(), date.replace("+0000", "GMT")] {
        let (cluster, orders) = cluster(&names, [now() - 2 * DAY, now() - DAY], retry_after).await;
        let first = cluster.lead();
        let status = cluster.fails_with("the CA says rateLimited: no").await;
        let pause = status.next_order.unwrap() - now();
        assert!((2 * DAY - 60..=2 * DAY + 3600).contains(&pause) && status.valid.is_some());
        first.abort();
        cluster.lead();
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        let orders = orders.lock().unwrap();
        let replaces: Vec<_> = orders.iter().map(|order| order["replaces"].is_string()).collect();
        assert_eq!(replaces, [true, false]);
    }
}
