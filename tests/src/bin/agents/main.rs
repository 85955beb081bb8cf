//! Simulates many nodes for real managers, to measure the managers' load in a large cluster.
//!
//! Each node joins with the token and has its own key, certificate and connection. It runs the
//! agent's real session: hello, heartbeats, status reports, acknowledged generations, redirects,
//! pauses. The node has no containers and no data plane. Only a sample of the nodes assembles
//! complete tables like an agent. The others keep digests, as this machine does the work of all
//! agents.
//!
//! The program prints a line of JSON after each change, and ends when its standard input is closed.

mod body;
mod intake;

use anyhow::{Context as _, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use body::{Counters, Simulated};
use clap::Parser;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_agent::{Joined, Session, SessionConfig, SessionState, join};
use shoal_model::{Availability, NodeDescription, Plugin, PluginKind, ProtocolLevel};
use shoal_tests::Progress;
use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, watch},
    time::{interval, sleep},
};

/// Maximum number of open files per node: its connection, and another one for joining.
const FILES: u64 = 2;

/// Open files of the program itself.
const OTHER_FILES: u64 = 64;

/// Minimum interval between two lines of output.
const OUTPUT_INTERVAL: Duration = Duration::from_millis(100);

/// Delay before a rejected node tries again.
const PAUSE: Duration = Duration::from_millis(500);

/// CPUs of each simulated node: enough for any number of tasks.
const CORES: i64 = 64;
const MEMORY: i64 = 256 << 30;

/// Simulate nodes.
#[derive(Parser)]
struct Options {
    /// Address of a manager; can be repeated
    #[arg(long = "manager", required = true)]
    managers: Vec<SocketAddr>,
    /// Join token for workers
    #[arg(long)]
    token: String,
    /// Number of nodes
    #[arg(long)]
    count: usize,
    /// Protocol level that the nodes state
    #[arg(long, default_value_t = ProtocolLevel::CURRENT.number())]
    level: u32,
    /// How many nodes join at a time
    #[arg(long, default_value_t = 32)]
    at_once: usize,
    /// One in so many nodes assembles its complete table; 0: none
    #[arg(long, default_value_t = 100)]
    whole_every: usize,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let _ = shoal_common::tls::provider().install_default();
    allow_files(options.count as u64)?;
    let counters = Arc::new(Counters::default());
    let states = Arc::new(Mutex::new(Vec::new()));
    let nodes = Arc::new(Nodes {
        permits: Semaphore::new(options.at_once),
        counters: Arc::clone(&counters),
        states: Arc::clone(&states),
        joined: AtomicU64::new(0),
        refused: AtomicU64::new(0),
        reason: Mutex::default(),
        options,
    });
    for index in 0..nodes.options.count {
        tokio::spawn(Arc::clone(&nodes).live(index));
    }
    let ended = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    tokio::select! {
        result = report_progress(&nodes) => result,
        ended = ended => Ok(ended?.map(drop)?),
    }
}

/// State that all nodes share.
struct Nodes {
    options: Options,
    permits: Semaphore,
    counters: Arc<Counters>,
    states: Arc<Mutex<Vec<watch::Receiver<SessionState>>>>,
    joined: AtomicU64,
    refused: AtomicU64,
    /// The last reason for a rejection.
    reason: Mutex<String>,
}

