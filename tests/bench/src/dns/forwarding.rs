//! Uncached lookups while the host's first resolver is dead, compared with all resolvers alive. Two
//! hosts take turns, so both see the same load on the machine.

use super::start_containers;
use crate::report::{Aim, Row, median, middle};
use anyhow::ensure;
use shoal_tests::{Cluster, in_network_of};
use std::{
    net::{Ipv4Addr, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

const AIM: f64 = 1.2;
const RESOLVERS: [&str; 2] = ["127.0.53.1", "127.0.53.2"];
/// Longer than the forwarder waits for both resolvers.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How soon a resolver notices the end of the benchmark.
const POLL: Duration = Duration::from_millis(100);

struct Host {
    cluster: Cluster,
    resolvers: Vec<UdpSocket>,
    /// In a container, and connected to its name server.
    client: UdpSocket,
}

pub(super) fn row(runs: usize, length: Duration) -> anyhow::Result<Row> {
    let faulty = Host::start()?;
    let healthy = Host::start()?;
    let is_done = AtomicBool::new(false);
    let times = thread::scope(|scope| {
        // Nobody reads the dead resolver's socket, so it does not even cause an ICMP error.
        for socket in faulty.resolvers.iter().skip(1).chain(&healthy.resolvers) {
            scope.spawn(|| respond(socket, &is_done));
        }
        let times = measure([&faulty, &healthy], runs, length);
        is_done.store(true, Ordering::Relaxed);
        times
    })?;
    for cluster in [faulty, healthy].map(|host| host.cluster) {
        let left = cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    }
    let [ours, peer] = middle(times)?;
    let what = "uncached lookup, first resolver dead (peer: all alive)".to_owned();
    Ok(Row { what, unit: "µs", ours, aim: Aim::RatioAtMost { peer, most: AIM } })
}

/// Returns both hosts' medians for each run, from the second lookup on.
fn measure(hosts: [&Host; 2], runs: usize, length: Duration) -> anyhow::Result<Vec<[f64; 2]>> {
    let mut number = 0;
    let mut look_up = || {
        number += 1;
        anyhow::Ok([hosts[0].look_up(number)?, hosts[1].look_up(number)?])
    };
    look_up()?;
    let mut medians = Vec::new();
    for _ in 0..runs {
        let end = Instant::now() + length;
        let mut pairs = Vec::new();
        while Instant::now() < end {
            pairs.push(look_up()?);
        }
        let of_host = |host: usize| median(Vec::from_iter(pairs.iter().map(|pair| pair[host])));
        medians.push([of_host(0)?.value, of_host(1)?.value]);
    }
    Ok(medians)
}

/// Returns each query as a response without records.
fn respond(socket: &UdpSocket, is_done: &AtomicBool) {
    let mut message = [0; 512];
    while !is_done.load(Ordering::Relaxed) {
        if let Ok((length, client)) = socket.recv_from(&mut message) {
            // The QR bit (RFC 1035, section 4.1.1).
            message[2] |= 0x80;
            // The client reports a lost response.
            let _ = socket.send_to(&message[..length], client);
        }
    }
}

impl Host {
    fn start() -> anyhow::Result<Host> {
        let cluster = Cluster::builder().start()?;
        let node = cluster.node(0);
        let mut resolvers = Vec::new();
        for address in RESOLVERS {
            let socket = node.in_network(|| UdpSocket::bind((address, 53)))??;
            socket.set_read_timeout(Some(POLL))?;
            resolvers.push(socket);
        }
        node.restart_daemon_with(&["--dns", RESOLVERS[0], "--dns", RESOLVERS[1]])?;
        let client = in_network_of(start_containers(&cluster)?, || {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.connect("127.0.0.11:53")?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            anyhow::Ok(socket)
        })??;
        Ok(Host { cluster, resolvers, client })
    }

    /// Looks up `NUMBER.test`, and returns the duration in microseconds.
    fn look_up(&self, number: u32) -> anyhow::Result<f64> {
        let query = format!("\0\0\x01\0\0\x01\0\0\0\0\0\0\x08{number:08x}\x04test\0\0\x01\0\x01");
        let mut response = [0; 512];
        let start = Instant::now();
        self.client.send(query.as_bytes())?;
        self.client.recv(&mut response)?;
        let taken = start.elapsed();
        let code = response[3] & 0x0f;
        ensure!(code == 0, "a lookup failed with response code {code}");
        Ok(taken.as_secs_f64() * 1e6)
    }
}
