//! The name server of a container, compared with Docker's and with unbound. Each answers the address
//! of another container, for a client in the container's network.

mod forwarding;

use crate::{
    control::{directory, docker},
    report::{Aim, Measured, Row, median, middle},
    usage::cpu_seconds,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, WEB_IMAGE, in_network_of, patiently, wait_for, web_image};
use std::{
    env, fs, io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    process::{self, Child, Command, Stdio},
    time::{Duration, Instant},
};

/// Minimum ratios of answers for a second of CPU time.
const DOCKER_AIM: f64 = 8.0;
const UNBOUND_AIM: f64 = 1.5;
/// Maximum ratio of the medians of a query's duration.
const MEDIAN_AIM: f64 = 0.3;

/// Queries in progress at a time, when many are sent.
const WINDOW: usize = 32;
/// A packet is lost if its response takes longer.
const LOST: Duration = Duration::from_secs(1);
/// Port of unbound, in the same network as the container's name server.
const UNBOUND_PORT: u16 = 5_300;

/// A query for the address of `web`. The first two bytes are its number.
const QUERY: &[u8] = b"\0\0\x01\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01";

/// A name server, and where to query it.
struct Server {
    /// Its process.
    pid: u32,
    /// A process in the client's network.
    client: u32,
    address: SocketAddr,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// The name of another container
    Names,
    /// Outside names while the first resolver is dead; needs no peers
    Forwarding,
}

pub(crate) fn run(part: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let (runs, length) = match quick {
        true => (1, Duration::from_secs(1)),
        false => (7, Duration::from_secs(3)),
    };
    let mut rows = Vec::new();
    if part != Some(Part::Forwarding) {
        rows.extend(names(runs, length)?);
    }
    if part != Some(Part::Names) {
        rows.push(forwarding::row(runs, length)?);
    }
    Ok(rows)
}

fn names(runs: usize, length: Duration) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().start()?;
    let client = start_containers(&cluster)?;
    let address = SocketAddr::from(([127, 0, 0, 11], 53));
    let shoal = Server { pid: cluster.node(0).net_pid()?, client, address };
    let process = Process(unbound(&cluster, client)?);
    let address_of_unbound = SocketAddr::from((Ipv4Addr::LOCALHOST, UNBOUND_PORT));
    let unbound = Server { pid: process.0.id(), client, address: address_of_unbound };
    let docker_cluster = docker()?;
    let client = start_containers(&docker_cluster)?;
    let pid = docker_cluster.node(0).daemon_pid().context("dockerd does not run")?;
    let docker = Server { pid, client, address };
    let (mut to_docker, mut to_unbound, mut medians) = (Vec::new(), Vec::new(), Vec::new());
    let mut limits = Vec::new();
    for _ in 0..runs {
        let ours = shoal.answers(length)?;
        let of_docker = docker.answers(length)?;
        to_docker.push([ours, of_docker]);
        limits.push([without_server(shoal.client, length)?, of_docker]);
        to_unbound.push([ours, unbound.answers(length)?]);
        medians.push([shoal.median(length)?, docker.median(length)?]);
    }
    drop(process);
    for cluster in [cluster, docker_cluster] {
        let left = cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    }
    let row = |what: &str, unit, runs, aim: fn(Measured) -> Aim| {
        let [ours, peer] = middle(runs)?;
        anyhow::Ok(Row { what: what.to_owned(), unit, ours, aim: aim(peer) })
    };
    Ok(vec![
        row("answers for a second of CPU time (peer: Docker)", "1/s", to_docker, |peer| {
            Aim::Ratio { peer, least: DOCKER_AIM }
        })?,
        row("the same for a socket that sends to itself (peer: Docker)", "1/s", limits, |peer| {
            Aim::Shown { peer: Some(peer) }
        })?,
        row("median of a query and its answer (peer: Docker)", "µs", medians, |peer| {
            Aim::RatioAtMost { peer, most: MEDIAN_AIM }
        })?,
        row("answers for a second of CPU time (peer: unbound)", "1/s", to_unbound, |peer| {
            Aim::Ratio { peer, least: UNBOUND_AIM }
        })?,
    ])
}

