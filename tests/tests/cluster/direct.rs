//! Published traffic that goes directly from node to node, outside the tunnel.

use crate::fixture::Scene;
use anyhow::ensure;
use shoal_tests::{Cluster, Page, Segment, address, patiently, wait_for, web_image};
use std::net::IpAddr;

/// Filter for traffic between nodes outside the tunnel.
const PLAIN: &str = "udp port 6081";

#[test]
fn a_services_label_takes_its_clients_traffic_out_of_the_tunnel_and_back() {
    let cluster = Cluster::builder().nodes(2).clients(1).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    for node in cluster.nodes() {
        node.restart_daemon_with(&["--xdp"]).unwrap();
    }
    let mut scene = Scene::on(&cluster);
    let options = ["-p", "8080:80", "--label", "shoal.lb.transport=direct"];
    let task = scene.service("web", 1, &options, &[]).remove(0);
    let (own, _) = address(Segment::Clients, 0);
    let other = cluster.node(1 - task.node).addr();
    let ask = || -> anyhow::Result<IpAddr> {
        let response = cluster.client(0).http_get(&format!("http://{other}:8080/"))?;
        ensure!(response.status == 200, "{}", response.status);
        Ok(Page::parse(&response.body)?.client)
    };
    assert_eq!(wait_for("an answer", patiently(), ask).unwrap(), own);
    for node in cluster.nodes() {
        wait_for("localhost", patiently(), || node.http_get("http://127.0.0.1:8080/")).unwrap();
    }
    // Returns the number of packets of one request outside the tunnel.
    let plain = || {
        let capture = cluster.capture()?;
        ensure!(ask()? == own, "not the client's address");
        Ok(capture.finish()?.packets(PLAIN)?.len())
    };
    // The path to the other node is known after the first packets.
    wait_for("traffic outside the tunnel", patiently(), || {
        let packets = plain()?;
        ensure!(packets > 3, "{packets} packets");
        Ok(())
    })
    .unwrap();
    scene.docker(&["service", "update", "-d", "--label-rm", "shoal.lb.transport", "web"]);
    wait_for("traffic inside the tunnel", patiently(), || {
        let packets = plain()?;
        ensure!(packets == 0, "{packets} packets outside");
        Ok(())
    })
    .unwrap();
}
