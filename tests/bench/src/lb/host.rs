//! The edge of a node: published ports and the way out. They are compared with a Linux bridge and
//! nftables' NAT, as Docker sets them up, on a node beside it.

use crate::{
    congestion::use_cubic,
    report::{Aim, Row, middle},
    servers::{ACCEPT_PORT, TRANSFER_BYTES, TRANSFER_PORT},
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    Cluster, Node, Outcome, WEB_IMAGE, patiently, start_logging, wait_for, web_image,
};
use std::{env, net::IpAddr, process::Command};

/// Minimum ratio of new connections with the host's firewall to those without it.
const FIREWALL_AIM: f64 = 0.85;

/// A network namespace that runs clients and servers: of this process, on this node.
#[derive(Clone, Copy)]
struct Place<'a>(&'a Node, u32);

impl Place<'_> {
    fn bench(self, arguments: &str) -> anyhow::Result<Command> {
        let mut command = self.0.command("nsenter");
        command.args(["--target", &self.1.to_string(), "--net"]).arg(env::current_exe()?);
        command.args(arguments.split(' '));
        Ok(command)
    }

    /// Connections per second, or Gbit/s, with each server in turn.
    fn measure(self, bytes: bool, servers: &[IpAddr]) -> anyhow::Result<Vec<f64>> {
        let (client, port, factor) = match bytes {
            true => {
                (format!("ask 1 {TRANSFER_BYTES}"), TRANSFER_PORT, TRANSFER_BYTES as f64 * 8e-9)
            }
            false => ("connect 1".to_owned(), ACCEPT_PORT, 1.0),
        };
        let servers: String = servers.iter().map(|server| format!(" {server}:{port}")).collect();
        let printed = Outcome::of(&mut self.bench(&(client + &servers))?)?.ok()?;
        printed.lines().map(|line| Ok(line.parse::<f64>()? * factor)).collect()
    }
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(5).without_daemons().start()?;
    let [on, off, bridged, behind, outside] = [0, 1, 2, 3, 4].map(|index| cluster.node(index));
    let ours = container(on, "--host-firewall=true")?;
    let unguarded = container(off, "--host-firewall=false")?;
    let peer = bridge(bridged, behind)?;
    let client = Place(outside, outside.holder());
    for (index, place) in [ours, unguarded, peer, client].into_iter().enumerate() {
        use_cubic(place.1)?;
        for server in
            [format!("accept {ACCEPT_PORT}"), format!("answer {TRANSFER_PORT} {TRANSFER_BYTES}")]
        {
            start_logging(
                &mut place.bench(&server)?,
                &cluster.directory().join(format!("{index}.log")),
            )?;
        }
    }
    let all = [on, off, bridged, outside].map(Node::addr);
    for bytes in [false, true] {
        wait_for("the servers", patiently(), || client.measure(bytes, &all))?;
    }
    let row = |what: &str, bytes, least, measure: &dyn Fn() -> anyhow::Result<Vec<f64>>| {
        let run = |_| <[f64; 2]>::try_from(measure()?).ok().context("not two rates");
        let [ours, peer] = middle((0..3 * runs).map(run).collect::<anyhow::Result<_>>()?)?;
        let unit = if bytes { "Gbit/s" } else { "1/s" };
        anyhow::Ok(Row { what: what.to_owned(), unit, ours, aim: Aim::Ratio { peer, least } })
    };
    let what = "TCP connections to a published port, firewall on / off";
    let mut rows = vec![row(what, false, FIREWALL_AIM, &|| client.measure(false, &all[..2]))?];
    for (kind, bytes) in [("connections", false), ("throughput", true)] {
        let what = format!("TCP {kind}, published port with firewall / DNAT to a bridge");
        rows.push(row(&what, bytes, 1.0, &|| client.measure(bytes, &[on.addr(), bridged.addr()]))?);
        let what = format!("TCP {kind}, to the outside / masquerade from a bridge");
        let out =
            || Ok([ours.measure(bytes, &all[3..])?, peer.measure(bytes, &all[3..])?].concat());
        rows.push(row(&what, bytes, 1.0, &out)?);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

/// Starts a daemon with a flag, and a container that publishes the servers' ports.
fn container<'a>(node: &'a Node, flag: &str) -> anyhow::Result<Place<'a>> {
    node.start_daemon()?;
    node.restart_daemon_with(&[flag])?;
    let archive = node.data_root().join("web.tar");
    std::fs::write(&archive, web_image()?)?;
    Outcome::of(node.docker_command().args(["load", "-i"]).arg(archive))?.ok()?;
    let ports = format!("{ACCEPT_PORT}-{TRANSFER_PORT}:{ACCEPT_PORT}-{TRANSFER_PORT}");
    let id = node.docker(&["run", "-d", "-p", &ports, WEB_IMAGE])?.ok()?;
    Ok(Place(node, node.docker(&["inspect", "-f", "{{.State.Pid}}", &id])?.ok()?.parse()?))
}

/// Makes one node a container of the other, on a bridge, with the MTU of Shoal's containers.
fn bridge<'a>(host: &Node, container: &'a Node) -> anyhow::Result<Place<'a>> {
    let pid = container.holder();
    container.run(&["ip", "link", "del", "eth0"])?.ok()?;
    let on_host = format!(
        "sysctl -qw net.ipv4.ip_forward=1
         ip link add bridge0 up type bridge; ip address add 172.17.0.1/16 dev bridge0
         ip link add veth0 up mtu 1420 master bridge0 type veth peer name eth0 mtu 1420 netns {pid}
         nft 'table ip nat {{
             chain in {{ type nat hook prerouting priority dstnat
                 fib daddr type local tcp dport {ACCEPT_PORT}-{TRANSFER_PORT} dnat to 172.17.0.2; }}
             chain out {{ type nat hook postrouting priority srcnat
                 ip saddr 172.17.0.0/16 oifname != bridge0 masquerade; }}
         }}'"
    );
    host.run(&["sh", "-ec", &on_host])?.ok()?;
    let inside = "ip link set eth0 up; ip address add 172.17.0.2/16 dev eth0; ip route add default via 172.17.0.1";
    container.run(&["sh", "-ec", inside])?.ok()?;
    Ok(Place(container, pid))
}
