//! Three managers and two workers. One host loses power: all its processes are killed at once.

use super::fleet::{PORT, cluster, leader, node_id, post, remove, running, spec, until, whole};
use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use serde_json::json;
use shoal_tests::{Cluster, WEB_IMAGE};
use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

const MANAGERS: usize = 3;
const WORKERS: usize = 2;
const REPLICAS: u64 = 10;
const NAME: &str = "web";

const WRITE_AIM_S: f64 = 1.0;
/// For a service with the label `shoal.failover=fast`. Others keep their tasks for 15 s.
const MOVED_AIM_S: f64 = 5.0;
const AVOIDED_AIM_S: f64 = 1.0;

/// Measured cost of losing a host, in seconds.
struct Cost {
    write: f64,
    moved: f64,
    avoided: f64,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = cluster(MANAGERS, WORKERS)?;
    let (mut led, mut worked) = (Vec::new(), Vec::new());
    for run in 0..runs {
        led.push(lose(&cluster, leader(&cluster, 0)?)?);
        worked.push(lose(&cluster, MANAGERS + run % WORKERS)?);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let row = |what: &str, costs: &[Cost], of: fn(&Cost) -> f64, aim| -> anyhow::Result<Row> {
        let ours = median(costs.iter().map(of).collect())?;
        Ok(Row { what: what.to_owned(), unit: "s", ours, aim: Aim::AtMost(aim) })
    };
    Ok(vec![
        row("leader killed → next write accepted", &led, |c| c.write, WRITE_AIM_S)?,
        row("leader's host killed → its fast tasks run elsewhere", &led, |c| c.moved, MOVED_AIM_S)?,
        row("worker killed → its fast tasks run elsewhere", &worked, |c| c.moved, MOVED_AIM_S)?,
        row("worker killed → last connection to it", &worked, |c| c.avoided, AVOIDED_AIM_S)?,
    ])
}

/// Kills a host that runs tasks of a service, measures the effects, and boots the host.
fn lose(cluster: &Cluster, victim: usize) -> anyhow::Result<Cost> {
    let observer = (0..MANAGERS).find(|index| *index != victim).context("three managers")?;
    let mut service = spec(NAME, REPLICAS, 1);
    service["Labels"] = json!({ "shoal.failover": "fast" });
    post(cluster, observer, "/services/create", &service)?;
    until("the tasks to run", Instant::now(), || {
        let count = running(cluster, observer, NAME)?.len() as u64;
        ensure!(count == REPLICAS, "{count} run");
        Ok(())
    })?;
    let id = node_id(cluster, observer, victim)?;
    let before = running(cluster, observer, NAME)?.iter().filter(|task| task.node == id).count();
    ensure!(before > 0, "nothing ran on {}", cluster.node(victim).name());
    let client = Client::new(SocketAddr::new(cluster.node(observer).addr(), PORT));
    let cost = thread::scope(|scope| {
        let client_thread = scope.spawn(|| cluster.client(0).in_network(|| client.ask()));
        thread::sleep(Duration::from_millis(500));
        let cost = measure(cluster, victim, observer, &id, &client);
        client.stop.store(true, Ordering::Relaxed);
        client_thread.join().ok().context("the client ended")???;
        cost
    })?;
    cluster.node(victim).start_daemon()?;
    whole(cluster, MANAGERS)?;
    remove(cluster, NAME)?;
    Ok(cost)
}

fn measure(
    cluster: &Cluster,
    victim: usize,
    observer: usize,
    id: &str,
    client: &Client,
) -> anyhow::Result<Cost> {
    let start = Instant::now();
    cluster.node(victim).power_off()?;
    // The name is unique for each loss, as an existing name would be refused.
    let name = format!("after-{}", start.elapsed().as_nanos());
    let write = json!({
        "Name": name,
        "TaskTemplate": { "ContainerSpec": { "Image": WEB_IMAGE } },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    let write = until("a write to be accepted", start, || {
        post(cluster, observer, "/services/create", &write)
    })?;
    let moved = until("its tasks to run elsewhere", start, || {
        let tasks = running(cluster, observer, NAME)?;
        let elsewhere = tasks.iter().filter(|task| task.node != id).count() as u64;
        ensure!(elsewhere == REPLICAS, "{elsewhere} run elsewhere");
        Ok(())
    })?;
    // Long enough to see that requests no longer fail.
    thread::sleep(Duration::from_secs(2));
    let failed = client.failed.lock().map_err(|_| anyhow::anyhow!("the client panicked"))?;
    let last =
        failed.iter().max().map_or(0.0, |at| at.saturating_duration_since(start).as_secs_f64());
    cluster.node(observer).docker(&["service", "rm", &name])?.ok()?;
    Ok(Cost { write, moved, avoided: last })
}

/// Sends requests, each over a new connection, and records the start times of failed ones.
struct Client {
    to: SocketAddr,
    failed: Mutex<Vec<Instant>>,
    stop: AtomicBool,
}

/// Timeout of a connection and its response. On this machine both take far less.
const TIMEOUT: Duration = Duration::from_millis(300);

impl Client {
    fn new(to: SocketAddr) -> Self {
        Self { to, failed: Mutex::default(), stop: AtomicBool::new(false) }
    }

    fn ask(&self) -> anyhow::Result<()> {
        while !self.stop.load(Ordering::Relaxed) {
            let start = Instant::now();
            if self.once().is_err() {
                let mut failed = self.failed.lock().map_err(|_| anyhow::anyhow!("poisoned"))?;
                failed.push(start);
            }
        }
        Ok(())
    }

    fn once(&self) -> anyhow::Result<()> {
        let mut stream = TcpStream::connect_timeout(&self.to, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut first = [0; 1];
        stream.read_exact(&mut first)?;
        Ok(())
    }
}
