//! Authorization plugins: what they are asked, and what becomes of requests that they refuse.
use crate::fixture::{Answer, Fixture};
use axum::{Json, Router, extract::Path, http::Method, routing::post};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use shoal_api::{ApiContext, Authorization, memory::MemorySwarm, router, testserver::TestServer};
use shoal_volumes::PluginDirectories;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;
use tokio::net::UnixListener;

/// Calls that the plugins have received: name, method and content.
type Calls = Arc<Mutex<Vec<(&'static str, String, Value)>>>;

struct Host {
    f: Fixture,
    dir: TempDir,
    calls: Calls,
}

impl Host {
    /// A server whose requests pass these plugins.
    fn new(plugins: &[&str]) -> Host {
        let dir = tempfile::tempdir().unwrap();
        let directories = PluginDirectories::only(vec![dir.path().to_owned()]);
        let plugins = plugins.iter().map(|name| (*name).to_owned()).collect();
        let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
        let authorization = Authorization::new(directories, plugins);
        let ctx = ApiContext { authorization, ..server.ctx.clone() };
        Host { f: Fixture { routes: router(ctx), server }, dir, calls: Calls::default() }
    }

    /// Starts a plugin. `verdict` gets method and content of a call.
    fn start(
        &self,
        name: &'static str,
        verdict: impl Fn(&str, &Value) -> Value + Clone + Send + Sync + 'static,
    ) {
        let calls = Arc::clone(&self.calls);
        let answer = move |Path(method): Path<String>, body: String| async move {
            if method == "Plugin.Activate" {
                return Json(json!({ "Implements": ["authz"] }));
            }
            let call = serde_json::from_str(&body).unwrap();
            let verdict = verdict(&method, &call);
            calls.lock().unwrap().push((name, method, call));
            Json(verdict)
        };
        let routes = Router::new().route("/{method}", post(answer));
        let path = self.dir.path().join(format!("{name}.sock"));
        let _runtime = self.f.server.handle.enter();
        let listener = UnixListener::bind(path).unwrap();
        tokio::spawn(async move { axum::serve(listener, routes).await });
    }

    fn create_config(&self, name: &str) -> Answer {
        self.f.post("/v1.50/configs/create", json!({ "Name": name, "Data": "YQ==" }))
    }

    /// Names and methods of the calls so far.
    fn received(&self) -> Vec<(&'static str, String)> {
        let calls = self.calls.lock().unwrap();
        calls.iter().map(|(name, method, _)| (*name, method.clone())).collect()
    }
}

fn allow(_: &str, _: &Value) -> Value {
    json!({ "Allow": true })
}

#[test]
fn plugins_see_a_request_and_its_answer_without_credentials() {
    let host = Host::new(&["one"]);
    host.start("one", allow);
    let headers = [("X-Registry-Auth", "secret"), ("Content-Type", "application/json")];
    let config = json!({ "Name": "c", "Data": "YQ==" });
    let created = host.f.call_with(Method::POST, "/v1.50/configs/create", config.clone(), &headers);
    assert_eq!(created.status, 201, "{}", created.text);
    let (request, response) = {
        let calls = host.calls.lock().unwrap();
        assert_eq!((&*calls[0].1, &*calls[1].1), ("AuthZPlugin.AuthZReq", "AuthZPlugin.AuthZRes"));
        (calls[0].2.clone(), calls[1].2.clone())
    };
    let decoded = |body: &Value| -> Value {
        serde_json::from_slice(&BASE64_STANDARD.decode(body.as_str().unwrap()).unwrap()).unwrap()
    };
    assert_eq!(request["RequestMethod"], "POST");
    assert_eq!(request["RequestUri"], "/v1.50/configs/create");
    assert_eq!(request["RequestHeaders"], json!({ "Content-Type": "application/json" }));
    assert_eq!(decoded(&request["RequestBody"]), config);
    assert_eq!((request.get("User"), request.get("ResponseStatusCode")), (None, None));
    assert_eq!(response["ResponseStatusCode"], 201);
    assert_eq!(decoded(&response["ResponseBody"]), created.json());
    assert_eq!(response["RequestBody"], request["RequestBody"]);
}

#[test]
fn a_plugin_may_spell_its_answer_as_go_allows() {
    let host = Host::new(&["one"]);
    host.start("one", |_, _| json!({ "allow": true, "Msg": null }));
    assert_eq!(host.create_config("c").status, 201);
}

#[test]
fn a_query_is_shown_as_the_handlers_read_it() {
    let host = Host::new(&["one"]);
    host.start("one", allow);
    // The server moves queries into this header that its HTTP library refuses.
    let moved = [("shoal-query", "force=1")];
    host.f.call_with(Method::DELETE, "/nodes/x?force=0", Value::Null, &moved);
    let calls = host.calls.lock().unwrap();
    assert_eq!(calls[0].2["RequestUri"], "/nodes/x?force=1");
    assert_eq!(calls[0].2["RequestHeaders"].get("Shoal-Query"), None);
}

#[test]
fn the_first_refusal_counts_and_nothing_was_done() {
    let host = Host::new(&["one", "two", "three"]);
    host.start("one", allow);
    host.start("two", |_, call| match call["RequestMethod"] == "POST" {
        true => json!({ "Allow": false, "Msg": "read only" }),
        false => json!({ "Allow": true }),
    });
    host.start("three", allow);
    let refused = host.create_config("c");
    assert_eq!(refused.status, 403);
    assert_eq!(refused.message(), "authorization denied by plugin two: read only");
    assert!(refused.headers.contains_key("api-version"));
    assert_eq!(host.received().len(), 2, "{:?}", host.received());
    assert_eq!(host.f.get("/configs").json(), json!([]));
    let asked: Vec<_> = host.received().into_iter().skip(2).map(|(name, _)| name).collect();
    assert_eq!(asked, ["one", "two", "three", "one", "two", "three"]);
}

#[test]
fn an_answer_may_be_refused_as_well() {
    let host = Host::new(&["one"]);
    host.start(
        "one",
        |method, _| json!({ "Allow": method == "AuthZPlugin.AuthZReq", "Msg": "not for you" }),
    );
    let refused = host.f.get("/configs");
    assert_eq!((refused.status.as_u16(), refused.text.contains("not for you")), (403, true));
    assert_eq!(host.f.get("/configs/none").status, 404, "an error remains");
}

#[test]
fn a_plugin_that_fails_allows_nothing() {
    let host = Host::new(&["late"]);
    let failed = host.f.get("/_ping");
    assert_eq!(failed.status, 500);
    assert_eq!(failed.message(), "plugin late failed with error: plugin \"late\" not found");
    host.start("late", |_, call| match call["RequestUri"] == "/info" {
        true => json!({ "Allow": true, "Err": "no database" }),
        false => json!({ "Allow": true }),
    });
    assert_eq!(host.f.get("/_ping").status, 200, "it has been started");
    let failed = host.f.get("/info");
    assert_eq!(failed.status, 500);
    assert_eq!(failed.message(), "plugin late failed with error: no database");
}

#[test]
fn of_a_stream_only_the_request_is_shown() {
    let host = Host::new(&["one"]);
    host.start("one", allow);
    host.f.service("web");
    let before = host.received().len();
    let logs = host.f.get("/services/web/logs?stdout=1");
    assert_eq!(logs.status, 200);
    assert_eq!(host.received()[before..], [("one", "AuthZPlugin.AuthZReq".to_owned())]);
}

#[test]
fn a_role_that_may_send_every_get_obtains_no_backup() {
    let host = Host::new(&["one"]);
    host.start("one", allow);
    assert_eq!(host.f.get("/v1.50/shoal/backup").status, 403);
    // The cluster in memory has no backups: these reach it.
    let without_plugins = Host::new(&[]);
    for answer in
        [host.f.post("/shoal/backup", Value::Null), without_plugins.f.get("/shoal/backup")]
    {
        assert!(answer.message().contains("not supported by this backend"), "{}", answer.text);
    }
}

#[test]
fn a_query_means_to_the_handlers_what_it_means_to_a_plugin() {
    let host = Host::new(&["one"]);
    host.start("one", allow);
    let first = host.f.post("/swarm/update?version=first&version=second", json!({}));
    assert!(first.message().contains("'first'"), "{}", first.text);
    for query in ["status=1;a&status=0", "status=1%zz&status=0"] {
        assert_eq!(host.f.get(&format!("/services?{query}")).status, 400, "{query}");
    }
    assert_eq!(host.f.get("/services?filters=%7B%7d").status, 200);
}

#[test]
fn a_container_has_no_bind_mount_by_another_word() {
    let host = Host::new(&[]);
    for kind in ["Bind", ""] {
        let mounts = json!([{ "Type": kind, "Source": "/nowhere", "Target": "/a" }]);
        let request = json!({ "Image": "i", "HostConfig": { "Mounts": mounts } });
        let refused = host.f.post("/containers/create", request);
        assert_eq!(refused.status, 400, "{}", refused.text);
        assert!(refused.message().starts_with("mount type unknown"), "{}", refused.text);
    }
}
