//! Routes from the labels of single containers.

use super::{LABEL, NAME, Proxied, own_root, served, shoal};
use crate::fixture::{Scene, sh};
use anyhow::ensure;
use shoal_tests::{WEB_IMAGE, patiently, wait_for};

#[test]
fn a_single_container_has_its_route_at_all_nodes_on_any_kind_of_network() {
    let proxied = Proxied::on();
    let (cluster, mut scene) = (&*proxied.0, Scene::on(&proxied.0));
    let node = cluster.node(1);
    scene.network("routed-wide", &["--attachable"]);
    sh(node, "shoal network create --internal routed-inner");
    for network in ["routed-wide", "routed-inner", "bridge"] {
        sh(node, &format!("shoal run -d --name routed --network {network} {LABEL} {WEB_IMAGE}"));
        served(cluster, NAME, &own_root(cluster));
        let trace = shoal(cluster, &format!("http trace {NAME}"));
        assert!(trace.contains(&format!("routed on {}", node.name())), "{trace}");
        sh(node, "shoal rm -f routed");
    }
    sh(node, "shoal network rm routed-inner");
    wait_for("the end of its route", patiently(), || {
        let routes = shoal(cluster, "http routes");
        ensure!(!routes.contains(NAME), "{routes}");
        Ok(())
    })
    .unwrap();
}
