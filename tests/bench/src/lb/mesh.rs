//! Throughput of an outside client through a published port of a node without a local task. It is
//! compared with the throughput of a container between the same two nodes.

use super::traffic::{PUBLISHED_PORT, TestPath, cluster};
use crate::{
    congestion::use_cubic,
    report::{Aim, Row, middle},
    vip::throughput,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{Host, Outcome};
use std::net::IpAddr;

/// The aim includes the additional path from the client to the node.
const AIM: f64 = 0.91;

/// Measures with the kernel's offloads, then without that for tunnels, which the kernel has since
/// 6.17.
pub(super) fn rows(runs: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    let cluster = cluster()?;
    let test_path = TestPath::new(&cluster, runs, seconds)?;
    use_cubic(cluster.client(0).holder())?;
    use_cubic(test_path.from.pid)?;
    let node = cluster.node(1 - test_path.to);
    let offload = |state: &str| {
        let device = ["-K", "shoal0", "tx-udp_tnl-segmentation", state];
        Outcome::of(node.command("ethtool").args(device))?.ok()
    };
    let mut rows = Vec::new();
    for (kernel, state) in [("", "on"), (", as before Linux 6.17", "off")] {
        offload(state)?;
        for (family, to) in [("IPv4", node.addr()), ("IPv6", node.addr6())] {
            // Two clients cannot alternate within a run, so there are more and shorter runs.
            let run = |_| {
                let ours = iperf(cluster.client(0), to, PUBLISHED_PORT, 1)?;
                Ok([ours, throughput(&cluster, &test_path.from, test_path.direct, 1)?])
            };
            let runs = (0..2 * runs * seconds as usize).map(run);
            let [ours, peer] = middle(runs.collect::<anyhow::Result<_>>()?)?;
            rows.push(Row {
                what: format!(
                    "TCP throughput, published port of the other node / overlay, {family}{kernel}"
                ),
                unit: "Gbit/s",
                ours,
                aim: Aim::Ratio { peer, least: AIM },
            });
        }
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

/// Returns the throughput from a host to a server in Gbit/s.
pub(super) fn iperf(from: &Host, to: IpAddr, port: u16, seconds: u64) -> anyhow::Result<f64> {
    let mut command = from.command("iperf3");
    command.args(["-J", "-c", &to.to_string(), "-p", &port.to_string()]);
    let report = Outcome::of(command.args(["-t", &seconds.to_string()]))?.ok()?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    let bits = report.pointer("/end/sum_received/bits_per_second").and_then(|b| b.as_f64());
    Ok(bits.context("iperf3 measured nothing")? / 1e9)
}
