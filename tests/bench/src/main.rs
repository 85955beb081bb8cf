//! Benchmarks. Most compare Shoal with a peer in the same run, in turn, by medians and ratios.
//! Others compare Shoal with an aim.

mod congestion;
mod control;
mod databases;
mod dns;
mod egress;
mod footprint;
mod http;
mod kernel;
mod lb;
mod mesh;
mod nodes;
mod overlay;
mod placement;
mod runtime;
mod scale;
mod servers;
mod traffic;

use anyhow::{bail, ensure};
use clap::{Parser, Subcommand};
use shoal_tests::{report, usage};
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

/// The share of its speed that a build may lose against the earlier program.
const TOLERATED_LOSS: f64 = 0.1;

/// Measure Shoal on this machine.
#[derive(Parser)]
struct Options {
    #[command(subcommand)]
    bench: Bench,
    /// Also write the rows to this file as JSON
    #[arg(long, global = true, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Fail if an aim is missed
    #[arg(long, global = true)]
    check: bool,
    /// Make fewer and shorter runs, to check that the benchmark works
    #[arg(long, global = true)]
    quick: bool,
    /// Run at full size (only `scale`)
    #[arg(long, global = true, conflicts_with = "quick")]
    full: bool,
}

#[derive(Subcommand)]
enum Bench {
    /// The control plane on real clusters, compared with Docker Swarm and etcd (directory:
    /// SHOAL_PEERS)
    Control {
        /// Run only this part
        part: Option<control::Part>,
    },
    /// Readiness checks and waiting connections, compared with HAProxy (directories: SHOAL_PEERS,
    /// SHOAL_POSTGRES)
    Databases {
        /// Run only this part
        part: Option<databases::Part>,
    },
    /// The name server of a container, compared with Docker's and with unbound (directory:
    /// SHOAL_PEERS)
    Dns {
        /// Run only this part
        part: Option<dns::Part>,
    },
    /// Connections and throughput to the outside with 1,000 allowed names, compared with no policy, and through an exit
    Egress,
    /// Memory, CPU time, disk writes and traffic of idle nodes, compared with Docker Swarm
    /// (directory: SHOAL_DOCKERD)
    Footprint,
    /// The HTTP proxy, compared with nginx and HAProxy (directory: SHOAL_PEERS) and with Traefik
    /// (program: SHOAL_TRAEFIK)
    Http,
    /// Be the HTTP proxy, with one worker
    #[command(hide = true)]
    HttpProxy {
        #[arg(long)]
        config: String,
    },
    /// Every path, compared with a bridge, plain VXLAN, DNAT and masquerade
    Kernel(kernel::Options),
    /// The load balancer per packet, at published ports and with replicas in trouble, compared with peers in the same run
    Lb {
        /// Run only this part
        part: Option<lb::Part>,
        #[command(flatten)]
        trouble: lb::trouble::Options,
    },
    /// Print the overload of `lb trouble` as an SVG chart
    Chart {
        /// The file that --json wrote
        results: PathBuf,
    },
    /// Answer requests with a few workers; runs in the container
    #[command(hide = true)]
    TroubleReplica,
    /// Send the load that this JSON describes; print each request's result
    #[command(hide = true)]
    TroubleClient { load: String },
    /// Requests between services, compared with HAProxy as a sidecar (directory: SHOAL_PEERS)
    Mesh {
        /// Run only this part
        part: Option<mesh::Part>,
    },
    /// Answer HTTP and gRPC after a delay; runs in the container
    #[command(hide = true)]
    MeshTask { slot: u32, delay_ms: u64 },
    /// Make the requests that the benchmark orders; runs in the container
    #[command(hide = true)]
    MeshCaller,
    /// An operator's steps and outages on many real daemons, compared with a smaller cluster
    Nodes(nodes::Options),
    /// The overlay engine compared with other WireGuards, with the same one at both ends
    Overlay {
        /// Run only this part
        part: Option<overlay::Part>,
    },
    /// Images and containers, compared with skopeo, umoci, runc, crun and Docker (directory:
    /// SHOAL_PEERS)
    Runtime {
        /// Run only this part
        part: Option<runtime::Part>,
    },
    /// Load of many simulated nodes and tasks on real managers
    Scale {
        /// Number of nodes
        #[arg(long)]
        nodes: Option<usize>,
        /// Number of tasks
        #[arg(long)]
        tasks: Option<usize>,
        /// Number of managers, 1 or 3; default: first one, then three
        #[arg(long)]
        managers: Option<usize>,
    },
    /// The scheduler's placement in memory
    Placement,
    /// Place tasks once and print the results; runs as a separate process to measure its memory
    #[command(hide = true)]
    Place { nodes: usize, services: usize, tasks: usize, sites: Option<u8> },
    /// Accept connections and close them; runs in the container
    #[command(hide = true)]
    Accept { port: u16 },
    /// Connect to each address in turn; print connections per second
    #[command(hide = true)]
    Connect { seconds: u64, to: Vec<SocketAddr> },
    /// Answer each request of this many bytes with one byte
    #[command(hide = true)]
    Answer { port: u16, bytes: usize },
    /// Carry packets between this namespace and a peer; print nothing
    #[command(hide = true)]
    Carry {
        device: String,
        key: PathBuf,
        peer: String,
        endpoint: SocketAddr,
        own: Ipv4Addr,
        theirs: Ipv4Addr,
        #[command(flatten)]
        settings: overlay::Settings,
    },
    /// Answer each gRPC call with an endless stream; runs in the container
    #[command(hide = true)]
    SendStreams { port: u16 },
    /// Read such a stream; print Mbit/s
    #[command(hide = true)]
    ReceiveStream { from: SocketAddr, seconds: u64 },
    /// Serve a thousand peers; print nothing
    #[command(hide = true)]
    Crowd { key: PathBuf },
    /// Play a thousand peers: make handshakes for this many seconds, print their number, then only
    /// answer
    #[command(hide = true)]
    Players { engine: String, endpoint: SocketAddr, seconds: u64 },
    /// Run containers one after another without a daemon; print milliseconds of CPU and wall time
    #[command(hide = true)]
    Bundle { runner: runtime::Runner, cgroup: String },
    /// Send requests of this many bytes on one connection to each address in turn; print requests
    /// per second
    #[command(hide = true)]
    Ask {
        seconds: u64,
        bytes: usize,
        to: Vec<SocketAddr>,
        #[command(flatten)]
        turn: traffic::Turn,
    },
}

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The program that `cargo xtask bench --earlier` provides.
fn earlier_program() -> Option<PathBuf> {
    std::env::var_os("SHOAL_EARLIER").map(PathBuf::from)
}

