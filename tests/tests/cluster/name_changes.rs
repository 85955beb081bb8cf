//! A record that changes again and again, while the asking container's node is cut off at times.
//!
//! `SHOAL_NAME_CHANGES` sets the number of changes.

use crate::{
    fixture::{Scene, cluster},
    overlay::LongHeartbeats,
};
use anyhow::{Context as _, ensure};
use shoal_common::effort::short_or_long;
use shoal_tests::{Cluster, in_network_of, metric_sum, patiently, wait_for};
use std::{env, net::UdpSocket};

/// Changes in a round, and how many at its end happen during a partition.
const ROUND: u16 = 50;
const DURING_PARTITION: u16 = 15;
/// Index of the container's node.
const ASKING: usize = 1;
/// The query for the SRV record of the port `http`.
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x05_http\x04_tcp\x09chaos-web\0\0\x21\0\x01";

/// Sets the port of the record. Returns the generation of the first table with it.
fn set_port(cluster: &Cluster, port: u16) -> anyhow::Result<u64> {
    const SERVICE: &str = "/services/chaos-web";
    let mut service = cluster.object(SERVICE)?;
    service["Spec"]["Labels"]["shoal.dns.ports"] = format!("http={port}").into();
    let update = format!("{SERVICE}/update?version={}", service["Version"]["Index"]);
    let answer = cluster.node(0).api("POST", &update, &service["Spec"].to_string())?;
    ensure!(answer.status == 200, "{}", answer.body);
    cluster.object(SERVICE)?["Version"]["Index"].as_u64().context("the service has no version")
}

/// Returns the port in the name server's answer.
fn ask(socket: &UdpSocket) -> anyhow::Result<u16> {
    /// Bytes of the record before the port: name, type, class, TTL, length, priority, weight.
    const BEFORE_PORT: usize = 16;
    let mut response = [0; 512];
    socket.send(QUERY)?;
    let length = socket.recv(&mut response)?;
    ensure!(response[6..8] == [0, 1], "not one record: {:?}", &response[..length]);
    let at = QUERY.len() + BEFORE_PORT;
    Ok(u16::from_be_bytes([response[at], response[at + 1]]))
}

#[test]
fn no_answer_is_older_than_the_nodes_generation_through_changes_and_partitions() {
    let changes = env::var("SHOAL_NAME_CHANGES")
        .map_or(short_or_long(1, 4) * ROUND, |number| number.parse().unwrap());
    let cluster = cluster();
    let _heartbeats = LongHeartbeats::new(&cluster);
    let mut scene = Scene::on(&cluster);
    scene.network("chaos-app", &[]);
    let on = |node: &'static str| ["--network", "chaos-app", "--constraint", node];
    scene.service("chaos-web", 1, &on("node.hostname==node1"), &[]);
    let probe = scene.service("chaos-probe", 1, &on("node.hostname==node2"), &[]).remove(0);
    let socket = in_network_of(probe.pid, || UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    socket.connect("127.0.0.11:53").unwrap();
    socket.set_read_timeout(Some(patiently())).unwrap();
    let applied = || {
        let generation =
            metric_sum(&cluster.node(ASKING).metrics()?, "shoal_table_generation", &[])?;
        anyhow::Ok(generation as u64)
    };
    // The generations of the ports 1, 2, 3 and so on.
    let mut generations = Vec::new();
    let mut change_and_ask = |port: u16| {
        generations.push(set_port(&cluster, port)?);
        let step = (port - 1) % ROUND;
        if step == 0 {
            cluster.heal(ASKING)?;
            wait_for("the node to catch up", patiently(), || {
                ensure!(Some(&applied()?) >= generations.last());
                Ok(())
            })?;
        } else if step == ROUND - DURING_PARTITION {
            cluster.cut(ASKING)?;
        }
        let generation = applied()?;
        let due = generations.partition_point(|first| *first <= generation);
        // The kernel may answer the second query.
        for answer in [ask(&socket)?, ask(&socket)?] {
            ensure!(usize::from(answer) >= due, "{answer}, but generation {generation} has {due}");
            ensure!(answer <= port, "{answer} was never set");
        }
        anyhow::Ok(())
    };
    let result = (1..=changes + 1).try_for_each(&mut change_and_ask);
    cluster.heal(ASKING).unwrap();
    result.unwrap();
}
