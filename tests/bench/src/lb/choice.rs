//! Distribution of connections over backends of different speed. Sockets, eBPF programs and
//! connection counts are real, the time is simulated. A connection is a connected socket that stays
//! open until its simulated end.

use super::ground::Ground;
use crate::report::{Aim, Row};
use anyhow::{Context as _, bail};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_lb::{BackendEntry, Caller, EndpointEntry, LbTable, VipEntry};
use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    net::{Ipv4Addr, UdpSocket},
    process::Command,
};

const BACKENDS: u8 = 10;
/// Connections last longer at backend 0 than at the others, by this factor.
const SLOWNESS: f64 = 10.0;
/// Average number of open connections if all backends were fast. With the slow backend's
/// connections the number stays below the usual limit of 1,024 open files.
const OPEN: f64 = 200.0;
const PORT: u16 = 80;
const NETWORK: &str = "bench";
/// Maximum number of tries until a datagram to this host has arrived.
const TRIES: usize = 1_000;

/// Maximum share of the slow backend, in per cent of an even share. Maximum 99th percentile of
/// durations, relative to round robin.
const SHARE_AIM: f64 = 20.0;
const LENGTH_AIM: f64 = 0.5;

/// Results of all connections.
struct Outcome {
    /// Share of the slow backend, in per cent of an even share.
    share: f64,
    /// 99th percentile of durations, in units of the mean duration at a fast backend.
    length: f64,
}

pub(super) fn rows(quick: bool) -> anyhow::Result<Vec<Row>> {
    let connections = if quick { 10_000 } else { 100_000 };
    let ours = Ground::with(|ground| {
        let mut lb = ground.open()?;
        lb.apply(&service(ground.netns_cookie()?))?;
        for command in ["link set lo up", "route add 10.0.0.0/8 dev lo"] {
            let status = Command::new("ip").args(command.split(' ')).status()?;
            anyhow::ensure!(status.success(), "ip {command} failed");
        }
        for backend in 0..BACKENDS {
            let address = format!("{}/32", address(backend));
            Command::new("ip").args(["address", "add", &address, "dev", "lo"]).status()?;
        }
        ground.enter()?;
        let outcome = through_sockets(connections);
        ground.leave()?;
        lb.release_pins()?;
        outcome
    })?;
    let mut turn = 0;
    let peer = simulate(connections, |_| {
        turn = (turn + 1) % BACKENDS;
        Ok((turn, ()))
    })?;
    let what =
        format!("{connections} connections to {BACKENDS} backends, one {SLOWNESS} times slower");
    Ok(vec![
        Row {
            what: format!("{what}: the slow one's, of an even share"),
            unit: "%",
            ours: ours.share.into(),
            aim: Aim::AtMost(SHARE_AIM),
        },
        Row {
            what: format!("{what}: p99 of their length (peer: round robin)"),
            unit: "mean lengths",
            ours: ours.length.into(),
            aim: Aim::RatioAtMost { peer: peer.length.into(), most: LENGTH_AIM },
        },
    ])
}

fn vip() -> Ipv4Addr {
    Ipv4Addr::new(10, 1, 0, 100)
}

fn address(backend: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 1, 0, backend + 1)
}

fn service(netns_cookie: u64) -> LbTable {
    let tasks = || (0..BACKENDS).map(|n| (format!("task{n}"), address(n).into()));
    LbTable {
        callers: vec![Caller { netns_cookie, task: String::new(), network: NETWORK.into() }],
        vips: vec![VipEntry {
            service: "web".into(),
            network: NETWORK.into(),
            address: vip().into(),
            backends: tasks().map(|(task, address)| BackendEntry { task, address }).collect(),
        }],
        endpoints: tasks()
            .map(|(task, address)| EndpointEntry {
                address,
                network: NETWORK.into(),
                task: Some(task),
                local: None,
            })
            .collect(),
        ..LbTable::default()
    }
}

/// Connects to the VIP. The backend that receives the socket's datagram is the chosen one.
fn through_sockets(connections: usize) -> anyhow::Result<Outcome> {
    let backends = (0..BACKENDS)
        .map(|backend| {
            let socket = UdpSocket::bind((address(backend), PORT))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        })
        .collect::<std::io::Result<Vec<_>>>()?;
    simulate(connections, |_| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect((vip(), PORT))?;
        socket.send(b"?")?;
        for _ in 0..TRIES {
            for (backend, at) in (0..).zip(&backends) {
                if at.recv(&mut [0; 8]).is_ok() {
                    return Ok((backend, socket));
                }
            }
        }
        bail!("a datagram to the VIP reached no backend")
    })
}

/// Opens connections at random times with random durations, longer at the slow backend. `open`
/// returns the backend, and a value to drop at the connection's end.
fn simulate<T>(
    connections: usize,
    mut open: impl FnMut(usize) -> anyhow::Result<(u8, T)>,
) -> anyhow::Result<Outcome> {
    let mut random = StdRng::seed_from_u64(1);
    // Arrivals and durations are independent, so they are exponentially distributed (RFC 2330,
    // 11.1.1).
    let mut exponential = || -(1.0 - random.random::<f64>()).ln();
    let mut held: Vec<Option<T>> = Vec::new();
    // End times as the bits of positive floats, which sort like the numbers.
    let mut ends = BinaryHeap::new();
    let mut lengths = Vec::new();
    let (mut now, mut slow) = (0.0, 0);
    for number in 0..connections {
        now += exponential() / OPEN;
        while let Some(Reverse((end, ended))) = ends.peek().copied()
            && f64::from_bits(end) <= now
        {
            ends.pop();
            let ended: usize = ended;
            held[ended] = None;
        }
        let (backend, connection) = open(number).with_context(|| format!("connection {number}"))?;
        let length = exponential() * if backend == 0 { SLOWNESS } else { 1.0 };
        slow += usize::from(backend == 0);
        lengths.push(length);
        held.push(Some(connection));
        ends.push(Reverse(((now + length).to_bits(), number)));
    }
    lengths.sort_by(f64::total_cmp);
    Ok(Outcome {
        share: slow as f64 * f64::from(BACKENDS) * 100.0 / connections as f64,
        length: lengths[connections * 99 / 100],
    })
}