fn run(options: Options) -> anyhow::Result<()> {
    if options.full && !matches!(options.bench, Bench::Scale { .. }) {
        bail!("--full is of `scale` alone");
    }
    // Afterwards the load would be the benchmark's own. Parts that run in containers do not need it.
    let machine = report::machine();
    let mut failed_steps = Vec::new();
    let mut overload = None;
    let rows = match options.bench {
        Bench::Control { part } => control::run(part, options.quick)?,
        Bench::Databases { part } => databases::run(part, options.quick)?,
        Bench::Dns { part } => dns::run(part, options.quick)?,
        Bench::Egress => egress::run(options.quick)?,
        Bench::Footprint => footprint::run(options.quick)?,
        Bench::Http => http::run(options.quick)?,
        Bench::HttpProxy { config } if http::serve(&config) == ExitCode::SUCCESS => return Ok(()),
        Bench::HttpProxy { .. } => bail!("the proxy has failed"),
        Bench::Kernel(chosen) => kernel::run(&chosen, options.quick)?,
        Bench::Lb { part, trouble } => {
            let results = lb::run(part, &trouble, options.quick)?;
            overload = results.overload;
            results.rows
        }
        Bench::Chart { results } => {
            println!("{}", lb::trouble::draw(&results)?);
            return Ok(());
        }
        Bench::TroubleReplica => return lb::trouble::serve(),
        Bench::TroubleClient { load } => return lb::trouble::send(serde_json::from_str(&load)?),
        Bench::Mesh { part } => mesh::run(part, options.quick)?,
        Bench::MeshTask { slot, delay_ms } => {
            return mesh::serve(slot, Duration::from_millis(delay_ms));
        }
        Bench::MeshCaller => return mesh::call(),
        Bench::Nodes(chosen) => {
            let results = nodes::run(&chosen, options.quick)?;
            failed_steps = results.failed_steps;
            results.rows
        }
        Bench::Overlay { part } => overlay::run(part, options.quick)?,
        Bench::Runtime { part } => runtime::run(part, options.quick)?,
        Bench::Scale { nodes, tasks, managers } => {
            let size = match (options.quick, options.full) {
                (true, _) => scale::QUICK,
                (_, true) => scale::FULL,
                _ => scale::DEFAULT,
            };
            let given = |given: Option<usize>, default| given.unwrap_or(default);
            let size =
                scale::Size { nodes: given(nodes, size.nodes), tasks: given(tasks, size.tasks) };
            scale::run(size, managers)?
        }
        Bench::Placement => placement::rows(options.quick)?,
        Bench::Place { nodes, services, tasks, sites } => {
            return placement::place(nodes, services, tasks, sites);
        }
        Bench::Accept { port } => return traffic::accept(port),
        Bench::Connect { seconds, to } => return traffic::connect(seconds, &to),
        Bench::Answer { port, bytes } => return traffic::answer(port, bytes),
        Bench::Carry { device, key, peer, endpoint, own, theirs, settings } => {
            return overlay::carry(device, &key, &peer, endpoint, [own, theirs], settings);
        }
        Bench::SendStreams { port } => return overlay::send_streams(port),
        Bench::ReceiveStream { from, seconds } => {
            return overlay::receive_stream(from, Duration::from_secs(seconds));
        }
        Bench::Crowd { key } => return overlay::serve(&key),
        Bench::Players { engine, endpoint, seconds } => {
            return overlay::play(&engine, endpoint, seconds);
        }
        Bench::Bundle { runner, cgroup } => return runtime::run_bundle(runner, &cgroup),
        Bench::Ask { seconds, bytes, to, turn } => return traffic::ask(seconds, bytes, &to, turn),
    };
    let machine = machine?;
    report::print(&machine, &rows);
    if let Some(path) = options.json {
        let mut json: serde_json::Value = serde_json::from_str(&report::json(&machine, &rows)?)?;
        if let Some(overload) = overload {
            json[lb::trouble::Overload::KEY] = serde_json::to_value(overload)?;
        }
        std::fs::write(path, serde_json::to_string_pretty(&json)?)?;
    }
    ensure!(failed_steps.is_empty(), "these steps failed: {}", failed_steps.join("; "));
    match rows.iter().filter(|row| !row.holds()).count() {
        missed if options.check && missed > 0 => bail!("{missed} of {} aims missed", rows.len()),
        _ => Ok(()),
    }
}
