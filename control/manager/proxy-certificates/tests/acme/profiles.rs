//! Profiles, at a mock with Let's Encrypt's rules for addresses: Debian's Pebble has no profiles.
//! The mock asks for no challenges. `orders` has Pebble validate an address.
use crate::{
    cluster::{Cluster, now, serve},
    servers::Names,
};
use axum::{
    Json, Router,
    extract::State,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::StatusCode;
use rcgen::{CertificateParams, CertificateSigningRequestParams, DnType, Issuer, KeyPair, SanType};
use serde_json::{Value, json};
use shoal_routes::Resolver;
use shoal_test_support::until_some;
use std::sync::{Arc, Mutex};
use time::OffsetDateTime;

const SHORT_LIFE: i64 = 160 * 3600;
const LONG_LIFE: i64 = 90 * 24 * 3600;

/// A CA that works on one order at a time.
#[derive(Default)]
struct Ca {
    url: String,
    orders: Vec<Value>,
    /// The certificate of the last order.
    chain: Option<String>,
}

type Shared = Arc<Mutex<Ca>>;

impl Ca {
    fn order(&self) -> Response {
        let url = &self.url;
        let order = json!({
            "status": if self.chain.is_some() { "valid" } else { "ready" },
            "authorizations": [],
            "finalize": format!("{url}/finalize"),
            "certificate": format!("{url}/certificate"),
            "replaces": self.orders.last().unwrap()["replaces"],
        });
        ([("location", format!("{url}/order"))], Json(order)).into_response()
    }
}

fn decode(text: &Value) -> Vec<u8> {
    BASE64_URL_SAFE_NO_PAD.decode(text.as_str().unwrap()).unwrap()
}

fn payload(signed: &Value) -> Value {
    serde_json::from_slice(&decode(&signed["payload"])).unwrap()
}

fn reject(kind: &str) -> Response {
    let problem = json!({ "type": format!("urn:ietf:params:acme:error:{kind}") });
    (StatusCode::BAD_REQUEST, Json(problem)).into_response()
}

async fn directory(State(ca): State<Shared>) -> Json<Value> {
    let url = ca.lock().unwrap().url.clone();
    Json(json!({
        "newNonce": format!("{url}/nonce"),
        "newAccount": format!("{url}/account"),
        "newOrder": format!("{url}/new-order"),
        "renewalInfo": format!("{url}/window"),
        "meta": { "profiles": { "classic": "", "shortlived": "" } },
    }))
}

async fn new_order(State(ca): State<Shared>, Json(signed): Json<Value>) -> Response {
    let order = payload(&signed);
    if order["identifiers"][0]["type"] == "ip" && order["profile"] != "shortlived" {
        return reject("rejectedIdentifier");
    }
    let mut ca = ca.lock().unwrap();
    ca.orders.push(order);
    ca.chain = None;
    ca.order()
}

async fn last_order(State(ca): State<Shared>, _body: String) -> Response {
    ca.lock().unwrap().order()
}

async fn finalize(State(ca): State<Shared>, Json(signed): Json<Value>) -> Response {
    let mut ca = ca.lock().unwrap();
    let order = ca.orders.last().unwrap().clone();
    let der = decode(&payload(&signed)["csr"]);
    let mut request = CertificateSigningRequestParams::from_der(&der.into()).unwrap();
    let params = &mut request.params;
    let identifier = match &params.subject_alt_names[..] {
        [SanType::IpAddress(address)] => json!({ "type": "ip", "value": address.to_string() }),
        [SanType::DnsName(name)] => json!({ "type": "dns", "value": name.as_str() }),
        _ => Value::Null,
    };
    let has_common_name = params.distinguished_name.get(&DnType::CommonName).is_some();
    if identifier != order["identifiers"][0] || has_common_name {
        return reject("badCSR");
    }
    let life = if order["profile"] == "shortlived" { SHORT_LIFE } else { LONG_LIFE };
    let start = now();
    params.not_before = OffsetDateTime::from_unix_timestamp(start).unwrap();
    params.not_after = OffsetDateTime::from_unix_timestamp(start + life).unwrap();
    params.use_authority_key_identifier_extension = true;
    let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
    ca.chain = Some(request.signed_by(&issuer).unwrap().pem());
    ca.order()
}

async fn certificate(State(ca): State<Shared>, _body: String) -> String {
    ca.lock().unwrap().chain.clone().unwrap()
}

/// Starts the CA, and returns a cluster that wants a certificate for `name` from it.
async fn cluster_at(ca: &Shared, names: &Names, name: &str, profile: Option<&str>) -> Arc<Cluster> {
    let router = Router::new()
        .route("/dir", get(directory))
        .route("/nonce", get([("replay-nonce", "n")]))
        .route("/account", post(([("location", "/account/1")], "{}")))
        .route("/new-order", post(new_order))
        .route("/order", post(last_order))
        .route("/finalize", post(finalize))
        .route("/certificate", post(certificate))
        .with_state(Arc::clone(ca));
    let url = format!("http://127.0.0.1:{}", serve(router).await);
    let resolver = Resolver {
        directory: Some(format!("{url}/dir")),
        name_servers: vec![format!("127.0.0.1:{}", names.port)],
        profile: profile.map(str::to_owned),
        ..Resolver::default()
    };
    ca.lock().unwrap().url = url;
    Cluster::new(&Arc::default(), resolver, &[name])
}

/// Makes each certificate old enough to renew, with a renewal window that has passed.
fn make_due(cluster: &Cluster) {
    for record in cluster.state.lock().unwrap().records.values_mut() {
        let mut stored: Value = serde_json::from_slice(record.as_slice()).unwrap();
        if let Some(managed) = stored.get_mut("managed") {
            managed["obtained"] = json!(0);
            managed["window"] = json!({ "start": 0, "end": 2, "chosen": 1 });
        }
        *record = Arc::new(stored.to_string().into_bytes().into());
    }
}

#[tokio::test]
async fn addresses_get_the_short_lived_profile_and_names_get_the_resolvers() {
    let names = Names::start().await;
    for (name, profile, life) in [
        ("127.0.0.1", None, SHORT_LIFE),
        ("::1", None, SHORT_LIFE),
        ("a.test", None, LONG_LIFE),
        ("a.test", Some("shortlived"), SHORT_LIFE),
    ] {
        let cluster = cluster_at(&Shared::default(), &names, name, profile).await;
        let leader = cluster.lead();
        cluster.has(&[name]).await;
        leader.abort();
        let status = cluster.statuses().remove(0);
        let (start, end) = status.valid.unwrap();
        assert_eq!(end - start, life, "{name}");
        assert_eq!(status.next_order, Some(end - life / 3), "{name}");
    }
}

#[tokio::test]
async fn a_renewal_keeps_the_profile_and_names_the_certificate_that_it_replaces() {
    let names = Names::start().await;
    let ca = Shared::default();
    let cluster = cluster_at(&ca, &names, "127.0.0.1", None).await;
    let first = cluster.lead();
    let old = cluster.certificates().await;
    first.abort();
    first.await.unwrap_err();
    make_due(&cluster);
    cluster.lead();
    until_some("the renewal", || cluster.statuses()[0].next_order.filter(|at| *at > now())).await;
    let new = cluster.certificates().await;
    assert_ne!(new["127.0.0.1"].chain, old["127.0.0.1"].chain);
    let renewal = ca.lock().unwrap().orders.pop().unwrap();
    assert!(renewal["profile"] == "shortlived" && renewal["replaces"].is_string(), "{renewal}");
}

#[tokio::test]
async fn an_unknown_profile_is_not_ordered_and_the_error_lists_the_known_ones() {
    let names = Names::start().await;
    let ca = Shared::default();
    let cluster = cluster_at(&ca, &names, "a.test", Some("short")).await;
    cluster.lead();
    cluster.fails_with("no profile short (it offers classic, shortlived)").await;
    assert!(ca.lock().unwrap().orders.is_empty());
}
