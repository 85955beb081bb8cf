//! Certificates from a real ACME server.

use super::{Proxied, finding, pebble::Pebble, served, shoal, start_daemon, whole};
use crate::{fixture::Scene, managers::statuses};
use anyhow::ensure;
use shoal_tests::{Segment, address, patiently, wait_for};

const NAME: &str = "shop.example.com";
const LABEL: &str = "--label=shoal.http.host=shop.example.com";

#[test]
fn a_certificate_is_ordered_once_although_the_leader_dies_and_any_node_answers() {
    let Proxied(cluster) = &Proxied::lock();
    let roles = statuses(cluster.node(0)).unwrap();
    let (leader, ..) = roles.iter().find(|(_, _, role)| role == "Leader").unwrap();
    let (leaders, others): (Vec<_>, Vec<_>) =
        cluster.nodes().iter().partition(|node| node.name() == leader);
    let pebble = Pebble::start(cluster, others[0].addr());
    let said = shoal(cluster, &format!("http enable {}", pebble.flags()));
    assert!(said.contains("you agree to the terms"), "{said}");
    let mut scene = Scene::on(cluster);
    scene.begin("ordered", 2, &[LABEL], &[]);
    wait_for("the challenge to be taken up", patiently(), || {
        ensure!(pebble.count("POST /chalZ/") > 0);
        Ok(())
    })
    .unwrap();
    leaders[0].kill_daemon().unwrap();
    let issued = wait_for("another leader to get the certificate", patiently(), || {
        let list = ["http", "certificates", "--format", "{{.Names}} {{.State}} {{.Error}}"];
        let listed = others[0].shoal(&list)?.ok()?;
        ensure!(listed.contains(&format!("{NAME} valid")), "{listed}");
        Ok(())
    });
    start_daemon(leaders[0]);
    whole(cluster);
    issued.unwrap();
    served(cluster, NAME, &pebble.root);
    assert_eq!((pebble.orders(), pebble.count("Issued certificate serial")), (1, 1));
}

#[test]
fn a_name_is_proved_by_a_handshake() {
    let Proxied(cluster) = &Proxied::lock();
    let pebble = Pebble::start(cluster, cluster.node(2).addr());
    shoal(cluster, &format!("http enable --challenge tls-alpn {}", pebble.flags()));
    let mut scene = Scene::on(cluster);
    // Clients send no server name for an address, and the CA sends its reverse DNS name.
    let ip = cluster.node(2).addr().to_string();
    scene.begin("shaken", 1, &[format!("{LABEL},{ip}").as_str()], &[]);
    served(cluster, &ip, &pebble.root);
    served(cluster, NAME, &pebble.root);
    assert_eq!(pebble.count("Attempting to validate w/ HTTP"), 0);
}

#[test]
fn status_names_a_name_that_points_elsewhere_and_its_failing_order() {
    let Proxied(cluster) = &Proxied::lock();
    let elsewhere = address(Segment::Clients, 0).0;
    let pebble = Pebble::start(cluster, elsewhere);
    shoal(cluster, &format!("http enable {}", pebble.flags()));
    let mut scene = Scene::on(cluster);
    scene.begin("astray", 0, &[LABEL], &[]);
    finding(cluster, &[NAME, &elsewhere.to_string()]);
    finding(cluster, &[NAME, "order"]);
}
