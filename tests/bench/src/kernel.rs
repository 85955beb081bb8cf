//! Shoal's paths against those that Docker builds from the kernel's parts: a bridge, VXLAN without
//! encryption, DNAT and masquerade.

mod apps;
mod comparison;
pub(crate) mod counters;
mod nodes;
mod sides;

use crate::{
    congestion::use_cubic,
    report::{Aim, Row, middle},
    servers::IPERF_PORT,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    Churn, Cluster, EchoServer, Ending, Host, Outcome, Paths, echo, in_network_of, start_logging,
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, TcpStream},
    process::Command,
    time::{Duration, Instant},
};

/// The address of the first container of [`bridged`].
const BRIDGED_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 12));

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only this part
    part: Option<Part>,
    /// Of `apps` or `nodes`: only these workloads, such as `redis` or `nginx-16k-32`
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    only: Vec<String>,
    /// Of `apps` or `nodes`: only these sides
    #[arg(long, value_name = "SIDE,…", value_delimiter = ',')]
    sides: Vec<sides::Kind>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Redis, PostgreSQL and nginx between two nodes (directories: SHOAL_PEERS, SHOAL_POSTGRES)
    Apps,
    /// Requests, connections and bytes between two nodes (an earlier program: SHOAL_EARLIER)
    Nodes,
    /// Requests, connections and bytes on the paths of one node
    Rates,
}

pub(crate) fn run(options: &Options, quick: bool) -> anyhow::Result<Vec<Row>> {
    let selects = !options.only.is_empty() || !options.sides.is_empty();
    ensure!(
        !selects || matches!(options.part, Some(Part::Apps | Part::Nodes)),
        "--only and --sides need the part `apps` or `nodes`"
    );
    let is_wanted = |part| options.part.is_none_or(|wanted| wanted == part);
    let runs = if quick { 1 } else { 5 };
    let mut rows = Vec::new();
    if is_wanted(Part::Apps) {
        rows.extend(comparison::rows(apps::workloads(), options, runs)?);
    }
    if is_wanted(Part::Nodes) {
        rows.extend(comparison::rows(nodes::workloads(), options, runs)?);
    }
    if is_wanted(Part::Rates) {
        let cluster = Cluster::builder().nodes(2).clients(2).swarm().start()?;
        rows.extend(rates(&cluster, &Paths::on(&cluster)?, runs)?);
    }
    Ok(rows)
}

fn rates(cluster: &Cluster, ours: &Paths, runs: usize) -> anyhow::Result<Vec<Row>> {
    // DNAT does not ask the host's rules for input either.
    (0..2).try_for_each(|index| {
        cluster.node(index).restart_daemon_with(&["--host-firewall=false"])
    })?;
    let (hosts, [server, near, _]) = bridged()?;
    let outside = hosts.client(0).holder();
    let _servers =
        [EchoServer::start(server, Paths::PORT)?, EchoServer::start(outside, Paths::PORT)?];
    for pid in [server, outside, ours.server, ours.published.from] {
        use_cubic(pid)?;
        start_logging(iperf(hosts.client(0), pid).arg("-s"), &hosts.directory().join("iperf.log"))?;
    }
    let (task, node) = (BRIDGED_SERVER, hosts.node(0).addr());
    let mut rows = Vec::new();
    for (name, ours, from, to) in [
        ("one node / a bridge", ours.one_node, near, task),
        ("published port / DNAT", ours.published, outside, node),
        ("to the outside / masquerade", ours.outside, near, ours.outside.to.ip()),
    ] {
        let both = [ours, Churn { from, to: (to, Paths::PORT).into() }];
        both.iter().try_for_each(|path| use_cubic(path.from))?;
        let kinds: [(_, _, _, &dyn Fn(Churn) -> _); 3] = [
            ("requests", "1/s", 10, &requests),
            ("connections", "1/s", 10, &connections),
            ("bytes", "Gbit/s", 1, &|path| gigabits(hosts.client(0), path, "-t2")),
        ];
        for (kind, unit, turns, measure) in kinds {
            let run = |_| {
                (0..turns).try_fold([0.0; 2], |[ours, peer], _| {
                    let share = |path| measure(path).map(|rate| rate / f64::from(turns));
                    Ok([ours + share(both[0])?, peer + share(both[1])?])
                })
            };
            let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
            rows.push(Row {
                what: format!("{name}: {kind}"),
                unit,
                ours,
                aim: Aim::Ratio { peer, least: 1.0 },
            });
        }
    }
    Ok(rows)
}

