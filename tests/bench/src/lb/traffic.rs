//! Traffic through a VIP, compared with the address of the only task behind it. Both go between the
//! same two nodes, in alternating runs.

use crate::{
    report::{Aim, Row, median, middle},
    traffic::Connections,
    vip::{
        ANSWER_PORT, IMAGE, IPERF_PORT, TRANSFER_BYTES, TRANSFER_PORT, connections, image, requests,
    },
};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, RunningTask, patiently, wait_for};
use std::{net::Ipv4Addr, time::Duration};

const NETWORK: &str = "bench";
/// Minimum ratio of connections per second through the VIP to direct ones.
const CONNECTIONS_AIM: f64 = 0.97;
/// Minimum ratio for bytes and requests on existing connections.
const KEPT_AIM: f64 = 0.99;
/// The published port for [`IPERF_PORT`].
pub(super) const PUBLISHED_PORT: u16 = 5299;
/// Maximum increase of the median of `connect()`, µs.
const LATENCY_AIM: f64 = 5.0;

/// Client and server of a measurement.
pub(super) struct TestPath<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) from: RunningTask,
    vip: Ipv4Addr,
    pub(super) direct: Ipv4Addr,
    /// Index of the server's node.
    pub(super) to: usize,
    runs: usize,
    seconds: u64,
}

pub(super) fn rows(runs: usize, seconds: u64, services: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = cluster()?;
    let test_path = TestPath::new(&cluster, runs, seconds)?;
    let mut rows = test_path.connection_rows("1 service")?;
    rows.push(test_path.compare("TCP throughput, VIP / direct", "Gbit/s", |vip_first| {
        let gigabits = TRANSFER_BYTES as f64 * 8.0 / 1e9;
        Ok(test_path
            .requests(TRANSFER_PORT, TRANSFER_BYTES, vip_first)?
            .map(|rate| rate * gigabits))
    })?);
    rows.push(test_path.compare(
        "requests on one connection, VIP / direct",
        "1/s",
        |vip_first| test_path.requests(ANSWER_PORT, 1, vip_first),
    )?);
    let last = fill(&cluster, services)?;
    wait_for("the last service's VIP to answer", Duration::from_secs(300), || {
        cluster.exec(&test_path.from, &format!("ping -c 1 -W 1 {last}"))?.ok()
    })?;
    rows.extend(test_path.connection_rows(&format!("{services} services"))?);
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

/// Starts two nodes and an outside client.
pub(super) fn cluster() -> anyhow::Result<Cluster> {
    let cluster = Cluster::builder().nodes(2).clients(1).swarm().start()?;
    cluster.load_image(&image()?)?;
    Ok(cluster)
}

impl TestPath<'_> {
    pub(super) fn new(
        cluster: &Cluster,
        runs: usize,
        seconds: u64,
    ) -> anyhow::Result<TestPath<'_>> {
        let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
        docker(&["network", "create", "-d", "overlay", "--subnet", "10.64.0.0/16", NETWORK])?;
        let create = ["service", "create", "-d", "--network", NETWORK, "--name"];
        let published = format!("{PUBLISHED_PORT}:{IPERF_PORT}");
        docker(&[&create[..], &["server", "-p", &published, IMAGE]].concat())?;
        docker(&[&create[..], &["client", "--replicas", "2", IMAGE, "sleep", "1000000"]].concat())?;
        let server = cluster.wait_for_tasks("server", 1, patiently())?.remove(0);
        let mut client_tasks = cluster.wait_for_tasks("client", 2, patiently())?.into_iter();
        let from = client_tasks.find(|client_task| client_task.node != server.node);
        let test_path = TestPath {
            cluster,
            from: from.context("the clients are not on different nodes")?,
            vip: cluster.vip("server", NETWORK)?,
            direct: server.address_on(&cluster.network_id(NETWORK)?)?,
            to: server.node,
            runs,
            seconds,
        };
        wait_for("the VIP to answer", patiently(), || test_path.connections())?;
        Ok(test_path)
    }

    fn connections(&self) -> anyhow::Result<[Connections; 2]> {
        connections(self.cluster, &self.from, [self.vip, self.direct], self.seconds)
    }

    fn requests(&self, port: u16, bytes: usize, vip_first: bool) -> anyhow::Result<[f64; 2]> {
        requests(self.cluster, &self.from, [self.vip, self.direct], port, bytes, vip_first)
    }

    fn connection_rows(&self, services: &str) -> anyhow::Result<Vec<Row>> {
        let runs =
            (0..self.runs).map(|_| self.connections()).collect::<anyhow::Result<Vec<_>>>()?;
        connection_rows(&format!("VIP / direct, {services}"), &runs)
    }

    /// Uses many short runs with separate connections, as two runs of the same kind differ by up to
    /// five per cent. Each kind is the first one in half of the runs.
    fn compare(
        &self,
        what: &str,
        unit: &'static str,
        measure: impl Fn(bool) -> anyhow::Result<[f64; 2]>,
    ) -> anyhow::Result<Row> {
        let count = 2 * self.runs * self.seconds as usize;
        let runs = (0..count).map(|run| measure(run % 2 == 0));
        let runs = runs.collect::<anyhow::Result<Vec<_>>>()?;
        let [ours, peer] = middle(runs)?;
        Ok(Row { what: what.to_owned(), unit, ours, aim: Aim::Ratio { peer, least: KEPT_AIM } })
    }
}

/// Rows for the connection rate, and for the increase of the median and the 99th percentile of
/// `connect()`.
fn connection_rows(what: &str, runs: &[[Connections; 2]]) -> anyhow::Result<Vec<Row>> {
    let [rate, peer] =
        middle(runs.iter().map(|run| run.each_ref().map(|test_path| test_path.rate)).collect())?;
    let longer = |part: fn(&Connections) -> f64| {
        median(runs.iter().map(|[ours, peer]| part(ours) - part(peer)).collect())
    };
    Ok(vec![
        Row {
            what: format!("TCP connections, {what}"),
            unit: "1/s",
            ours: rate,
            aim: Aim::Ratio { peer, least: CONNECTIONS_AIM },
        },
        Row {
            what: format!("connect() longer by, median, {what}"),
            unit: "µs",
            ours: longer(|run| run.median)?,
            aim: Aim::AtMost(LATENCY_AIM),
        },
        Row {
            what: format!("connect() longer by, p99, {what}"),
            unit: "µs",
            ours: longer(|run| run.high)?,
            aim: Aim::Shown { peer: None },
        },
    ])
}

/// Creates services without tasks on the network. Returns the last one's VIP.
fn fill(cluster: &Cluster, services: usize) -> anyhow::Result<Ipv4Addr> {
    for number in 1..services {
        let body = serde_json::json!({
            "Name": format!("s{number}"),
            "TaskTemplate": {
                "ContainerSpec": { "Image": IMAGE },
                "Networks": [{ "Target": NETWORK }],
            },
            "Mode": { "Replicated": { "Replicas": 0 } },
        });
        let answer = cluster.node(0).api("POST", "/services/create", &body.to_string())?;
        ensure!(answer.status == 201, "service {number}: {} {}", answer.status, answer.body);
    }
    let last = format!("s{}", services - 1);
    wait_for("its VIP", patiently(), || cluster.vip(&last, NETWORK))
}
