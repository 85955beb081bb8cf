//! What API versions 1.52 and 1.53 add, and that older versions lack it.
use crate::fixture::Fixture;
use serde_json::json;
use shoal_api::memory::MemorySwarm;

#[test]
fn disk_usage_has_totals_beside_the_lists() {
    let f = Fixture::new(MemorySwarm::new());
    assert_eq!(f.post("/volumes/create", json!({ "Name": "data" })).status, 201);
    let usage = f.get("/system/df?type=volume").json();
    assert_eq!(usage["VolumeUsage"]["TotalCount"], 1);
    assert_eq!(usage["Volumes"][0]["Name"], "data");
    assert!(f.get("/v1.51/system/df?type=volume").json()["VolumeUsage"].is_null());
}

#[test]
fn an_overlay_gets_a_subnet_by_its_size_and_reports_its_free_addresses() {
    let f = Fixture::new(MemorySwarm::three_nodes());
    let ipam = json!({ "Config": [{ "Subnet": "0.0.0.0/27" }] });
    let created =
        f.post("/networks/create", json!({ "Name": "small", "Driver": "overlay", "IPAM": ipam }));
    assert_eq!(created.status, 201, "{}", created.text);
    let network = f.get("/networks/small").json();
    let subnet = network["IPAM"]["Config"][0]["Subnet"].as_str().unwrap();
    assert!(subnet.starts_with("10.") && subnet.ends_with("/27"), "{subnet}");
    let counts = json!({ "IPsInUse": 3, "DynamicIPsAvailable": 29 });
    assert_eq!(network["Status"]["IPAM"]["Subnets"][subnet], counts);
    assert!(f.get("/v1.51/networks/small").json()["Status"].is_null());
}

#[test]
fn only_limits_are_returned_if_the_client_declines_defaults() {
    let f = Fixture::new(MemorySwarm::three_nodes());
    let resources = json!({ "Limits": { "MemoryBytes": 64_000_000 } });
    let template = json!({ "ContainerSpec": { "Image": "web" }, "Resources": resources });
    let created = f.post("/services/create", json!({ "Name": "web", "TaskTemplate": template }));
    assert_eq!(created.status, 201, "{}", created.text);
    let shown = |path| f.get(path).json()["Spec"]["TaskTemplate"]["Resources"].take();
    assert_eq!(shown("/services/web?insertDefaults=false"), resources);
    assert_eq!(shown("/services/web")["Reservations"], json!({}));
}
