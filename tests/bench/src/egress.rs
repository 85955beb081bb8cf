//! Traffic to the outside from a service with 1,000 allowed names, compared with one without a policy on the
//! same node. Also traffic through an exit.

mod exits;

use crate::{
    report::Row,
    servers::{ACCEPT_PORT, TRANSFER_BYTES, TRANSFER_PORT, compare},
    traffic::{self, Turn, in_turn},
};
use anyhow::{Context as _, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_tests::{Cluster, Outside, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};
use std::{
    env,
    fs::File,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::fd::AsFd as _,
    process::{Child, Command},
    thread,
};

const NAMES: u16 = 1_000;
/// A new connection needs up to three more look-ups.
const CONNECTIONS_AIM: f64 = 0.95;
/// An open one needs none.
const THROUGHPUT_AIM: f64 = 0.99;
/// Connections from one container before it is the other's turn.
const CALLS: usize = 50;

pub(crate) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let mut rows = allowlist(quick)?;
    rows.extend(exits::run(quick)?);
    Ok(rows)
}

/// A server that accepts connections, and one that receives transfers.
struct Servers(Vec<Child>);

impl Servers {
    /// `program` runs this program at their place.
    fn start(program: impl Fn() -> anyhow::Result<Command>) -> anyhow::Result<Servers> {
        let roles =
            [format!("accept {ACCEPT_PORT}"), format!("answer {TRANSFER_PORT} {TRANSFER_BYTES}")];
        let started = roles.iter().map(|role| Ok(program()?.args(role.split(' ')).spawn()?));
        started.collect::<anyhow::Result<_>>().map(Servers)
    }

    fn stop(self) -> anyhow::Result<()> {
        for mut server in self.0 {
            server.kill()?;
            server.wait()?;
        }
        Ok(())
    }
}

/// Runs a measurement in the namespaces of two tasks, which it gets in either order. Returns the rates in
/// the order of the tasks.
fn both_namespaces(
    tasks: [&RunningTask; 2],
    in_order: bool,
    measure: impl FnOnce(&[File; 2]) -> anyhow::Result<Vec<f64>> + Send + 'static,
) -> anyhow::Result<[f64; 2]> {
    let open = |task: &RunningTask| File::open(format!("/proc/{}/ns/net", task.pid));
    let mut namespaces = [open(tasks[0])?, open(tasks[1])?];
    namespaces.rotate_left(usize::from(!in_order));
    // A thread of its own, since it changes between the namespaces.
    let mut rates =
        thread::spawn(move || measure(&namespaces)).join().ok().context("a panic")??;
    rates.rotate_left(usize::from(!in_order));
    Ok([rates[0], rates[1]])
}

fn allowlist(quick: bool) -> anyhow::Result<Vec<Row>> {
    let runs = if quick { 1 } else { 21 };
    let cluster = Cluster::builder().nodes(1).clients(1).swarm().start()?;
    cluster.load_image(&web_image()?)?;
    let _outside = Outside::start(&cluster)?;
    cluster.node(0).set_resolver(Outside::resolver())?;
    let servers = Servers::start(|| Ok(cluster.client(0).command(env::current_exe()?)))?;
    let [listed, free] = start_services(&cluster)?;
    // Each has half of the sites, so that the two never compete for a source port.
    let site = |index: usize, call: u16| {
        Outside::site(call.wrapping_mul(2) % Outside::SITES + u16::from(index == 1))
    };
    let connect =
        |first| both_namespaces([&listed, &free], first, move |both| connections(both, site));
    let transfer = |first| {
        both_namespaces([&listed, &free], first, |both| throughput(both, [Outside::site(1); 2]))
    };
    wait_for("the servers", patiently(), || connect(true).and(transfer(true)))?;
    let what = |what| format!("{what} to the outside, {NAMES} allowed names; peer: no policy");
    let rows = vec![
        compare(what("TCP connections"), "1/s", CONNECTIONS_AIM, runs, connect)?,
        compare(what("TCP throughput"), "Gbit/s", THROUGHPUT_AIM, 2 * runs - 1, transfer)?,
    ];
    servers.stop()?;
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

/// Returns the task with the policy, which has looked up all its names, and the one without.
fn start_services(cluster: &Cluster) -> anyhow::Result<[RunningTask; 2]> {
    // Without ports, the programs find an address only at their second attempt.
    let names = Vec::from_iter((0..NAMES).map(|number| format!("site{number}.example")));
    let label = format!("--label=shoal.policy.allow-to={}", names.join(","));
    let start = |name: &str, label: &str| {
        let create = ["service", "create", "-d", "--name", name, label, WEB_IMAGE];
        cluster.node(0).docker(&create)?.ok()?;
        anyhow::Ok(cluster.wait_for_tasks(name, 1, patiently())?.remove(0))
    };
    let tasks = [start("listed", &label)?, start("free", "--label=free")?];
    let look_up = format!(
        "set -e; for n in $(seq 0 {}); do nslookup -type=a site$n.example.; done",
        NAMES - 1
    );
    wait_for("the names", patiently(), || cluster.exec(&tasks[0], &look_up)?.ok())?;
    let forbidden = format!("wget -q -O - http://{}/", Outside::FORBIDDEN);
    let reached =
        [0, 1].map(|task| cluster.exec(&tasks[task], &forbidden).and_then(|ran| ran.ok()).is_ok());
    ensure!(reached == [false, true], "the policy is not in force");
    Ok(tasks)
}

fn enter(namespace: &File) -> anyhow::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Connections per second from each namespace. `server` takes the namespace's index and the number of
/// the call.
fn connections(
    namespaces: &[File; 2],
    server: impl Fn(usize, u16) -> Ipv4Addr,
) -> anyhow::Result<Vec<f64>> {
    let (mut present, mut calls) = (None, 0_u16);
    in_turn(1, namespaces.len(), Turn::of(CALLS), |index| {
        if present.replace(index) != Some(index) {
            enter(&namespaces[index])?;
        }
        calls = calls.wrapping_add(1);
        traffic::wait_for_close(TcpStream::connect((server(index, calls), ACCEPT_PORT))?)
    })
}

/// Gbit/s from each namespace, on one connection each.
fn throughput(namespaces: &[File; 2], servers: [Ipv4Addr; 2]) -> anyhow::Result<Vec<f64>> {
    let mut streams = Vec::new();
    for (namespace, server) in namespaces.iter().zip(servers) {
        enter(namespace)?;
        streams.push(TcpStream::connect(SocketAddr::from((server, TRANSFER_PORT)))?);
        streams[streams.len() - 1].set_nodelay(true)?;
    }
    let request = vec![1; TRANSFER_BYTES];
    let rates = in_turn(1, streams.len(), Turn::of(1), |index| {
        streams[index].write_all(&request)?;
        Ok(streams[index].read_exact(&mut [0; 1])?)
    })?;
    Ok(rates.into_iter().map(|rate| rate * TRANSFER_BYTES as f64 * 8.0 / 1e9).collect())
}
