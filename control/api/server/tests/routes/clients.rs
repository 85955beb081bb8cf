//! Requests as real clients write them, byte by byte where it matters, and the fields that these
//! clients read.
use crate::fixture::{Fixture, filter};
use axum::http::Method;
use base64::{Engine as _, prelude::BASE64_URL_SAFE};
use serde_json::{Value, json};
use shoal_api::memory::MemorySwarm;
use shoal_images::testimage::docker_archive;
use shoal_model::{Change, GenericResource, Node, Object, State};
use shoal_test_support::{eventually, timing};
use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

fn cluster() -> Fixture {
    Fixture::new(MemorySwarm::three_nodes())
}

/// A cluster whose first node was changed.
fn cluster_with(change: impl FnOnce(&mut Node)) -> Fixture {
    let swarm = MemorySwarm::three_nodes();
    let edit = |state: &State| {
        let mut node = state.nodes.values().next().unwrap().clone();
        change(&mut node);
        vec![Change::Put(Object::Node(Box::new(node)))]
    };
    swarm.edit(edit).unwrap();
    Fixture::new(swarm)
}

/// Ids of all tasks, ended ones included.
fn tasks(f: &Fixture) -> Vec<String> {
    let tasks = f.get("/tasks").json();
    tasks.as_array().unwrap().iter().map(|t| t["ID"].to_string()).collect()
}

