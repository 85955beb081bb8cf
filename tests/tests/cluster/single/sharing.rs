//! Containers that use the network of another container, that of the host, or none.

use super::Docker;
use crate::fixture::{SPARE, cluster};
use shoal_tests::{patiently, wait_for};
use std::fs;

#[test]
fn a_container_in_the_network_of_another_has_its_address_and_its_name() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let id = docker.start("single-web", &[], &[]);
    let shared = ["--network", "container:single-web"];
    docker.start("single-inside", &shared, &["sleep", "1000"]);
    let page = wait_for("a page", patiently(), || docker.page("single-inside", "127.0.0.1"));
    assert_eq!(page.unwrap().task, id[..12]);
    assert_eq!(docker.exec("single-inside", "hostname").unwrap(), id[..12]);
}

#[test]
fn a_container_in_the_network_of_another_survives_its_restart() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let idle = ["sleep", "1000"];
    docker.network("single-vpn");
    docker.start("single-tunnel", &["--network", "single-vpn", "--init"], &idle);
    docker.start("single-behind", &["--network", "container:single-tunnel"], &[]);
    let run = || docker.inspect("single-behind", "{{.State.Pid}}");
    let (before, address) = (run(), docker.address("single-tunnel", "single-vpn"));
    docker.ok(&["stop", "single-tunnel"]);
    // It takes the address, so that the other one gets a new one.
    docker.start("single-client", &["--network", "single-vpn"], &[]);
    docker.ok(&["start", "single-tunnel"]);
    let moved = docker.address("single-tunnel", "single-vpn");
    assert_ne!(moved, address);
    let works = || {
        docker.page("single-client", "single-tunnel")?;
        docker.page("single-behind", "single-client")?;
        docker.exec("single-behind", &format!("grep -w {moved} /etc/hosts"))
    };
    wait_for("both directions", patiently(), works).unwrap();
    docker.ok(&["restart", "single-tunnel"]);
    wait_for("both directions again", patiently(), works).unwrap();
    assert_eq!(run(), before);
}

#[test]
fn a_container_in_the_hosts_network_is_in_its_namespace() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = Docker::on(node);
    let script = "hostname; readlink /proc/self/ns/net";
    let inside = docker.run(&["--network", "host"], &["sh", "-c", script]).ok().unwrap();
    let namespace = fs::read_link(format!("/proc/{}/ns/net", node.holder())).unwrap();
    assert_eq!(inside, format!("{}\n{}", node.name(), namespace.display()));
}

#[test]
fn a_container_without_a_network_has_the_loopback_address_only() {
    let cluster = cluster();
    let docker = Docker::on(cluster.node(SPARE));
    let addresses = docker.run(&["--network", "none"], &["ip", "-4", "-o", "addr"]);
    let addresses = addresses.ok().unwrap();
    assert!(addresses.lines().count() == 1 && addresses.contains("127.0.0.1/8"), "{addresses}");
}
