//! The manual's page on replacing a dead host, and what the status advises then. Each test has its own
//! cluster.

use super::{advised, healthy};
use crate::{
    fixture::{own_swarm, sh, sh_until},
    managers::whole,
};
use shoal_tests::{Cluster, patiently, wait_for};
use std::fs;

const PAGE: &str = include_str!("../../../../docs/operate/recovery.md");

/// The commands of a section, each with the index of its node.
fn commands(heading: &str) -> Vec<(usize, &'static str)> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let lines = section.lines().filter_map(|line| line.strip_prefix("node")?.split_once("# "));
    lines.map(|(number, command)| (number.parse::<usize>().unwrap() - 1, command)).collect()
}

/// Runs a section. A host that joins is a new one, with an empty disk. Returns the number of commands.
fn run(cluster: &mut Cluster, heading: &str) -> usize {
    let (mut token, address) = (String::new(), cluster.node(0).addr().to_string());
    for (index, command) in commands(heading) {
        if command.starts_with("shoal join") {
            cluster.boot(&[index]).unwrap();
            fs::remove_dir_all(cluster.node(index).data_root()).unwrap();
            cluster.node(index).start_daemon().unwrap();
        }
        let filled = command.replace("TOKEN", &token).replace("ADDRESS", &address);
        let printed = sh(cluster.node(index), &filled);
        if command.contains("join-token") {
            token = printed;
        }
    }
    commands(heading).len()
}

fn has_its_rows(cluster: &Cluster) {
    sh_until(cluster.node(0), "shoal service exec shop_db cat /data/row", "kept");
    healthy(cluster);
}

#[test]
fn dead_hosts_are_replaced_by_the_commands_of_the_manual_and_of_the_status() {
    let mut cluster = own_swarm(4);
    sh(cluster.node(0),
        "shoal node promote node2 node3; shoal node update --label-add disk=ssd node4
         shoal service create -d --name shop_db --constraint node.labels.disk==ssd --restart-delay 0s \
             -l shoal.failover=fast --mount src=shop_rows,dst=/data shoal-web:1");
    whole(&cluster);
    sh_until(cluster.node(0), "shoal volume where", "node4");
    sh(cluster.node(3), "echo kept >volumes/shop_rows/_data/row");
    let mut count = run(&mut cluster, "Before a host dies");

    cluster.node(3).power_off().unwrap();
    count += run(&mut cluster, "Replace a dead worker");
    advised(cluster.node(0), "volume-unavailable", "service shop_db");
    count += run(&mut cluster, "Bring its database back");
    has_its_rows(&cluster);

    cluster.node(2).power_off().unwrap();
    advised(cluster.node(0), "node-down", "node node3");
    count += run(&mut cluster, "Replace a dead manager");
    whole(&cluster);

    [1, 2].iter().for_each(|index| cluster.node(*index).power_off().unwrap());
    let lost = advised(cluster.node(0), "quorum-lost", "cluster");
    assert_eq!(
        lost.command("shoal init --force-new-cluster", &[]),
        commands("Replace most managers")[0].1
    );
    count += run(&mut cluster, "Replace most managers");
    whole(&cluster);
    has_its_rows(&cluster);
    // The tests of backups run this section.
    count += commands("Lost quorum").len();
    assert_eq!(count, PAGE.matches("# shoal ").count(), "a section of the page is not run");

    [2, 3].iter().for_each(|index| cluster.node(*index).power_off().unwrap());
    let one = cluster.node(0);
    advised(one, "node-down", "node node3")
        .follow("shoal node demote * && shoal node rm --force *", &[]);
    sh(one, "shoal node update --label-add disk=ssd node2");
    advised(one, "volume-unavailable", "service shop_db").follow(
        "shoal volume restore --node NODE -i FILE * && shoal volume use * NODE",
        &[("NODE", "node2"), ("FILE", "rows.tar")],
    );
    advised(one, "node-down", "node node4").follow("shoal node rm --force *", &[]);
    has_its_rows(&cluster);
}

#[test]
fn a_new_leaders_first_status_names_a_host_that_died_while_nobody_led() {
    let cluster = own_swarm(2);
    cluster.node(0).kill_daemon().unwrap();
    cluster.node(1).power_off().unwrap();
    cluster.node(0).start_daemon().unwrap();
    let first = wait_for("a status of the cluster", patiently(), || {
        let status = cluster.object("/shoal/status")?;
        anyhow::ensure!(status["Cluster"].is_object(), "{status}");
        Ok(status)
    })
    .unwrap();
    let findings = first["Findings"].as_array().into_iter().flatten();
    let down = findings.filter(|finding| finding["Fault"] == "node-down");
    assert_eq!(Vec::from_iter(down.map(|finding| &finding["Object"])), ["node node2"], "{first}");
}
