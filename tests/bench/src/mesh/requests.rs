//! A caller on one node, and tasks on another. Each way to a task is a port of the same VIP and the
//! same server, so all have the same path between the nodes.

mod caller;
mod task;

use crate::{
    control::{directory, until},
    report::{Aim, Row, middle},
    servers::image_with,
    usage::Threads,
};
use anyhow::{Context as _, ensure};
pub(crate) use caller::call;
use caller::{Caller, Order};
use shoal_tests::{Cluster, patiently, wait_for};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};
pub(crate) use task::serve;

const IMAGE: &str = "shoal-bench:mesh";
/// Ports of a task: for HTTP/1.1 without and with the label, for gRPC, and that of its sidecar.
const PLAIN: u16 = 8_080;
const BALANCED: u16 = 8_081;
const GRPC: u16 = 8_082;
const SIDECAR: u16 = 8_083;

/// Connections and requests of one turn in which CPU time is measured, and the turns of each way.
const BUSY: (usize, usize, usize) = (16, 1_600, 30);
/// Requests of each way whose latency is measured.
const SINGLE: usize = 5_000;
/// The time that tasks take in the other rows. The slow one takes ten times as long.
const DELAY_MS: u64 = 10;
/// Connections to the service with a slow task, and the time between the requests of one. That is
/// longer than the slow task takes: otherwise its clients would hide it by sending fewer requests.
const PACED: (usize, Duration) = (100, Duration::from_millis(12 * DELAY_MS));
/// Requests of each of them in one turn.
const PACED_REQUESTS: usize = 20;
/// Time after a change of the tasks, and the time in which their calls are then counted.
const SETTLING: Duration = Duration::from_secs(2);
const COUNTING: Duration = Duration::from_secs(2);

pub(super) fn rows(quick: bool) -> anyhow::Result<Vec<Row>> {
    let (runs, shortened) = if quick { (1, 5) } else { (5, 1) };
    let cluster = Cluster::builder().nodes(2).swarm().start()?;
    let mut ground = Ground::new(&cluster)?;
    let (mut cpu, mut median, mut high, mut slow) = (vec![], vec![], vec![], vec![]);
    let (mut four, mut eight) = (vec![], vec![]);
    for _ in 0..runs {
        cpu.push(ground.cpu(BUSY.2 / shortened)?);
        let latencies = ground.latencies(SINGLE / shortened)?;
        median.push(added(latencies.each_ref().map(|way| quantile(way, 0.5))));
        high.push(added(latencies.each_ref().map(|way| quantile(way, 0.99))));
        slow.push(ground.with_a_slow_task()?);
        four.push(ground.deviation(4)?);
        eight.push(ground.deviation(8)?);
    }
    drop(ground);
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));

    let against = |what: &str, unit, runs, most| {
        let [ours, peer] = middle(runs)?;
        anyhow::Ok(Row { what: what.to_owned(), unit, ours, aim: Aim::RatioAtMost { peer, most } })
    };
    let even = |tasks: &str, runs| {
        let what = format!("one gRPC connection, {tasks}: largest deviation from an even share");
        let ours = crate::report::median(runs)?;
        anyhow::Ok(Row { what, unit: "%", ours, aim: Aim::AtMost(10.0) })
    };
    Ok(vec![
        against("CPU time added to a request (peer: HAProxy at both ends)", "µs", cpu, 0.5)?,
        against("latency added, median (the same peer)", "µs", median, 0.6)?,
        against("latency added, p99 (the same peer)", "µs", high, 0.6)?,
        against(
            "p99 with one of 10 tasks ten times slower (peer: by connection)",
            "ms",
            slow,
            0.25,
        )?,
        even("4 tasks", four)?,
        even("2 s after they have become 8", eight)?,
    ])
}

/// What Shoal and the sidecars add to the figure without a proxy. If noise hides all that the
/// sidecars add, the aim counts as missed.
fn added([plain, ours, sidecars]: [f64; 3]) -> [f64; 2] {
    if sidecars > plain { [ours - plain, sidecars - plain] } else { [1.0, 1.0] }
}

fn quantile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() as f64 * share) as usize]
}

struct Ground<'a> {
    cluster: &'a Cluster,
    caller: Caller,
    /// To one task that answers at once: without a proxy, through Shoal's, and through the sidecars.
    ways: [SocketAddr; 3],
    /// To ten tasks: by request, and by connection.
    uneven: [SocketAddr; 2],
    grpc: SocketAddr,
}