/// Joins the first two hosts by VXLAN and makes the others their containers: two of the first, one of
/// the second. Returns a process of each container.
fn bridged() -> anyhow::Result<(Cluster, [u32; 3])> {
    let hosts = Cluster::builder().nodes(5).clients(1).without_daemons().start()?;
    let sh = |host: usize, script: String| hosts.node(host).run(&["sh", "-ec", &script])?.ok();
    for host in 0..2 {
        let (gateway, other) = (host + 1, hosts.node(1 - host).addr());
        let script = format!(
            "sysctl -qw net.ipv4.ip_forward=1
             ip link add bridge0 up type bridge; ip address add 10.9.0.{gateway}/24 dev bridge0
             ip link add vxlan0 up master bridge0 type vxlan id 9 remote {other} dstport 4789 dev eth0
             nft 'table ip nat {{
                 chain in {{ type nat hook prerouting priority dstnat
                     iif eth0 tcp dport 5201-5202 dnat to 10.9.0.12; }}
                 chain out {{ type nat hook postrouting priority srcnat
                     oif eth0 ip saddr 10.9.0.0/24 masquerade; }}
             }}'"
        );
        sh(host, script)?;
    }
    let attach = |container: usize, host: usize| {
        let (pid, gateway) = (hosts.node(container).holder(), host + 1);
        let peer = format!("peer name eth0 mtu 1450 netns {pid}");
        sh(container, "ip link del eth0".to_owned())?;
        sh(
            host,
            format!("ip link add veth{container} up mtu 1450 master bridge0 type veth {peer}"),
        )?;
        let script = format!(
            "ip link set eth0 up; ip address add 10.9.0.1{container}/24 dev eth0
             ip route add default via 10.9.0.{gateway}"
        );
        sh(container, script).map(|_| pid)
    };
    let containers = [attach(2, 0)?, attach(3, 0)?, attach(4, 1)?];
    Ok((hosts, containers))
}

/// Calls a second, within one turn. No slow call is left out.
fn rate(mut call: impl FnMut() -> io::Result<()>) -> anyhow::Result<f64> {
    let (began, mut calls) = (Instant::now(), 0.0);
    while began.elapsed() < Duration::from_millis(100) {
        call()?;
        calls += 1.0;
    }
    Ok(calls / began.elapsed().as_secs_f64())
}

fn requests(path: Churn) -> anyhow::Result<f64> {
    in_network_of(path.from, || {
        let mut stream = TcpStream::connect(path.to)?;
        rate(|| echo(&mut stream, 0))
    })?
}

fn connections(path: Churn) -> anyhow::Result<f64> {
    in_network_of(path.from, || rate(|| Ending::Reset.connect(path.to)))?
}

/// iperf3 in the network namespace of a process. It ends with `owner`.
fn iperf(owner: &Host, pid: u32) -> Command {
    let mut command = owner.command("nsenter");
    command.args(["--target", &pid.to_string(), "--net", "iperf3", "-p", &IPERF_PORT.to_string()]);
    command
}

/// The rate of 4 streams. `limit`: iperf3's flag for the time or the bytes.
fn gigabits(owner: &Host, path: Churn, limit: &str) -> anyhow::Result<f64> {
    let arguments = ["-J", limit, "-P4", "-c", &path.to.ip().to_string()];
    let report = Outcome::of(iperf(owner, path.from).args(arguments))?.ok()?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    let bits = report["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(bits.with_context(|| format!("iperf3 measured nothing: {report}"))? / 1e9)
}
