//! Traffic through an exit: its speed, and the time that a failover takes.

use super::{Servers, both_namespaces, connections, throughput};
use crate::{
    report::{Aim, Row, median},
    servers::{ACCEPT_PORT, compare},
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    Cluster, Outside, RunningTask, WEB_IMAGE, in_network_of, patiently, wait_for, web_image,
};
use std::{
    env,
    io::Read as _,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// The exit also translates each packet, and forwards it to a further host.
const THROUGH_EXIT_AIM: f64 = 0.8;
/// Seconds by which a task's first connection may follow the floating IP's move.
const FAILOVER_AIM: f64 = 1.0;
const FLOATING: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
const PUBLISHED_PORT: u16 = 8_080;
const ON_MANAGER: &str = "--constraint=node.role==manager";

pub(super) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let runs = if quick { 1 } else { 11 };
    let mut rows = through_exit(runs)?;
    rows.push(failover(runs.min(5))?);
    Ok(rows)
}

/// A swarm with the servers outside.
struct Setting {
    cluster: Cluster,
    servers: Servers,
    _outside: Outside,
}

impl Setting {
    fn start(nodes: usize) -> anyhow::Result<Setting> {
        let cluster = Cluster::builder().nodes(nodes).clients(1).start()?;
        cluster.form_swarm(nodes)?;
        cluster.load_image(&web_image()?)?;
        let outside = Outside::start(&cluster)?;
        let servers = Servers::start(|| Ok(cluster.client(0).command(env::current_exe()?)))?;
        Ok(Setting { cluster, servers, _outside: outside })
    }

    fn task(&self, name: &str, options: &[&str]) -> anyhow::Result<RunningTask> {
        let create = [&["service", "create", "-d", "--name", name], options, &[WEB_IMAGE]].concat();
        self.cluster.node(0).docker(&create)?.ok()?;
        Ok(self.cluster.wait_for_tasks(name, 1, patiently())?.remove(0))
    }

    fn remove(self) -> anyhow::Result<()> {
        self.servers.stop()?;
        let left = self.cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
        Ok(())
    }
}

/// The rows for two tasks, each with its server.
fn rates(
    what: &str,
    tasks: [&RunningTask; 2],
    servers: [Ipv4Addr; 2],
    aim: f64,
    runs: usize,
) -> anyhow::Result<Vec<Row>> {
    let ordered = |ours_first: bool| {
        let mut servers = servers;
        servers.rotate_left(usize::from(!ours_first));
        servers
    };
    let connect = |first| {
        let servers = ordered(first);
        both_namespaces(tasks, first, move |both| connections(both, |index, _| servers[index]))
    };
    let transfer = |first| {
        let servers = ordered(first);
        both_namespaces(tasks, first, move |both| throughput(both, servers))
    };
    wait_for("the servers", patiently(), || connect(true).and(transfer(true)))?;
    Ok(vec![
        compare(format!("TCP connections {what}"), "1/s", aim, runs, connect)?,
        compare(format!("TCP throughput {what}"), "Gbit/s", aim, runs, transfer)?,
    ])
}

fn through_exit(runs: usize) -> anyhow::Result<Vec<Row>> {
    let setting = Setting::start(2)?;
    let cluster = &setting.cluster;
    cluster.node(0).docker(&["network", "create", "-d", "overlay", "app"])?.ok()?;
    let caller =
        setting.task("caller", &["--network=app", ON_MANAGER, "--label=shoal.egress.via=node2"])?;
    let callee = setting.task("callee", &["--network=app", "--constraint=node.role==worker"])?;
    let in_container = Servers::start(|| callee.command(env::current_exe()?))?;
    let servers = [Outside::site(1), callee.address_on(&cluster.network_id("app")?)?];
    let what = "through an exit; peer: to a container there";
    let rows = rates(what, [&caller, &caller], servers, THROUGH_EXIT_AIM, runs)?;
    in_container.stop()?;
    setting.remove().map(|()| rows)
}

/// Tries every 10 ms until a server accepts a connection from the network of the process `pid`. Returns
/// the seconds since `began`.
fn seconds_until_reached(pid: u32, server: SocketAddr, began: Instant) -> anyhow::Result<f64> {
    let patience = Duration::from_millis(100);
    let attempt = || {
        let mut stream = TcpStream::connect_timeout(&server, patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.read(&mut [0])
    };
    while let Err(error) = in_network_of(pid, attempt)? {
        ensure!(began.elapsed() < patiently(), "{server}: {error}");
        thread::sleep(patience / 10);
    }
    Ok(began.elapsed().as_secs_f64())
}

/// The manager runs the task, and two workers take turns at holding the address.
fn failover(runs: usize) -> anyhow::Result<Row> {
    let mut setting = Setting::start(3)?;
    let labels = "for n in 2 3; do shoal node update --label-add edge node$n; done";
    let prepare = format!("{labels}; shoal address create --node-label edge {FLOATING}");
    setting.cluster.node(0).shell(&prepare)?.ok()?;
    let via = format!("--label=shoal.egress.via={FLOATING}");
    let port = format!("--publish={PUBLISHED_PORT}:{ACCEPT_PORT}");
    let task = setting.task("caller", &[ON_MANAGER, &via, &port])?;
    let in_container = Servers::start(|| task.command(env::current_exe()?))?;
    let visitor = setting.cluster.client(0).holder();
    let both_ways = |began: Instant| {
        thread::scope(|scope| {
            let inbound = scope
                .spawn(|| seconds_until_reached(visitor, (FLOATING, PUBLISHED_PORT).into(), began));
            let outbound =
                seconds_until_reached(task.pid, (Outside::site(1), ACCEPT_PORT).into(), began)?;
            anyhow::Ok([outbound, inbound.join().ok().context("a panic")??])
        })
    };
    let mut times = Vec::new();
    for _ in 0..runs {
        let cluster = &mut setting.cluster;
        both_ways(Instant::now())?;
        let holder = *cluster.holders(IpAddr::from(FLOATING))?.first().context("no holder")?;
        cluster.kill_host(holder)?;
        let [outbound, inbound] = both_ways(Instant::now())?;
        eprintln!("the address served after {inbound:.2} s, and the exit after {outbound:.2} s");
        times.push(outbound - inbound);
        cluster.reboot(&[holder])?;
        wait_for("the node", patiently(), || cluster.wait_until_ready(3))?;
    }
    in_container.stop()?;
    setting.remove()?;
    let ours = median(times)?;
    let what =
        "exit killed: until new connections work, after its floating IP serves again".to_owned();
    Ok(Row { what, unit: "s", ours, aim: Aim::AtMost(FAILOVER_AIM) })
}
