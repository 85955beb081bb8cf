//! A host's own processes and its single containers reach each other at their own addresses.

use crate::{
    egress::{BYTES, Site},
    fixture::{SPARE, cluster},
};
use anyhow::ensure;
use shoal_tests::{Node, Page, WEB_IMAGE, patiently, wait_for};
use std::{
    collections::BTreeSet,
    net::{IpAddr, TcpListener},
};

/// Gateway of Docker's default bridge.
const BRIDGE: &str = "172.17.0.1";

/// Single containers and networks of one node. Dropping the value removes them.
struct Containers<'a> {
    node: &'a Node,
    containers: Vec<&'a str>,
    networks: Vec<&'a str>,
}

impl<'a> Containers<'a> {
    fn on(node: &'a Node) -> Self {
        Self { node, containers: Vec::new(), networks: Vec::new() }
    }

    /// Runs the docker client on the node. The command must succeed.
    fn docker(&self, args: &[&str]) -> String {
        self.node.docker(args).unwrap().ok().unwrap()
    }

    /// Creates a network of the node. Returns its gateway.
    fn network(&mut self, name: &'a str, options: &[&str]) -> IpAddr {
        self.networks.push(name);
        self.docker(&[&["network", "create"][..], options, &[name]].concat());
        let format = "{{(index .IPAM.Config 0).Gateway}}";
        self.docker(&["network", "inspect", "-f", format, name]).parse().unwrap()
    }

    /// Starts a web server. Returns its address.
    fn web(&mut self, name: &'a str, options: &[&str]) -> IpAddr {
        self.containers.push(name);
        self.docker(&[&["run", "-d", "--name", name][..], options, &[WEB_IMAGE]].concat());
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        self.docker(&["inspect", "-f", format, name]).parse().unwrap()
    }

    /// Returns the client's address that a container sees when the host asks it for its page.
    fn client_of(&self, container: IpAddr) -> IpAddr {
        let page = wait_for("the container's page", patiently(), || {
            Page::parse(&self.node.http_get(&format!("http://{container}/"))?.body)
        });
        page.unwrap().client
    }

    /// Runs a shell script in a container until it succeeds and prints what is expected.
    fn expect(&self, container: &str, script: &str, expected: &str) {
        wait_for(script, patiently(), || {
            let printed = self.node.docker(&["exec", container, "sh", "-c", script])?.ok()?;
            ensure!(printed.contains(expected), "{printed}");
            Ok(())
        })
        .unwrap();
    }

    /// Serves pages on all of the host's addresses.
    fn site(&self, port: u16) -> Site {
        let listen = || TcpListener::bind(("::", port)).unwrap();
        Site::start(self.node.in_network(listen).unwrap())
    }
}

impl Drop for Containers<'_> {
    fn drop(&mut self) {
        // Best effort: no other test uses the same names.
        for container in &self.containers {
            self.node.docker(&["rm", "-f", container]).ok();
        }
        for network in &self.networks {
            self.node.docker(&["network", "rm", network]).ok();
        }
    }
}

/// A script that prints the length of a page.
fn length(address: impl std::fmt::Display, port: u16) -> String {
    format!("timeout 10 wget -q -O - http://{address}:{port}/ | wc -c")
}

#[test]
fn the_host_and_a_container_on_the_default_bridge_see_each_other_s_addresses() {
    let cluster = cluster();
    let mut containers = Containers::on(cluster.node(SPARE));
    let web = containers.web("access-web", &[]);
    assert_eq!(containers.client_of(web).to_string(), BRIDGE);
    let site = containers.site(8004);
    containers.expect("access-web", &length(BRIDGE, 8004), &BYTES.to_string());
    containers.expect("access-web", &length(containers.node.addr(), 8004), &BYTES.to_string());
    assert_eq!(site.callers(), BTreeSet::from([web]));
    containers.expect("access-web", &format!("ping -c 1 -W 2 {BRIDGE}"), "1 packets received");
    // The gateway has published ports, too, for containers and for the host.
    containers.web("access-published", &["-p", "8190:80"]);
    let page = format!("timeout 2 wget -q -O - http://{BRIDGE}:8190/");
    containers.expect("access-web", &page, BRIDGE);
    let page = wait_for("the published port's page", patiently(), || {
        Page::parse(&containers.node.http_get(&format!("http://{BRIDGE}:8190/"))?.body)
    });
    assert_eq!(page.unwrap().client.to_string(), BRIDGE);
}

#[test]
fn the_host_is_on_each_network_of_its_own_as_long_as_the_network_exists() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let mut containers = Containers::on(node);
    let open = containers.network("access-open", &[]);
    let closed = containers.network("access-closed", &["--internal"]);
    let in_open = containers.web("access-open-web", &["--network", "access-open"]);
    let in_closed = containers.web("access-closed-web", &["--network", "access-closed"]);
    assert_eq!((containers.client_of(in_open), containers.client_of(in_closed)), (open, closed));
    for (network, is_warned) in [("access-open", false), ("access-closed", true)] {
        let created =
            node.docker(&["create", "--network", network, "-p", "80", WEB_IMAGE]).unwrap();
        containers.docker(&["rm", created.stdout.trim()]);
        assert_eq!(created.stderr.contains("ports are not reachable"), is_warned, "{created:?}");
    }
    let site = containers.site(8005);
    // Many compose files name the default bridge's gateway on other networks.
    for (container, gateway) in [
        ("access-open-web", open.to_string()),
        ("access-open-web", BRIDGE.to_owned()),
        ("access-closed-web", closed.to_string()),
    ] {
        containers.expect(container, &length(gateway, 8005), &BYTES.to_string());
    }
    assert_eq!(site.callers(), BTreeSet::from([in_open, in_closed]));
    drop(containers);
    wait_for("the routes to be gone", patiently(), || {
        let routes = node.run(&["ip", "-4", "route", "show", "dev", "shoal-host"])?.ok()?;
        let left = [open, closed].iter().any(|gateway| routes.contains(&gateway.to_string()));
        ensure!(!left && routes.contains(BRIDGE), "{routes}");
        Ok(())
    })
    .unwrap();
}