/// Sends a request as it is on a new connection and returns the response.
fn raw(f: &Fixture, request: &str) -> String {
    let host = f.server.host();
    let mut stream = UnixStream::connect(host.strip_prefix("unix://").unwrap()).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn an_image_is_not_loaded_any_more_when_its_client_has_left() {
    /// Size of the file in the archive. Copying it takes much longer than noticing the client's
    /// end.
    const SIZE: u64 = 32 << 30;
    const PART: usize = 64 << 20;
    let f = cluster();
    let mut header = tar::Header::new_gnu();
    header.set_path("layer").unwrap();
    header.set_size(SIZE);
    header.set_cksum();
    let mut body = zstd::encode_all(header.as_bytes().as_slice(), 1).unwrap();
    let part = zstd::encode_all(vec![0; PART].as_slice(), 1).unwrap();
    (0..SIZE / PART as u64).for_each(|_| body.extend(&part));
    let host = f.server.host();
    let mut stream = UnixStream::connect(host.strip_prefix("unix://").unwrap()).unwrap();
    let head = "POST /v1.50/images/load HTTP/1.1\r\nHost: x\r\nContent-Length:";
    write!(stream, "{head} {}\r\n\r\n", body.len()).unwrap();
    stream.write_all(&body).unwrap();
    let unfinished = || fs::read_dir(f.server.images().join("tmp")).unwrap().count();
    eventually("the load begins", || unfinished() > 0);
    drop(stream);
    let left = Instant::now();
    eventually("the load is cancelled", || unfinished() == 0);
    timing::at_most(left.elapsed(), Duration::from_secs(5), "cancelling the load");
}

/// Health checks are stored and returned under Go's name, and are kept when docker's client scales
/// the service.
#[test]
fn scaling_a_service_with_a_health_check_replaces_no_task() {
    let f = cluster();
    let check = json!({ "Test": ["CMD-SHELL", "true"], "Interval": 2_000_000_000_i64 });
    for name in ["Healthcheck", "HealthCheck", "healthcheck"] {
        let created = f.post(
            "/services/create",
            json!({ "Name": name, "TaskTemplate": { "ContainerSpec": { "Image": "i", name: check } } }),
        );
        assert_eq!((created.status.as_u16(), &created.json()["Warnings"]), (201, &Value::Null));
        let path = format!("/services/{name}");
        let service = f.get(&path).json();
        let container = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
        assert_eq!((&container["Healthcheck"], container.get("HealthCheck")), (&check, None));
        let before = tasks(&f);
        // Go's client omits empty fields, and adds some that were missing.
        let mut spec = service["Spec"].clone();
        spec["Mode"]["Replicated"]["Replicas"] = 3.into();
        spec["TaskTemplate"]["Resources"] = json!({ "Limits": {}, "Reservations": {} });
        spec["TaskTemplate"]["RestartPolicy"] = Value::Null;
        let version = &service["Version"]["Index"];
        assert_eq!(f.post(&format!("{path}/update?version={version}"), spec).status, 200);
        let after = tasks(&f);
        assert_eq!(after.len(), before.len() + 2, "{name}");
        assert!(before.iter().all(|id| after.contains(id)), "{name}");
        let task =
            f.get(&format!("/tasks?filters={}", filter(json!({ "service": [name] })))).json();
        assert_eq!(task[0]["Spec"]["ContainerSpec"]["Healthcheck"], check);
        assert_eq!(task[0]["Labels"], json!({}));
    }
}

#[test]
fn docker_py_s_and_caprover_s_spellings_are_understood() {
    let f = cluster();
    let template = json!({ "ContainerSpec": { "Image": "i", "Labels": { "a": null } } });
    for (name, mode) in [
        ("global", json!({ "global": {} })),
        ("three", json!({ "replicated": { "Replicas": 3 } })),
        ("plain", json!({ "Replicated": {} })),
    ] {
        let body = json!({ "name": name, "taskTemplate": template, "mode": mode });
        assert_eq!(f.post("/services/create", body).status, 201);
        assert_eq!(f.get(&format!("/services/{name}")).json()["Spec"]["Name"], name);
    }
    let running = |name| f.get(&format!("/tasks?filters={}", filter(json!({ "service": [name] }))));
    assert_eq!(running("global").json().as_array().unwrap().len(), 3);
    assert_eq!(running("three").json().as_array().unwrap().len(), 3);
    let labels =
        f.get("/services/plain").json()["Spec"]["TaskTemplate"]["ContainerSpec"]["Labels"].take();
    assert_eq!(labels, json!({ "a": "" }));
    let ports = json!({ "Ports": [{ "Protocol": "TCP", "TargetPort": 80, "PublishMode": "HOST", "Name": "web" }] });
    let body = json!({ "Name": "ports", "TaskTemplate": template, "EndpointSpec": ports });
    assert_eq!(f.post("/services/create", body).status, 201);
    let port = f.get("/services/ports").json()["Endpoint"]["Ports"][0].take();
    assert_eq!(
        (&port["Protocol"], &port["PublishMode"], &port["Name"]),
        (&json!("tcp"), &json!("host"), &json!("web"))
    );
    // dockerode writes the parameters of an update into the body.
    let service = f.get("/services/plain").json();
    let mut spec = service["Spec"].clone();
    spec["version"] = service["Version"]["Index"].clone();
    spec["TaskTemplate"]["ContainerSpec"]["Colour"] = "red".into();
    let path = format!("/services/plain/update?version={}", service["Version"]["Index"]);
    let warnings = f.post(&path, spec).json();
    assert_eq!(
        warnings["Warnings"],
        json!(["unknown field TaskTemplate.ContainerSpec.Colour is ignored"])
    );
}

#[test]
fn an_unknown_field_of_a_network_is_named_in_the_warning() {
    let f = cluster();
    let warning = |name: &str, key: &str| {
        let body = json!({ "Name": name, "Driver": "overlay", key: true });
        let created = f.post("/networks/create", body);
        assert_eq!(created.status, 201, "{}", created.text);
        created.json()["Warning"].as_str().unwrap().to_owned()
    };
    assert_eq!(warning("odd", "Colour"), "unknown field Colour is ignored");
    assert_eq!(warning("old", "CheckDuplicate"), "", "docker-py always sends it");
}

#[test]
fn a_wrong_type_names_the_field_and_where_it_is() {
    let f = cluster();
    let body = json!({ "TaskTemplate": { "ContainerSpec": { "Image": "i", "Env": "A=b" } } });
    let answer = f.post("/services/create", body);
    assert_eq!(answer.status, 400);
    let message = answer.message();
    assert!(
        message.contains("TaskTemplate.ContainerSpec.Env: invalid type: string \"A=b\""),
        "{message}"
    );
    assert!(message.contains("at line 1 column"), "{message}");
}

#[test]
fn what_no_node_could_run_is_refused_at_once() {
    let f = cluster();
    let create = |container: Value| {
        f.post(
            "/services/create",
            json!({ "Name": "x", "TaskTemplate": { "ContainerSpec": container } }),
        )
    };
    for (container, words) in [
        (json!({ "Image": "Upper/Case" }), "Upper/Case"),
        (json!({ "Image": "i", "Env": ["=x"] }), "invalid environment variable: \"=x\""),
    ] {
        let answer = create(container);
        assert_eq!(answer.status, 400, "{}", answer.text);
        assert!(answer.message().contains(words), "{}", answer.text);
    }
    assert_eq!(f.post("/services/create", json!({ "Name": "x" })).status, 400);
}

#[test]
fn networks_beside_the_template_are_answered_in_it_and_kept_by_clients_that_know_no_others() {
    let f = cluster();
    f.post("/networks/create", json!({ "Name": "app", "Driver": "overlay" }));
    let old = json!({
        "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "i" } }, "Networks": [{ "Target": "app" }],
    });
    assert_eq!(f.post("/services/create", old).status, 201);
    let service = f.get("/services/web").json();
    assert_eq!(service["Spec"]["TaskTemplate"]["Networks"][0]["Target"], "app");
    assert_eq!(service["Spec"].get("Networks"), None);
    let before = tasks(&f);
    let path = format!("/services/web/update?version={}", service["Version"]["Index"]);
    assert_eq!(f.post(&path, service["Spec"].clone()).status, 200);
    assert_eq!(tasks(&f), before);
}

#[test]
fn blocks_that_are_there_are_answered_whole() {
    let f = cluster();
    let body = json!({
        "Name": "web",
        "TaskTemplate": { "ContainerSpec": { "Image": "i" }, "RestartPolicy": { "Delay": 0 } },
        "UpdateConfig": { "Delay": 1_000_000_000 }, "RollbackConfig": { "Parallelism": 2 },
    });
    assert_eq!(f.post("/services/create", body).status, 201);
    let spec = f.get("/services/web").json()["Spec"].take();
    let update = json!({
        "Parallelism": 0, "Delay": 1_000_000_000, "FailureAction": "pause", "MaxFailureRatio": 0,
        "Order": "stop-first",
    });
    assert_eq!(spec["UpdateConfig"], update);
    assert_eq!(spec["RollbackConfig"]["Parallelism"], 2);
    let template = &spec["TaskTemplate"];
    assert_eq!(
        template["RestartPolicy"],
        json!({ "Condition": "any", "Delay": 0, "MaxAttempts": 0 })
    );
    assert_eq!(template["Resources"], json!({ "Limits": {}, "Reservations": {} }));
    assert_eq!(template["ContainerSpec"]["Isolation"], "default");
    let spec = f.get("/services/web?insertDefaults=true").json()["Spec"].take();
    assert_eq!(spec["UpdateConfig"]["Monitor"], 5_000_000_000_i64);
}

#[test]
fn credentials_without_a_name_are_none() {
    let f = cluster();
    let portainer = json!({ "username": "", "password": "", "serveraddress": "docker.io" });
    let portainer = BASE64_URL_SAFE.encode(portainer.to_string());
    // Docker ignores unreadable credentials, too.
    let unreadable = ["%%%", "bm90IGpzb24="];
    for (number, header) in ["", "e30=", "e30", &portainer].iter().chain(&unreadable).enumerate() {
        let template = json!({ "ContainerSpec": { "Image": "i" } });
        let body = json!({ "Name": format!("s{number}"), "TaskTemplate": template });
        let headers = [("X-Registry-Auth", *header)];
        let answer = f.call_with(Method::POST, "/services/create", body, &headers);
        assert_eq!(answer.status, 201, "{}", answer.text);
    }
}

#[test]
fn json_may_stand_in_the_query_as_it_is_and_be_long() {
    let f = cluster();
    f.service("web");
    let get = |target: &str| {
        raw(&f, &format!("GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"))
    };
    // autoheal, by curl
    let answer =
        get(r#"/containers/json?filters={"health":["unhealthy"],"label":["autoheal=true"]}"#);
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("[]"), "{answer}");
    let answer = get(r#"/v1.44/services?filters={"name":["none"]}"#);
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("[]"), "{answer}");
    // dockerode: the specification is in the query, too
    let service = f.get("/services/web").json();
    let mut spec = service["Spec"].clone();
    spec["Labels"]["long"] = "x".repeat(200_000).into();
    let body = spec.to_string();
    let query: String = body.bytes().map(|b| format!("%{b:02X}")).collect();
    let answer = raw(
        &f,
        &format!(
            "POST /services/web/update?version={}&TaskTemplate={query} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            service["Version"]["Index"],
            body.len()
        ),
    );
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert_eq!(
        f.get("/services/web").json()["Spec"]["Labels"]["long"].as_str().unwrap().len(),
        200_000
    );
}

#[test]
fn a_page_in_a_browser_cannot_post() {
    let f = cluster();
    let body = json!({ "Name": "x", "TaskTemplate": { "ContainerSpec": { "Image": "i" } } });
    for (kind, status) in [
        ("application/json", 201),
        ("text/plain", 400),
        ("application/x-www-form-urlencoded", 400),
        ("", 400),
    ] {
        let answer =
            f.call_with(Method::POST, "/services/create", body.clone(), &[("Content-Type", kind)]);
        assert_eq!(answer.status, status, "{kind}: {}", answer.text);
        assert!(
            status == 201 || answer.message().contains("must be 'application/json'"),
            "{}",
            answer.text
        );
    }
    let charset = "application/json; charset=utf-8";
    let again = f.call_with(Method::POST, "/services/create", body, &[("Content-Type", charset)]);
    assert_eq!(again.status, 409, "{}", again.text);
    // A request without a body needs no type.
    assert_eq!(f.call_with(Method::POST, "/swarm/leave", Value::Null, &[]).status, 400);
}

#[test]
fn every_host_has_docker_s_own_networks_and_they_stay() {
    let f = cluster();
    let names = |filters: Value| -> Vec<String> {
        let list = f.get(&format!("/networks?filters={}", filter(filters))).json();
        list.as_array().unwrap().iter().map(|n| n["Name"].as_str().unwrap().to_owned()).collect()
    };
    f.post("/networks/create", json!({ "Name": "proxy", "Driver": "overlay" }));
    f.post("/networks/create", json!({ "Name": "proxy2", "Driver": "overlay" }));
    assert_eq!(names(json!({ "scope": ["local"] })), ["bridge", "host", "none"]);
    assert_eq!(names(json!({ "type": ["builtin"] })), ["bridge", "host", "none"]);
    assert_eq!(names(json!({ "name": ["^proxy$"] })), ["proxy"]);
    assert_eq!(names(json!({ "dangling": ["true"] })).len(), 3, "with ingress");
    let host = f.get("/networks/host").json();
    assert_eq!((&host["Scope"], &host["Driver"]), (&json!("local"), &json!("host")));
    let by_id = f.get(&format!("/networks/{}", host["Id"].as_str().unwrap()));
    assert_eq!(by_id.json()["Name"], "host");
    // Clients look there before they attach a service to it.
    assert_eq!(f.get("/networks/host?scope=swarm").json()["Scope"], "swarm");
    assert_eq!(f.get("/networks/proxy?scope=local").status, 404);
    assert_eq!(f.delete("/networks/bridge").status, 403);
    assert_eq!(
        f.post("/networks/create", json!({ "Name": "none", "Driver": "overlay" })).status,
        403
    );
    let prune = |filters: Value| {
        let answer = f.post(&format!("/networks/prune?filters={}", filter(filters)), Value::Null);
        assert_eq!(answer.status, 200, "{}", answer.text);
        answer.json()["NetworksDeleted"].as_array().unwrap().len()
    };
    assert_eq!(prune(json!({ "until": ["24h"] })), 0);
    // Far ahead: the host's clock may be set back while this runs.
    assert_eq!(prune(json!({ "until": ["2100-01-01T00:00:00Z"], "label!": ["keep"] })), 2);
}

#[test]
fn the_engine_s_version_is_one_that_clients_accept() {
    let f = cluster();
    let (version, info) = (f.get("/version").json(), f.get("/info").json());
    assert_eq!((&version["Version"], &info["ServerVersion"]), (&json!("29.2.1"), &json!("29.2.1")));
    let components = version["Components"].as_array().unwrap();
    assert!(components.iter().any(|c| c["Name"] == "Shoal" && c["Version"] == "0.1.0"));
    assert_eq!(info["SystemStatus"], json!([["Shoal Version", "0.1.0"]]));
    for field in ["CgroupVersion", "OSVersion", "NFd", "NGoroutines", "SwapLimit", "RegistryConfig"]
    {
        assert!(!info[field].is_null(), "{field}");
    }
}

#[test]
fn filters_of_cluster_objects_are_swarmkit_s() {
    let f = cluster_with(|node| {
        node.labels.insert("zone".to_owned(), "a".to_owned());
        let engine = node.description.as_mut().unwrap();
        engine.engine_labels.insert("disk".to_owned(), "ssd".to_owned());
    });
    let count = |path: &str, filters: Value| {
        let answer = f.get(&format!("{path}?filters={}", filter(filters)));
        (answer.status.as_u16(), answer.json().as_array().map_or(0, Vec::len))
    };
    assert_eq!(count("/nodes", json!({ "role": ["WORKER"] })), (200, 2));
    assert_eq!(count("/nodes", json!({ "role": ["boss"] })), (400, 0));
    assert_eq!(count("/nodes", json!({ "membership": ["accepted"] })), (200, 3));
    // `label` means the engine's labels alone.
    for (key, label, nodes) in
        [("label", "disk=ssd", 1), ("label", "zone", 0), ("node.label", "zone", 1)]
    {
        assert_eq!(count("/nodes", json!({ key: [label] })), (200, nodes), "{key}={label}");
    }
    f.service("web");
    assert_eq!(count("/services", json!({ "label": ["team="] })), (200, 1));
    assert_eq!(count("/tasks", json!({ "label": ["team="] })), (200, 2));
    assert_eq!(count("/tasks", json!({ "label": ["team=db"] })), (200, 0));
    assert_eq!(count("/tasks", json!({ "desired-state": ["RUNNING", "shutdown"] })), (200, 2));
    assert_eq!(count("/tasks", json!({ "desired-state": ["Shutdown"] })), (200, 0));
    assert_eq!(count("/tasks", json!({ "desired-state": [""] })), (200, 2));
    assert_eq!(count("/tasks", json!({ "desired-state": ["asleep"] })), (400, 0));
    assert_eq!(count("/tasks", json!({ "service": ["web"], "node": ["self"] })).0, 200);
    for name in ["a", "b", "c"] {
        f.post("/secrets/create", json!({ "Name": name, "Data": "YQ==" }));
    }
    let id = f.get("/secrets/a").json()["ID"].as_str().unwrap().to_owned();
    assert_eq!(count("/secrets", json!({ "id": [id], "names": ["b"] })), (200, 2));
}

#[test]
fn a_task_shows_the_generic_resources_that_it_was_assigned() {
    let f = cluster_with(|node| {
        node.description.as_mut().unwrap().generic_resources = vec![
            GenericResource::Named { kind: "gpu".to_owned(), value: "one".to_owned() },
            GenericResource::Discrete { kind: "ssd".to_owned(), value: 3 },
        ];
    });
    let discrete = |kind: &str, value: i64| {
        let amount = json!({ "Kind": kind, "Value": value });
        json!({ "DiscreteResourceSpec": amount })
    };
    let reserved = json!({ "GenericResources": [discrete("gpu", 1), discrete("ssd", 2)] });
    let template = json!({
        "ContainerSpec": { "Image": "i" }, "Resources": { "Reservations": reserved },
    });
    let created = f.post("/services/create", json!({ "Name": "web", "TaskTemplate": template }));
    assert_eq!(created.status, 201, "{}", created.text);
    let named = json!({ "NamedResourceSpec": { "Kind": "gpu", "Value": "one" } });
    assert_eq!(f.get("/tasks").json()[0]["GenericResources"], json!([named, discrete("ssd", 2)]));
}

#[test]
fn an_image_is_inspected_and_removed_by_its_own_platform_only() {
    let f = cluster();
    let archive = docker_archive("app:1", json!({}), &[]).unwrap();
    f.server.ctx.images.load(archive.as_slice()).unwrap();
    let delete = |platforms: &[Value]| {
        let platforms = platforms.iter().map(|one| format!("platforms={}", filter(one.clone())));
        let platforms: Vec<String> = platforms.collect();
        f.delete(&format!("/images/app:1?{}", platforms.join("&"))).status
    };
    let image = f.get("/images/app:1/json").json();
    let own = json!({ "os": image["Os"], "architecture": image["Architecture"] });
    let foreign = json!({ "os": "linux", "architecture": "mips" });
    assert_eq!(delete(std::slice::from_ref(&foreign)), 404);
    assert_eq!(delete(&[foreign.clone(), own.clone()]), 404);
    assert_eq!(delete(&[json!({ "os": "linux" })]), 400);
    for (action, platform, status) in
        [("json", &own, 200), ("json", &foreign, 404), ("history", &foreign, 404)]
    {
        let path = format!("/images/app:1/{action}?platform={}", filter(platform.clone()));
        assert_eq!(f.get(&path).status, status, "{path}");
    }
    assert_eq!(f.get("/images/app:1/json").status, 200);
    assert_eq!(delete(&[own]), 200);
    assert_eq!(f.get("/images/app:1/json").status, 404);
}

#[test]
fn a_mount_without_a_type_is_a_bind_mount() {
    let f = cluster();
    let mounts =
        json!([{ "Type": "", "Source": "/a", "Target": "/b" }, { "Source": "/c", "Target": "/d" }]);
    let template = json!({ "ContainerSpec": { "Image": "i", "Mounts": mounts } });
    let created = f.post("/services/create", json!({ "Name": "web", "TaskTemplate": template }));
    assert_eq!(created.status, 201, "{}", created.text);
    let spec = f.get("/services/web").json()["Spec"].take();
    let kept = spec["TaskTemplate"]["ContainerSpec"]["Mounts"].as_array().unwrap();
    assert!(kept.iter().all(|mount| mount["Type"] == "bind"), "{kept:?}");
}

#[test]
fn logs_have_the_content_type_of_the_client_s_version() {
    let f = cluster();
    f.service("web");
    let task = tasks(&f)[0].replace('"', "");
    for (version, kind) in [("1.41", "raw-stream"), ("1.42", "multiplexed-stream")] {
        for path in ["services/web", &format!("tasks/{task}")] {
            let answer = f.get(&format!("/v{version}/{path}/logs?stdout=1"));
            let expected = format!("application/vnd.docker.{kind}");
            assert_eq!(answer.headers["content-type"], expected, "{version} {path}");
        }
    }
}

#[test]
fn a_swarm_locks_its_managers_when_the_request_alone_says_so() {
    let f = Fixture::new(MemorySwarm::new());
    assert_eq!(
        f.post("/swarm/init", json!({ "AutoLockManagers": true, "Availability": "Drain" })).status,
        200
    );
    let swarm = f.get("/swarm").json();
    assert_eq!(swarm["Spec"]["EncryptionConfig"]["AutoLockManagers"], true);
    assert_eq!(f.get("/nodes").json()[0]["Spec"]["Availability"], "drain");
}

#[test]
fn a_volumes_name_may_have_slashes() {
    let f = Fixture::new(MemorySwarm::new());
    let answer = f.get("/v1.50/volumes/share/part");
    assert_eq!(
        (answer.status.as_u16(), answer.message()),
        (404, "get share/part: no such volume".to_owned())
    );
    assert_eq!(f.delete("/volumes/share/part?force=1").status, 204);
}

#[test]
fn networks_of_dockers_manual_are_made() {
    let f = cluster();
    let create = |name: &str, options: Value, config: Value| {
        let ipam = json!({ "Driver": "default", "Config": [config] });
        let body = json!({ "Name": name, "Driver": "overlay", "Options": options, "IPAM": ipam });
        let created = f.post("/networks/create", body);
        assert_eq!(created.status, 201, "{}", created.text);
        let warning = created.json()["Warning"].as_str().unwrap().to_owned();
        (warning, f.get(&format!("/networks/{name}")).json()["IPAM"]["Config"][0].clone())
    };
    let config = json!({ "Subnet": "10.11.0.0/16", "Gateway": "10.11.0.2" });
    let options = json!({ "com.docker.network.driver.mtu": "1200" });
    assert_eq!(create("mesh", options, config.clone()), (String::new(), config));
    let config = json!({
        "Subnet": "172.28.0.0/16", "IPRange": "172.28.5.0/24", "Gateway": "172.28.5.254",
        "AuxiliaryAddresses": { "printer": "172.28.5.9" },
    });
    // People copy options from networks of other drivers.
    let options = json!({ "com.docker.network.bridge.name": "br0", "encrypted": "false" });
    let (warning, shown) = create("range", options, config.clone());
    assert_eq!(shown, config);
    assert!(warning.contains("com.docker.network.bridge.name has no effect"), "{warning}");
    assert!(warning.contains("the network is always encrypted"), "{warning}");
}

#[test]
fn options_for_the_ipam_driver_are_returned_with_the_one_that_docker_adds() {
    let f = cluster();
    let ipam = json!({ "Driver": "default", "Options": { "foo": "bar" } });
    let body = json!({ "Name": "app", "Driver": "overlay", "IPAM": ipam });
    assert_eq!(f.post("/networks/create", body).status, 201);
    let options = json!({ "com.docker.network.ipam.serial": "true", "foo": "bar" });
    assert_eq!(f.get("/networks/app").json()["IPAM"]["Options"], options);
}

#[test]
fn every_kind_of_object_refuses_a_misspelt_guard_and_warns_of_another_label() {
    let f = cluster();
    let create = |kind: &str, label: &str| {
        let template = json!({ "ContainerSpec": { "Image": "i:1" } });
        let mut body = json!({ "Name": "a", "Labels": { label: "a" }, "Image": "i:1" });
        (body["TaskTemplate"], body["Data"]) = (template, json!("YQ=="));
        f.post(&format!("/{kind}/create"), body)
    };
    for kind in ["services", "containers", "networks", "volumes", "secrets", "configs"] {
        let refused = create(kind, "shoal.polcy.allow-clients");
        assert_eq!(refused.status, 400, "{kind}: {}", refused.text);
        assert!(refused.text.contains("write shoal.policy.allow-clients"), "{}", refused.text);
    }
    let created = create("services", "shoal.lb.algorythm");
    assert_eq!(created.status, 201, "{}", created.text);
    assert!(created.json()["Warnings"].to_string().contains("write shoal.lb.algorithm"));
}

#[test]
fn options_of_an_attachment_that_docker_ignores_are_named_in_a_warning() {
    let f = cluster();
    f.post("/networks/create", json!({ "Name": "backend", "Driver": "overlay" }));
    let networks = json!([{ "Target": "backend", "DriverOpts": { "colour": "red" } }]);
    let template = json!({ "ContainerSpec": { "Image": "i:1" }, "Networks": networks });
    let created = f.post("/services/create", json!({ "Name": "web", "TaskTemplate": template }));
    assert_eq!(created.status, 201, "{}", created.text);
    let warnings = json!(["the driver option colour of a network has no effect on a service"]);
    assert_eq!(created.json()["Warnings"], warnings);
}

#[test]
fn a_network_as_in_compose_s_manual_is_made_and_returned_as_it_was_asked_for() {
    let f = cluster();
    let config = json!({
        "Subnet": "172.28.0.0/16", "IPRange": "172.28.5.0/24", "Gateway": "172.28.5.254",
        "AuxiliaryAddresses": { "host1": "172.28.1.5", "host2": "172.28.1.6" },
    });
    let ipam = json!({ "Driver": "default", "Config": [config] });
    let made = f.post("/networks/create", json!({ "Name": "front", "IPAM": ipam }));
    assert_eq!(made.status, 201, "{}", made.text);
    let shown = f.get("/networks/front").json();
    assert_eq!(shown["IPAM"], json!({ "Driver": "default", "Options": null, "Config": [config] }));
}

#[test]
fn a_networks_id_comes_before_the_same_name_of_another() {
    let f = cluster();
    let create = |name: &str| {
        f.post("/networks/create", json!({ "Name": name })).json()["Id"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let first = create("zebra");
    let second = create(&first);
    assert_eq!(f.get(&format!("/networks/{first}")).json()["Name"], "zebra");
    assert_eq!(f.delete(&format!("/networks/{first}")).status, 204);
    assert_eq!(f.get("/networks/zebra").status, 404);
    assert_eq!(f.get(&format!("/networks/{first}")).json()["Id"], second.as_str());
}

#[test]
fn information_has_the_fields_whose_absence_clients_take_for_missing_support() {
    let info = cluster().get("/info").json();
    for field in ["CPUShares", "CPUSet", "MemoryLimit", "SwapLimit", "OomKillDisable"] {
        assert!(info[field].is_boolean(), "{field} is missing in {info}");
    }
    assert_eq!((&info["CPUShares"], &info["CPUSet"]), (&json!(true), &json!(true)));
    assert!(info["NEventsListener"].is_number(), "{info}");
    assert_eq!(info.get("BridgeNfIptables"), None);
    assert_eq!(cluster().get("/v1.49/info").json()["BridgeNfIptables"], json!(false));
}
