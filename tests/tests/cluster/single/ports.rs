//! Published ports of single containers.

use super::{Docker, FILTER, LABEL};
use crate::fixture::{SPARE, cluster};
use shoal_tests::{Host, Page, Segment, WEB_IMAGE, address, in_network_of, patiently, wait_for};
use std::net::UdpSocket;

/// Requests a web page from a host.
fn page(from: &Host, target: &str) -> anyhow::Result<Page> {
    Page::parse(&from.http_get(&format!("http://{target}/"))?.body)
}

#[test]
fn a_published_port_answers_other_hosts_and_its_own() {
    let cluster = cluster();
    let (node, client) = (cluster.node(SPARE), cluster.client(0));
    let docker = Docker::on(node);
    let id = docker.start("single-web", &["-p", "8080:80"], &[]);
    let list = ["ps", "--filter", FILTER, "--format", "{{.Ports}}"];
    // Once more for IPv6.
    let shown = docker.ok(&list);
    assert!(shown.starts_with("0.0.0.0:8080->80/tcp, "), "{shown}");
    let outside = format!("{}:8080", node.addr());
    let from_client = wait_for("a page", patiently(), || page(client, &outside)).unwrap();
    assert_eq!(from_client.client, address(Segment::Clients, 0).0);
    // The container has no IPv6 address.
    for target in [outside.as_str(), "127.0.0.1:8080", "[::1]:8080"] {
        let own = wait_for(target, patiently(), || page(node, target)).unwrap();
        assert!(id.starts_with(&own.task), "{target}: {own:?}");
    }
    docker.ok(&["rm", "-f", "single-web"]);
    assert!(page(client, &outside).is_err());
    assert!(["127.0.0.1:8080", "[::1]:8080"].iter().all(|target| page(node, target).is_err()));
}

#[test]
fn datagrams_to_a_published_port_are_answered_over_ipv4_and_ipv6() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = Docker::on(node);
    docker.start("single-echo", &["-p", "8084:7/udp"], &["sleep", "1000"]);
    let pid = docker.inspect("single-echo", "{{.State.Pid}}").parse().unwrap();
    let server = in_network_of(pid, || UdpSocket::bind("0.0.0.0:7").unwrap()).unwrap();
    server.set_read_timeout(Some(patiently())).unwrap();
    for (own, target) in [("127.0.0.1:0", "127.0.0.1:8084"), ("[::1]:0", "[::1]:8084")] {
        let client = node.in_network(|| UdpSocket::bind(own).unwrap()).unwrap();
        client.connect(target).unwrap();
        client.set_read_timeout(Some(patiently())).unwrap();
        client.send(b"question").unwrap();
        let mut datagram = [0; 16];
        let (length, from) = server.recv_from(&mut datagram).unwrap();
        server.send_to(&datagram[..length], from).unwrap();
        assert_eq!(client.recv(&mut datagram).unwrap(), length, "{target}");
    }
}

#[test]
fn a_port_of_the_loopback_address_answers_its_own_host_only() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = Docker::on(node);
    docker.start("single-local", &["-p", "127.0.0.1:8081:80"], &[]);
    wait_for("a page", patiently(), || page(node, "127.0.0.1:8081")).unwrap();
    let outside = format!("{}:8081", node.addr());
    assert!(page(cluster.client(0), &outside).is_err(), "another host has got a page");
    assert!(page(node, &outside).is_err(), "another address has the port, too");
}

#[test]
fn a_port_belongs_to_one_container_until_that_has_ended() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = Docker::on(node);
    docker.start("single-first", &["-p", "8082:80"], &[]);
    let create =
        ["create", "--label", LABEL, "--name", "single-second", "-p", "8082:80", WEB_IMAGE];
    let id = docker.ok(&create);
    let refused = docker.outcome(&["start", "single-second"]).message().unwrap();
    let words = "Bind for 0.0.0.0:8082 failed: port is already allocated by container single-first";
    assert!(refused.contains(words), "{refused}");
    docker.ok(&["stop", "-t", "1", "single-first"]);
    docker.ok(&["start", "single-second"]);
    let second = wait_for("a page", patiently(), || page(node, "127.0.0.1:8082")).unwrap();
    assert!(id.starts_with(&second.task), "{second:?}");
}
