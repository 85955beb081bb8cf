use super::three_managers;
use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::whole,
    status::advised,
};
use anyhow::ensure;
use shoal_tests::{Cluster, Node, patiently, wait_for};
use std::{
    net::{SocketAddr, TcpStream},
    thread::{scope, sleep},
    time::Duration,
};

const SITES: [&str; 2] = ["192.0.2.100:8080", "[2001:db8:0:1::100]:8080"];

/// Waits until exactly one node, besides that which is away, has the address and serves a client.
#[track_caller]
fn holder(cluster: &Cluster, site: &str, away: Option<usize>) -> usize {
    wait_for(site, patiently(), || {
        let mut holders = cluster.holders(site.parse::<SocketAddr>()?.ip())?;
        holders.retain(|node| Some(*node) != away);
        ensure!(holders.len() == 1, "{holders:?} have it");
        cluster.client(0).http_get(&format!("http://{site}/")).map(|_| holders[0])
    })
    .unwrap()
}

#[test]
fn an_address_of_either_family_follows_a_failure_and_stays_through_a_daemons_absence() {
    let cluster = three_managers();
    sh(
        cluster.node(0),
        "shoal service create -d --name web --mode global -p 8080:80 shoal-web:1
         shoal address create 192.0.2.100; shoal address create 2001:db8:0:1::100",
    );
    cluster.wait_for_tasks("web", 3, patiently()).unwrap();
    for (site, family) in SITES.into_iter().zip(["-4", "-6"]) {
        let first = holder(&cluster, site, None);
        // It stays on the LAN, and learns only from there that it has to give way.
        let rules = "table inet apart { chain in { type filter hook input priority 0; \
                     tcp dport 2377 drop; tcp sport 2377 drop; }; }";
        sh(cluster.node(first), &format!("nft '{rules}'"));
        let second = holder(&cluster, site, Some(first));
        assert_eq!(holder(&cluster, site, None), second);
        let known = cluster.wire().run(&[
            "ip",
            family,
            "neighbour",
            "show",
            &site.parse::<SocketAddr>().unwrap().ip().to_string(),
        ]);
        assert!(known.unwrap().stdout.contains(&shoal_tests::Segment::Nodes.mac(second)));
        sh(cluster.node(first), "nft delete table inet apart");
        whole(&cluster);
    }
    let kept = holder(&cluster, SITES[0], None);
    cluster.node(kept).stop_daemon().unwrap();
    sleep(Duration::from_secs(18));
    assert_eq!(holder(&cluster, SITES[0], None), kept);
    cluster.kill_host(kept).unwrap();
    let last = SITES.map(|site| holder(&cluster, site, Some(kept)))[0];
    sh(cluster.node(last), "shoal address rm 192.0.2.100");
    sh_until(cluster.node(last), "ip -o address show to 192.0.2.100 | wc -l", "0");
}

#[test]
fn a_drain_moves_an_address_without_refusing_a_connection() {
    let cluster = own_swarm(3);
    let one = cluster.node(0);
    sh(
        one,
        "shoal service create -d --name web --constraint node.hostname==node1 -p 8080:80 shoal-web:1
         for node in node2 node3; do shoal node update --label-add edge=1 $node; done
         shoal address create --node-label edge 192.0.2.100",
    );
    let site: SocketAddr = SITES[0].parse().unwrap();
    for node in cluster.nodes() {
        let url = format!("http://{}:8080/", node.addr());
        wait_for(&url, patiently(), || cluster.client(0).http_get(&url)).unwrap();
    }
    let mut present = holder(&cluster, SITES[0], None);
    scope(|scope| {
        let drains = scope.spawn(|| {
            for _ in 0..2 {
                let name = cluster.node(present).name();
                sh(one, &format!("shoal node update --availability drain {name}"));
                present = holder(&cluster, SITES[0], Some(present));
                assert_eq!(holder(&cluster, SITES[0], None), present);
                sh(one, &format!("shoal node update --availability active {name}"));
            }
        });
        let connect = || {
            while !drains.is_finished() {
                TcpStream::connect_timeout(&site, patiently()).unwrap();
                sleep(Duration::from_millis(5));
            }
        };
        cluster.client(0).in_network(connect).unwrap();
    });
    // This is how long the address would stay if all programs of its host died.
    let shown = sh(cluster.node(present), "ip -o address show to 192.0.2.100");
    assert!((0..=4).any(|left| shown.contains(&format!("valid_lft {left}sec"))), "{shown}");
}