impl Ground<'_> {
    fn new(cluster: &Cluster) -> anyhow::Result<Ground<'_>> {
        let haproxy = directory()?.join("usr/sbin/haproxy");
        cluster.load_image(&image_with(IMAGE, &[&haproxy], "true")?)?;
        let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
        docker(&["network", "create", "-d", "overlay", "bench"])?;
        let create = |name: &str, replicas: usize, script: String| {
            let node = cluster.node(usize::from(name != "caller")).name();
            let mut line = format!(
                "service create -d --network bench --name {name} --replicas {replicas} \
                 --constraint node.hostname=={node} --env SLOT={{{{.Task.Slot}}}}"
            );
            if name != "caller" {
                line += &format!(" --label shoal.http.ports={BALANCED},{GRPC}");
            }
            let script = format!("export PATH=$PATH:/usr/bin; trap 'exit 0' TERM; {script} & wait");
            docker(&[line.split(' ').collect(), vec![IMAGE, "sh", "-c", &script]].concat())?;
            cluster.wait_for_tasks(name, replicas, patiently())
        };
        let at = |name, port| anyhow::Ok(SocketAddr::from((cluster.vip(name, "bench")?, port)));
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let task = "shoal-bench mesh-task $SLOT";
        create("quick", 1, format!("{} & {task} 0", sidecar(local(PLAIN))))?;
        create("uneven", 10, format!("{task} $((SLOT == 1 ? 10 * {DELAY_MS} : {DELAY_MS}))"))?;
        create("grpc", 4, format!("{task} {DELAY_MS}"))?;
        let script = format!("{} & shoal-bench mesh-caller", sidecar(at("quick", SIDECAR)?));
        let pid = create("caller", 1, script)?[0].pid;
        let mut ground = Ground {
            cluster,
            caller: wait_for("the caller", patiently(), || Caller::of(pid))?,
            ways: [at("quick", PLAIN)?, at("quick", BALANCED)?, local(SIDECAR)],
            uneven: [at("uneven", BALANCED)?, at("uneven", PLAIN)?],
            grpc: at("grpc", GRPC)?,
        };
        // A connection that was made before the proxy was there would be measured in its place.
        for to in [ground.ways[1], ground.uneven[0]] {
            wait_for("the proxy", patiently(), || ground.caller.ask::<()>(&Order::Probe(to)))?;
        }
        wait_for("the sidecars", patiently(), || ground.latencies(1))?;
        ground.cpu(2)?;
        ground.with_a_slow_task()?;
        Ok(ground)
    }

    /// Microseconds that a request adds to the CPU time of all processes of both nodes.
    fn cpu(&mut self, turns: usize) -> anyhow::Result<[f64; 2]> {
        let (connections, requests, _) = BUSY;
        let mut pids = Vec::new();
        for node in self.cluster.nodes() {
            pids.extend(node.processes()?);
        }
        let mut seconds = [0.0; 3];
        let mut before = Threads::of(&pids);
        for turn in 0..turns {
            for way in (0..3).map(|way| (way + turn) % 3) {
                let (to, each) = (self.ways[way], requests / connections);
                self.caller.ask::<()>(&Order::Busy { to, connections, each })?;
                let after = Threads::of(&pids);
                seconds[way] += after.cpu_seconds_since(&before);
                before = after;
            }
        }
        Ok(added(seconds.map(|all| all * 1e6 / (turns * requests) as f64)))
    }

    /// Microseconds of each request of each way.
    fn latencies(&mut self, each: usize) -> anyhow::Result<[Vec<f64>; 3]> {
        self.caller.ask(&Order::InTurn { to: self.ways.into(), each })
    }

    /// The p99 in milliseconds.
    fn with_a_slow_task(&mut self) -> anyhow::Result<[f64; 2]> {
        let (connections, interval) = PACED;
        let mut high = [0.0; 2];
        for (to, high) in self.uneven.into_iter().zip(&mut high) {
            let order = Order::Paced { to, connections, each: PACED_REQUESTS, interval };
            *high = quantile(&self.caller.ask::<Vec<f64>>(&order)?, 0.99) / 1e3;
        }
        Ok(high)
    }

    /// Scales the service of gRPC while it is called. Returns per cent.
    fn deviation(&mut self, tasks: usize) -> anyhow::Result<f64> {
        let (cluster, to) = (self.cluster, self.grpc);
        let mut call = |length| self.caller.ask::<BTreeMap<u32, f64>>(&Order::Grpc { to, length });
        cluster.node(0).docker(&["service", "scale", "-d", &format!("grpc={tasks}")])?.ok()?;
        until("the tasks of gRPC", Instant::now(), || {
            call(Duration::from_millis(50))?;
            ensure!(cluster.running_tasks("grpc")?.len() == tasks, "others run");
            Ok(())
        })?;
        call(SETTLING)?;
        let calls = call(COUNTING)?;
        ensure!(calls.len() <= tasks, "removed tasks have answered: {calls:?}");
        let even = calls.values().sum::<f64>() / tasks as f64;
        let all = calls.values().chain([&0.0]).take(tasks);
        all.map(|count| (count / even - 1.0).abs() * 100.0).reduce(f64::max).context("no calls")
    }
}

/// The command of a sidecar. It changes no header, like Shoal, and has one thread, which costs least.
fn sidecar(to: SocketAddr) -> String {
    let settings = format!(
        "global\n nbthread 1\n maxconn 1000
         defaults\n mode http\n timeout connect 30s\n timeout client 1h\n timeout server 1h
         listen sidecar\n bind :{SIDECAR}\n http-reuse always\n server next {to}"
    );
    format!("echo '{settings}' >/haproxy.cfg; haproxy -db -f /haproxy.cfg")
}
