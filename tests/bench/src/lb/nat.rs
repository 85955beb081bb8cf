//! The same traffic through nftables: a router between client and server translates the addresses.
//! The direct runs use the same path without a rule, so that connections are not tracked.

use super::{ground::nft, mesh::iperf};
use crate::{
    report::{Aim, Row, median},
    traffic::Connections,
    vip::{ACCEPT_PORT, IPERF_PORT},
};
use anyhow::Context as _;
use shoal_tests::{Cluster, Outcome, patiently, wait_for};
use std::{
    env,
    fmt::Write as _,
    net::{IpAddr, Ipv4Addr},
    process::Stdio,
};

pub(super) fn rows(runs: usize, quick: bool) -> anyhow::Result<Vec<Row>> {
    let seconds = if quick { 1 } else { 3 };
    let cluster = Cluster::builder().nodes(1).clients(1).without_daemons().start()?;
    let me = env::current_exe()?;
    let server = cluster.node(0);
    // To the server, translated and direct connections have the same addresses, but their timestamps and
    // sequence numbers are unrelated. A socket of one kind in TIME_WAIT would delay the other.
    let no_time_wait = "echo 0 > /proc/sys/net/ipv4/tcp_max_tw_buckets";
    Outcome::of(server.command("sh").args(["-c", no_time_wait]))?.ok()?;
    let mut accept = server.command(&me);
    accept.args(["accept", &ACCEPT_PORT.to_string()]).stdin(Stdio::null()).spawn()?;
    let mut sink = server.command("iperf3");
    sink.args(["-s", "-p", &IPERF_PORT.to_string()]);
    sink.stdin(Stdio::null()).stdout(Stdio::null()).spawn().context("cannot start iperf3")?;
    let connections = |to: IpAddr| {
        let mut command = cluster.client(0).command(&me);
        command.args(["connect", &seconds.to_string(), &format!("{to}:{ACCEPT_PORT}")]);
        Connections::parse(&Outcome::of(&mut command)?.ok()?)
    };
    let throughput = |to: IpAddr| iperf(cluster.client(0), to, IPERF_PORT, seconds);
    wait_for("the server to answer", patiently(), || connections(server.addr()))?;
    let rules = |rules: &str| nft(cluster.wire().command("nft"), rules);
    let mut rows = Vec::new();
    for services in [1, if quick { 500 } else { 10_000 }] {
        let ruleset = ruleset(services, server.addr())?;
        let vip = IpAddr::V4(vip(services - 1));
        let (mut ours, mut peer, mut latency, mut bytes, mut direct_bytes) =
            (vec![], vec![], vec![], vec![], vec![]);
        for _ in 0..runs {
            rules("flush ruleset\n")?;
            let direct = connections(server.addr())?;
            direct_bytes.push(throughput(server.addr())?);
            rules(&ruleset)?;
            let translated = connections(vip)?;
            bytes.push(throughput(vip)?);
            latency.push(translated.median - direct.median);
            ours.push(translated.rate);
            peer.push(direct.rate);
        }
        let what = format!("by nftables DNAT / direct, {services} services");
        rows.push(Row {
            what: format!("TCP connections {what}"),
            unit: "1/s",
            ours: median(ours)?,
            aim: Aim::Shown { peer: Some(median(peer)?) },
        });
        rows.push(Row {
            what: format!("connect() longer by, median, {what}"),
            unit: "µs",
            ours: median(latency)?,
            aim: Aim::Shown { peer: None },
        });
        rows.push(Row {
            what: format!("TCP throughput {what}"),
            unit: "Gbit/s",
            ours: median(bytes)?,
            aim: Aim::Shown { peer: Some(median(direct_bytes)?) },
        });
    }
    let left = cluster.remove();
    anyhow::ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

fn vip(service: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 1, 0, 0).to_bits() + service)
}

/// Uses one map for all services. Each service has one server.
fn ruleset(services: u32, server: IpAddr) -> anyhow::Result<String> {
    let mut rules =
        "flush ruleset\ntable ip bench {\n map services {\n  type ipv4_addr : ipv4_addr\n  \
                     elements = {\n"
            .to_owned();
    for service in 0..services {
        writeln!(rules, "   {} : {server},", vip(service))?;
    }
    rules.push_str(
        "  }\n }\n chain prerouting {\n  type nat hook prerouting priority dstnat;\n  dnat to ip daddr \
         map @services\n }\n}\n",
    );
    Ok(rules)
}
