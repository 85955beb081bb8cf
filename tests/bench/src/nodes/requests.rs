//! Requests from outside and between tasks. Threads of the benchmark send them, since a process for
//! each request would cost more than the nodes' own work.

use super::{
    fleet::{Fleet, MANAGERS},
    services::{GLOBAL, NETWORK, PUBLISHED_PORT, SITE},
    steps::Step,
};
use anyhow::{bail, ensure};
use shoal_tests::{Site, http_get, in_network_of};
use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// A slower request counts as failed.
const MAX_RESPONSE_TIME: Duration = Duration::from_secs(3);
/// Between two rounds of the load. A round has one request for each entrance.
const LOAD_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Tally {
    pub(super) sent: usize,
    pub(super) errors: Vec<anyhow::Error>,
}

impl Tally {
    fn send(&mut self, request: impl FnOnce() -> anyhow::Result<()>) {
        let began = Instant::now();
        let outcome = request().and_then(|()| {
            let took = began.elapsed();
            ensure!(took <= MAX_RESPONSE_TIME, "the response took {took:.1?}");
            Ok(())
        });
        self.sent += 1;
        self.errors.extend(outcome.err());
    }

    fn add(&mut self, other: Tally) {
        self.sent += other.sent;
        self.errors.extend(other.errors);
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        match self.errors.first() {
            Some(error) => bail!("{} requests failed, such as: {error:#}", self.errors.len()),
            None => Ok(()),
        }
    }
}

/// A way from outside to the published service.
pub(super) enum Entrance {
    PublishedPort,
    Proxy(Site),
}

impl Entrance {
    pub(super) fn proxy(fleet: &Fleet) -> anyhow::Result<Entrance> {
        let root = fleet.cluster.directory().join("root.pem");
        if !root.exists() {
            fs::write(&root, fleet.shoal("http certificates --root")? + "\n")?;
        }
        Ok(Entrance::Proxy(Site::new(SITE, &root)?))
    }

    pub(super) fn wait_on_all_nodes(&self, fleet: &Fleet) -> anyhow::Result<()> {
        fleet.on_all_cores(fleet.cluster.nodes(), |node| {
            let what = format!("a response through {}", node.name());
            fleet.cluster.client(0).in_network(|| fleet.wait(&what, || self.call(node.addr())))?
        })?;
        Ok(())
    }

    fn call(&self, node: IpAddr) -> anyhow::Result<()> {
        let response = match self {
            Entrance::PublishedPort => http_get(&format!("http://{node}:{PUBLISHED_PORT}/"))?,
            Entrance::Proxy(site) => site.get(&format!("https://{node}/"))?,
        };
        ensure!(response.status == 200, "{node} responded with {response:?}");
        Ok(())
    }
}

/// Runs `act` while an outside host sends requests through the last manager.
pub(super) fn during(
    step: &mut Step<'_>,
    act: impl FnOnce(&mut Step<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let entrances = [Entrance::PublishedPort, Entrance::proxy(step.fleet)?];
    let client = step.fleet.cluster.client(0).holder();
    let node = step.fleet.cluster.node(MANAGERS - 1).addr();
    let (running, ended) = mpsc::channel::<()>();
    let send = move || {
        let mut tally = Tally::default();
        while ended.recv_timeout(LOAD_PAUSE) == Err(RecvTimeoutError::Timeout) {
            for entrance in &entrances {
                tally.send(|| entrance.call(node));
            }
        }
        tally
    };
    let load = thread::spawn(move || in_network_of(client, send));
    let outcome = act(step);
    drop(running);
    step.requests.add(load.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
    outcome
}

/// A task of the global service.
pub(super) struct GlobalTask {
    pub(super) node: usize,
    pub(super) node_name: String,
    pub(super) pid: u32,
    pub(super) address: Ipv4Addr,
}

impl GlobalTask {
    /// In the order of the nodes.
    pub(super) fn all(fleet: &Fleet) -> anyhow::Result<Vec<GlobalTask>> {
        let network = fleet.cluster.network_id(NETWORK)?;
        let mut tasks = Vec::new();
        for task in fleet.cluster.running_tasks(GLOBAL)? {
            tasks.push(GlobalTask {
                node: task.node,
                node_name: fleet.cluster.node(task.node).name().to_owned(),
                pid: task.pid,
                address: task.address_on(&network)?,
            });
        }
        ensure!(tasks.len() == fleet.size(), "{} tasks of {GLOBAL} run", tasks.len());
        tasks.sort_by_key(|task| task.node);
        Ok(tasks)
    }

    /// Requests the task's page from this thread's network namespace.
    pub(super) fn call(&self) -> anyhow::Result<()> {
        let response = http_get(&format!("http://{}/", self.address))?;
        let node = &self.node_name;
        ensure!(response.body.trim() == node, "the task on {node} responded with {response:?}");
        Ok(())
    }
}

pub(super) fn between_all_nodes(step: &mut Step<'_>) -> anyhow::Result<()> {
    let tasks = GlobalTask::all(step.fleet)?;
    let timeout = step.fleet.timeout();
    let began = Instant::now();
    let tallies = step.fleet.on_all_cores(&tasks, |caller| {
        in_network_of(caller.pid, || {
            let mut tally = Tally::default();
            for task in tasks.iter().take_while(|_| began.elapsed() < timeout) {
                tally.send(|| task.call());
            }
            tally
        })
    })?;
    for tally in tallies {
        step.requests.add(tally);
    }
    ensure!(step.requests.sent == tasks.len().pow(2), "the calls did not end within {timeout:?}");
    Ok(())
}