#[test]
fn an_address_that_another_host_has_is_left_to_it_and_a_command_moves_one_in_a_cloud() {
    let cluster = own_swarm(2);
    let one = cluster.node(0);
    for router in ["192.0.2.254", "2001:db8:0:1::fe"] {
        sh_fails(
            one,
            &format!("shoal address create {router}"),
            "another host is using the address",
        );
        assert!(cluster.holders(router.parse().unwrap()).unwrap().is_empty());
        advised(one, "address-taken", &format!("address {router}"))
            .follow("shoal address rm *", &[]);
    }
    sh_fails(one, "shoal address create 203.0.113.9", "no Ethernet link that is up in that subnet");
    sh_fails(one, "shoal address create --cloud 203.0.113.9", "no address-command");
    advised(one, "address-down", "address 203.0.113.9").follow("shoal address rm *", &[]);

    let cloud = cluster.directory().join("cloud").display().to_string();
    sh(one, &format!("printf '#!/bin/sh\\nuname -n >$0.$1' >{cloud}; chmod +x {cloud}"));
    cluster
        .nodes()
        .iter()
        .for_each(|node| node.restart_daemon_with(&["--address-command", &cloud]).unwrap());
    an_address_that_the_host_configures_stays_and_can_return(one, cluster.node(1), &cloud);

    sh(
        one,
        "shoal node update --label-add edge=1 node2; shoal address create --cloud --node-label edge 203.0.113.9",
    );
    assert_eq!(sh(one, &format!("cat {cloud}.203.0.113.9")), "node2");
    sh(one, "shoal node update --label-add edge=1 node1");
    cluster.kill_host(1).unwrap();
    sh_until(one, &format!("cat {cloud}.203.0.113.9"), "node1");
    assert!(cluster.holders("203.0.113.9".parse().unwrap()).unwrap().contains(&0));
}

fn an_address_that_the_host_configures_stays_and_can_return(one: &Node, two: &Node, cloud: &str) {
    let listed = "shoal address ls --format '{{.Node}}/{{.Candidates}}'";
    let shown = "ip -o address show to 192.0.2.100";
    sh(two, "ip address add 192.0.2.100/32 dev eth0");
    sh(one, "for node in node1 node2; do shoal node update --label-add name=$node $node; done");
    for (holder, candidate) in [("node2", "node1"), ("node1", "node2"), ("node2", "node1")] {
        let create = "shoal address create --cloud 192.0.2.100";
        sh_until(one, &format!("{create} --node-label name={holder}"), &format!("{holder} holds"));
        sh(one, create);
        sh_until(one, listed, &format!("{holder}/{candidate}"));
        sh_until(one, &format!("cat {cloud}.192.0.2.100"), holder);
        assert!(sh(two, shown).contains("valid_lft forever"));
    }
    // The host notices the first move only after the address has returned.
    sh(two, "ip address del 192.0.2.100/32 dev eth0");
    sh_until(two, shown, "deprecated");
    sh(one, "shoal address rm 192.0.2.100");
}

#[test]
fn a_host_that_silently_adds_a_held_address_is_reported_until_it_removes_it() {
    let cluster = own_swarm(1);
    let one = cluster.node(0);
    let addresses = ["192.0.2.100", "2001:db8:0:1::100"];
    for address in addresses {
        sh(one, &format!("shoal address create {address}"));
    }
    for (verb, expected) in [("add", "another host is using"), ("del", "node1")] {
        for address in addresses {
            let command = ["ip", "address", verb, address, "dev", "br0", "nodad"];
            cluster.wire().run(&command).unwrap().ok().unwrap();
        }
        // The holder asks for each address only every 30 s.
        wait_for(expected, patiently(), || {
            let listed = one.shell("shoal address ls --format '{{.Node}}/{{.Error}}'")?.ok()?;
            ensure!(listed.matches(expected).count() == 2, "{listed}");
            Ok(())
        })
        .unwrap();
    }
}