impl Nodes {
    /// Runs one node for ever.
    async fn live(self: Arc<Self>, index: usize) {
        let joined = self.join().await;
        self.joined.fetch_add(1, Ordering::Relaxed);
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(index as u64 + 1).to_be_bytes());
        // This key never encrypts anything. It only has to differ from other nodes' keys.
        rand::fill(&mut key[8..]);
        let (_certificates, certificate) = watch::channel(Arc::new(joined.certificate));
        let managers = &self.options.managers;
        let description = description(index, ProtocolLevel::new(self.options.level));
        let config = SessionConfig::new(certificate, managers, description, STANDARD.encode(key));
        let whole = index.checked_rem(self.options.whole_every) == Some(0);
        let (state, seen) = watch::channel(SessionState::default());
        self.states.lock().push(seen);
        let body = Simulated::new(Arc::clone(&self.counters), whole);
        Session { config, handler: body, state }.run().await;
    }

    async fn join(&self) -> Joined {
        loop {
            let permit = self.permits.acquire().await;
            let joined =
                join(&self.options.managers, &self.options.token, Availability::Active, &()).await;
            drop(permit);
            match joined {
                Ok(joined) => return joined,
                Err(error) => {
                    self.refused.fetch_add(1, Ordering::Relaxed);
                    *self.reason.lock() = format!("{error:#}");
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn progress(&self) -> Progress {
        let states = self.states.lock();
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let lost = states.iter().find_map(|state| {
            let state = state.borrow();
            (!state.connected && !state.error.is_empty()).then(|| state.error.clone())
        });
        let refused = self.reason.lock().clone();
        let (max_peers, tasks_without_peer) = self.counters.tables();
        Progress {
            joined: read(&self.joined),
            refused: read(&self.refused),
            sessions: states.iter().filter(|state| state.borrow().connected).count() as u64,
            started: read(&self.counters.started),
            running: read(&self.counters.running),
            stopped: read(&self.counters.stopped),
            messages: read(&self.counters.messages),
            rows: read(&self.counters.rows),
            bytes: read(&self.counters.bytes),
            max_peers,
            tasks_without_peer,
            last_error: lost.unwrap_or(refused),
        }
    }
}

/// Prints the progress after each change.
async fn report_progress(nodes: &Nodes) -> anyhow::Result<()> {
    let mut last = None;
    let mut ticks = interval(OUTPUT_INTERVAL);
    loop {
        ticks.tick().await;
        let progress = nodes.progress();
        if last.as_ref() == Some(&progress) {
            continue;
        }
        let line = serde_json::to_string(&progress)?;
        let mut out = std::io::stdout().lock();
        writeln!(out, "{line}").and_then(|()| out.flush()).context("standard output is closed")?;
        last = Some(progress);
    }
}

fn description(index: usize, level: ProtocolLevel) -> NodeDescription {
    let plugins = [(PluginKind::Log, "json-file"), (PluginKind::Network, "overlay")];
    NodeDescription {
        hostname: format!("sim{index}"),
        os: "linux".to_owned(),
        grants: Vec::new(),
        has_standby_duties: false,
        awaited_volumes: Default::default(),
        lost_anonymous_volumes: Vec::new(),
        copy_sequences: Default::default(),
        network_mounts: Vec::new(),
        data_format: shoal_model::DataFormat::NEWEST.into(),
        architecture: std::env::consts::ARCH.to_owned(),
        nano_cpus: CORES * 1_000_000_000,
        memory_bytes: MEMORY,
        engine_version: "simulated".to_owned(),
        level,
        engine_labels: BTreeMap::new(),
        plugins: plugins.map(|(kind, name)| Plugin { kind, name: name.to_owned() }).to_vec(),
        generic_resources: Vec::new(),
        volumes: Vec::new(),
        disposable_volumes: Vec::new(),
        volume_marks: None,
        control_addr: None,
        listen_port: None,
        round_trip_ms: 0,
        host_networks: Default::default(),
        accepts_aes: true,
        other_addr: None,
    }
}

/// Raises the limit of open files to what the nodes need, or to the highest value allowed. Fails if
/// that is too low for one connection per node and some new ones.
fn allow_files(nodes: u64) -> anyhow::Result<()> {
    let wanted = nodes * FILES + OTHER_FILES;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    let more = limit.maximum.map(|most| most.max(wanted));
    let beyond = Rlimit { current: Some(wanted), maximum: more };
    if setrlimit(Resource::Nofile, beyond).is_err() {
        let most = Rlimit { current: limit.maximum, maximum: limit.maximum };
        setrlimit(Resource::Nofile, most).context("cannot raise the limit of open files")?;
    }
    let now = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let least = nodes + nodes / 4 + OTHER_FILES;
    ensure!(now >= least, "{nodes} nodes need {least} open files; the limit is {now}");
    Ok(())
}