/// Starts the container `web`, and another on the same network. Returns the latter's process.
fn start_containers(cluster: &Cluster) -> anyhow::Result<u32> {
    let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
    let archive = cluster.directory().join("image.tar");
    fs::write(&archive, web_image()?)?;
    docker(&["load", "-i", archive.to_str().context("the directory is no text")?])?;
    docker(&["network", "create", "app"])?;
    for name in ["web", "client"] {
        docker(&["run", "-d", "--name", name, "--network", "app", WEB_IMAGE])?;
    }
    Ok(docker(&["inspect", "-f", "{{.State.Pid}}", "client"])?.parse()?)
}

/// Starts unbound with one thread in the client's network.
fn unbound(cluster: &Cluster, client: u32) -> anyhow::Result<Child> {
    let file = cluster.directory().join("unbound.conf");
    let settings = format!(
        "server:\n  interface: 127.0.0.1@{UNBOUND_PORT}\n  num-threads: 1\n  chroot: \"\"\n  \
         username: \"\"\n  pidfile: \"\"\n  directory: \"/\"\n  use-syslog: no\n  \
         local-zone: \"web.\" static\n  local-data: \"web. 600 IN A 10.0.0.2\"\n\
         remote-control:\n  control-enable: no\n"
    );
    fs::write(&file, settings)?;
    let peers = directory()?;
    let libraries = peers.join("usr/lib").join(format!("{}-linux-gnu", env::consts::ARCH));
    let mut command = Command::new("nsenter");
    command.args(["--target", &client.to_string(), "--net", "--"]);
    command.arg(peers.join("usr/sbin/unbound")).args(["-d", "-c"]).arg(&file);
    command.env("LD_LIBRARY_PATH", libraries).stdin(Stdio::null());
    command.spawn().context("cannot start unbound")
}

/// Returns what the client alone allows: the rate of a socket that receives its own queries.
fn without_server(client: u32, length: Duration) -> anyhow::Result<f64> {
    in_network_of(client, move || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect(socket.local_addr()?)?;
        socket.set_read_timeout(Some(LOST))?;
        rate(&socket, length, || cpu_seconds(process::id()))
    })?
}

/// Sends queries for some time. Returns the answers for a second of the CPU time that `taken` counts.
fn rate(
    socket: &UdpSocket,
    length: Duration,
    taken: impl Fn() -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    let (before, end) = (taken()?, Instant::now() + length);
    let (mut answers, mut response) = (0_u32, [0; 512]);
    (0..WINDOW).try_for_each(|_| socket.send(QUERY).map(drop))?;
    while Instant::now() < end {
        match socket.recv(&mut response) {
            Ok(_) => answers += 1,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        socket.send(QUERY)?;
    }
    let taken = taken()? - before;
    ensure!(taken > 0.0, "{answers} answers took no time");
    Ok(f64::from(answers) / taken)
}

/// A process that ends with this value.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Server {
    /// Calls a function with a socket in the client's network, as soon as the server answers.
    fn query<T: Send>(
        &self,
        act: impl FnOnce(&UdpSocket) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let address = self.address;
        in_network_of(self.client, move || {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.connect(address)?;
            socket.set_read_timeout(Some(LOST))?;
            wait_for("the name server", patiently(), || {
                let mut response = [0; 512];
                socket.send(QUERY)?;
                let length = socket.recv(&mut response)?;
                // RFC 1035, section 4.1.1: the number of answers.
                ensure!(length > QUERY.len() && response[6..8] == [0, 1], "it has no answer");
                Ok(())
            })?;
            act(&socket)
        })?
    }

    /// Returns the answers for a second of CPU time, the server's and this client's: what the kernel
    /// answers takes the client's.
    fn answers(&self, length: Duration) -> anyhow::Result<f64> {
        let pid = self.pid;
        self.query(move |socket| {
            let taken = || anyhow::Ok(cpu_seconds(pid)? + cpu_seconds(process::id())?);
            rate(socket, length, taken)
        })
    }

    /// Returns the median of the durations of single queries, in microseconds.
    fn median(&self, length: Duration) -> anyhow::Result<f64> {
        self.query(move |socket| {
            let end = Instant::now() + length;
            let (mut times, mut response) = (Vec::new(), [0; 512]);
            while Instant::now() < end {
                let start = Instant::now();
                socket.send(QUERY)?;
                socket.recv(&mut response)?;
                times.push(start.elapsed().as_secs_f64() * 1e6);
            }
            Ok(median(times)?.value)
        })
    }
}
