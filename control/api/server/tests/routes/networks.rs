//! Networks of a node.
use crate::fixture::{Fixture, filter};
use serde_json::{Value, json};
use shoal_api::memory::MemorySwarm;

#[test]
fn networks_of_this_node_need_no_cluster() {
    let f = Fixture::new(MemorySwarm::new());
    let create = |name: &str| f.post("/networks/create", json!({ "Name": name }));
    let created = create("app");
    assert_eq!(created.status, 201, "{}", created.text);
    assert_eq!(create("app").status, 409);
    let network = f.get("/networks/app").json();
    assert_eq!((&network["Driver"], &network["Scope"]), (&json!("bridge"), &json!("local")));
    assert_eq!(network["Id"], created.json()["Id"]);
    assert!(network["IPAM"]["Config"][0]["Gateway"].is_string(), "{network}");
    let names = |filters: Value| -> Vec<String> {
        let list = f.get(&format!("/networks?filters={}", filter(filters))).json();
        list.as_array().unwrap().iter().map(|n| n["Name"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(names(json!({ "type": ["custom"] })), ["app"]);
    assert_eq!(f.get("/networks/").json(), f.get("/networks").json());
    assert_eq!(names(json!({ "dangling": ["true"] })), ["app"]);
    let missing = json!({ "Container": "none" });
    assert_eq!(f.post("/networks/app/connect", missing.clone()).status, 404);
    assert_eq!(f.post("/networks/app/disconnect", missing).status, 404);
    assert_eq!(f.delete("/networks/app").status, 204);
    create("spare");
    assert_eq!(f.post("/networks/prune", Value::Null).json()["NetworksDeleted"], json!(["spare"]));
}

#[test]
fn a_configuration_network_has_settings_for_others() {
    let f = Fixture::new(MemorySwarm::new());
    let config = json!([{ "Subnet": "10.1.0.0/24", "Gateway": "10.1.0.254" }]);
    let lan = json!({
        "Name": "lan", "Driver": "bridge", "ConfigOnly": true, "Attachable": false, "Scope": "",
        "IPAM": { "Driver": "default", "Options": {}, "Config": config },
        "Options": { "parent": "eth0" }, "Labels": { "a": "b" },
    });
    let created = f.post("/networks/create", lan);
    assert_eq!(created.status, 201, "{}", created.text);
    let shown = f.get("/networks/lan").json();
    assert_eq!(
        (&shown["ConfigOnly"], &shown["Driver"], &shown["Scope"]),
        (&json!(true), &json!("null"), &json!("local"))
    );
    assert_eq!((&shown["Id"], &shown["IPAM"]["Config"]), (&created.json()["Id"], &config));
    let filters = filter(json!({ "driver": ["null"], "type": ["custom"] }));
    assert_eq!(f.get(&format!("/networks?filters={filters}")).json()[0]["Name"], "lan");

    let web = |key: &str, value: Value| {
        let from = json!({ "Network": "lan" });
        let mut body = json!({ "Name": "web", "Driver": "macvlan", "ConfigFrom": from });
        body[key] = value;
        f.post("/networks/create", body)
    };
    let refused = web("Options", json!({ "parent": "eth1" }));
    assert_eq!(refused.status, 403, "{}", refused.text);
    assert!(refused.message().starts_with("network driver options are not supported"));
    let refused = web("ConfigFrom", json!({ "Network": "none-such" }));
    assert_eq!(refused.status, 404, "{}", refused.text);
    assert_eq!(web("Internal", json!(false)).status, 201);
    let shown = f.get("/networks/web").json();
    assert_eq!((&shown["IPAM"]["Config"], &shown["Options"]["parent"]), (&config, &json!("eth0")));
    assert_eq!(
        (&shown["Labels"]["a"], &shown["ConfigFrom"]["Network"]),
        (&json!("b"), &json!("lan"))
    );

    let refused = f.delete("/networks/lan");
    assert_eq!(refused.status, 403, "{}", refused.text);
    assert!(refused.message().ends_with("configuration network \"lan\" is in use"));
    // As in Docker, it is only removed by its name.
    assert_eq!(f.post("/networks/prune", Value::Null).json()["NetworksDeleted"], json!(["web"]));
    let id = created.json()["Id"].as_str().unwrap()[..12].to_owned();
    assert_eq!(f.delete(&format!("/networks/{id}")).status, 204);
    assert_eq!(f.get("/networks/lan").status, 404);
}

#[test]
fn a_network_of_the_cluster_takes_its_addresses_from_each_nodes_configuration_network() {
    let f = Fixture::new(MemorySwarm::three_nodes());
    let create = |driver: &str, from: Value| {
        let body = json!({
            "Name": "cameras", "Driver": driver, "Scope": "swarm", "Attachable": true,
            "ConfigFrom": from, "IPAM": { "Driver": "default", "Options": {}, "Config": [] },
        });
        f.post("/networks/create", body)
    };
    let lan = json!({ "Network": "lan" });
    let missing = create("macvlan", lan.clone());
    assert_eq!(
        (missing.status.as_u16(), missing.message()),
        (404, "configuration network \"lan\" does not exist".to_owned())
    );
    assert_eq!(
        f.post("/networks/create", json!({ "Name": "lan", "ConfigOnly": true })).status,
        201
    );
    assert_eq!(create("bridge", lan.clone()).status, 400);
    assert_eq!(create("macvlan", Value::Null).status, 400);
    let created = create("macvlan", lan.clone());
    assert_eq!(created.status, 201, "{}", created.text);
    let shown = f.get("/networks/cameras?scope=swarm").json();
    assert_eq!(
        (&shown["Driver"], &shown["Scope"], &shown["ConfigFrom"]),
        (&json!("macvlan"), &json!("swarm"), &lan)
    );
    assert_eq!(shown["IPAM"]["Config"], json!([]));
}
