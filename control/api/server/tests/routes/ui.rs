//! The web page, and what it needs of the API: who gets it, and who does not.
use crate::fixture::{Answer, Fixture};
use axum::http::Method;
use serde_json::{Value, json};
use shoal_api::{
    ApiContext, Authorization, Listener, memory::MemorySwarm, router, serve, testserver::TestServer,
};
use shoal_volumes::PluginDirectories;
use std::{fs, future::pending};
use tokio::net::UnixListener;

/// A server with the page.
fn with_page() -> Fixture {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let ctx = ApiContext { ui: true, ..server.ctx.clone() };
    Fixture { routes: router(ctx), server }
}

fn get(f: &Fixture, path: &str, headers: &[(&str, &str)]) -> Answer {
    f.call_with(Method::GET, path, Value::Null, headers)
}

#[test]
fn the_page_is_off_by_default() {
    let f = Fixture::new(MemorySwarm::three_nodes());
    for path in ["/ui", "/ui/", "/ui/page.js"] {
        let answer = f.get(path);
        assert_eq!((answer.status.as_u16(), &*answer.message()), (404, "page not found"), "{path}");
    }
    let foreign = get(&f, "/info", &[("Host", "example.org"), ("Origin", "https://example.org")]);
    assert_eq!(foreign.status, 200, "without the page, all is as in Docker");
    assert!(!foreign.headers.contains_key("content-security-policy"));
}

#[test]
fn the_page_consists_of_files_that_load_nothing_from_elsewhere() {
    let f = with_page();
    let entrance = f.get("/ui");
    assert_eq!(entrance.status, 307);
    assert_eq!(entrance.headers["location"], "ui/");
    let mut files = vec![
        ("/ui/".to_owned(), "text/html; charset=utf-8"),
        ("/ui/page.css".to_owned(), "text/css; charset=utf-8"),
    ];
    for directory in ["/ui/", "/ui/views/"] {
        let source = format!("{}/src/routes{directory}", env!("CARGO_MANIFEST_DIR"));
        let names = fs::read_dir(source).unwrap().map(|entry| entry.unwrap().file_name());
        let paths = names.map(|name| format!("{directory}{}", name.display()));
        let scripts = paths.filter(|path| path.rsplit('.').next() == Some("js"));
        files.extend(scripts.map(|path| (path, "text/javascript; charset=utf-8")));
    }
    for (path, kind) in files {
        let file = f.get(&path);
        assert_eq!(file.status, 200, "{path}");
        assert_eq!(file.headers["content-type"], kind);
        assert!(!file.text.contains("://"), "{path} names another host");
        assert!(!file.text.contains("innerHTML"), "{path} takes texts for HTML");
    }
    for path in ["/ui/", "/services"] {
        let headers = f.get(path).headers;
        let policy = headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert_eq!(headers["x-content-type-options"], "nosniff");
        assert_eq!(headers["x-frame-options"], "DENY");
        assert_eq!(headers["cache-control"], "no-store");
    }
    assert_eq!(f.get("/ui/other").status, 404);
}

#[test]
fn requests_of_other_sites_are_refused_and_change_nothing() {
    let f = with_page();
    let here = ("Host", "localhost:8080");
    for headers in [
        [here, ("Origin", "https://example.org")],
        [here, ("Origin", "null")],
        [here, ("Sec-Fetch-Site", "cross-site")],
        [here, ("Sec-Fetch-Site", "same-site")],
        [("Host", "rebound.example.org:8080"), ("Origin", "http://rebound.example.org:8080")],
    ] {
        let config = json!({ "Name": "c", "Data": "YQ==" });
        let refused = f.call_with(Method::POST, "/configs/create", config, &headers);
        assert_eq!(refused.status, 403, "{headers:?}: {}", refused.text);
        assert_eq!(get(&f, "/ui/", &headers).status, 403, "{headers:?}");
    }
    assert_eq!(f.get("/configs").json(), json!([]));
    let own = [here, ("Origin", "http://localhost:8080"), ("Sec-Fetch-Site", "same-origin")];
    assert_eq!(get(&f, "/configs", &own).status, 200);
}

#[test]
fn docker_works_while_the_page_is_served() {
    let f = with_page();
    f.service("web");
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("ui.sock");
    let listener = {
        let _runtime = f.server.handle.enter();
        Listener::Unix(UnixListener::bind(&socket).unwrap())
    };
    let ctx = ApiContext { ui: true, ..f.server.ctx.clone() };
    f.server.handle.spawn(serve(vec![listener], ctx, pending()));
    let host = format!("unix://{}", socket.display());
    let out = f.server.docker_at(&host, &["service", "ls", "--format", "{{.Name}}"], b"").unwrap();
    assert_eq!(String::from_utf8_lossy(&out.stdout), "web\n", "{out:?}");
}

#[test]
fn authorization_plugins_are_asked_for_the_page() {
    let dir = tempfile::tempdir().unwrap();
    let directories = PluginDirectories::only(vec![dir.path().to_owned()]);
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let authorization = Authorization::new(directories, vec!["absent".to_owned()]);
    let ctx = ApiContext { ui: true, authorization, ..server.ctx.clone() };
    let f = Fixture { routes: router(ctx), server };
    let refused = f.get("/ui/");
    assert_eq!(refused.status, 500);
    assert!(refused.message().starts_with("plugin absent failed"), "{}", refused.text);
}

#[test]
fn the_load_of_each_node_is_known() {
    let f = with_page();
    let spec = json!({
        "Name": "web", "Mode": { "Replicated": { "Replicas": 3 } },
        "TaskTemplate": {
            "ContainerSpec": { "Image": "i:1" },
            "Resources": { "Reservations": { "NanoCPUs": 100_000_000, "MemoryBytes": 1_000_000 } },
        },
    });
    let created = f.post("/services/create", spec);
    assert_eq!(created.status, 201, "{}", created.text);
    let loads = f.get("/shoal/load").json();
    let sum = |key: &str| -> i64 {
        loads.as_object().unwrap().values().map(|load| load[key].as_i64().unwrap()).sum()
    };
    let sums = (sum("Tasks"), sum("NanoCPUs"), sum("MemoryBytes"));
    assert_eq!(sums, (3, 300_000_000, 3_000_000), "{loads}");
}
