//! The overlay engine compared with other WireGuards. A veth pair joins two network namespaces, and
//! both run the same implementation.

mod cipher;
mod crowd;
mod lines;
mod nat;
mod near;
mod players;
mod tunnel;
mod wire;

use crate::report::{Aim, Row, median, middle};
use anyhow::Context as _;
pub(crate) use crowd::serve;
pub(crate) use lines::{receive_stream, send_streams};
pub(crate) use players::play;
use std::collections::BTreeMap;
use tunnel::{Carrier, Tunnel, requests};
pub(crate) use tunnel::{Settings, carry};
use wire::{Link, Wire};

/// Results of one tunnel in one run.
#[derive(Clone, Copy)]
struct Run {
    /// By number of streams: Gbit/s, and Gbit per CPU second of all processes involved.
    streams: [[f64; 2]; STREAMS.len()],
    /// Goodput of datagrams of 1,400 bytes in Gbit/s, with more offered than the tunnel can carry.
    flood: f64,
    /// Gbit per CPU second of the cipher alone, measured at the same time.
    cipher: f64,
}

const STREAMS: [usize; 3] = [1, 4, 8];

/// Minimum ratios to other implementations: TCP with 1, 4 and 8 streams, and the datagram flood.
const AIMS: [(Carrier, [f64; STREAMS.len()], Option<f64>); 3] = [
    (Carrier::Boringtun, [8.0, 8.0, 8.0], Some(3.0)),
    (Carrier::WireguardGo, [2.6, 2.9, 3.2], Some(4.5)),
    (Carrier::Gotatun, [5.0, 5.0, 5.0], None),
];
/// The same for TCP with jumbo frames, and without offloads.
const LINK_AIMS: [(Carrier, f64); 3] =
    [(Carrier::Boringtun, 8.0), (Carrier::WireguardGo, 2.5), (Carrier::Gotatun, 5.0)];

/// Shoal's engine with default settings and WireGuard's cipher, as its peers have it.
const OURS: Carrier = Carrier::Shoal(None);
/// Minimum ratio of TCP with AES-256-GCM to the same with ChaCha20-Poly1305.
const AES_AIM: f64 = 1.35;
const AES_TO_WIREGUARD_GO_AIM: f64 = 3.0;
/// Maximum ratio of a request's time to boringtun-cli's.
const REQUEST_AIM: f64 = 0.9;
/// Numbers of workers whose cost is compared.
const WORKERS: [u8; 3] = [1, 2, 4];

/// Minimum efficiency: Gbit per CPU second of both engines and iperf3, relative to the cipher
/// alone.
const EFFICIENCY_AIM: f64 = 0.5;

/// A part that can run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Throughput, compared with others, and per CPU second
    Throughput,
    /// Throughput on links with jumbo frames, and without offloads
    Links,
    /// Round-trip time of a request, compared with boringtun-cli
    Latency,
    /// Cost of a thousand idle peers, and handshakes
    Peers,
    /// Paths through NAT and relays. Runs only when named, because it needs an optimised daemon
    Nat,
    /// Transfers and requests over emulated internet lines. Runs only when named, like `nat`
    Lines,
}

/// Runs all parts, or one.
pub(crate) fn run(only: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let (runs, seconds) = if quick { (1, 1) } else { (5, 3) };
    let wanted = |part| only.is_none_or(|only| only == part);
    let mut rows = Vec::new();
    if wanted(Part::Throughput) {
        rows.extend(throughput(runs, seconds)?);
    }
    if wanted(Part::Links) {
        rows.extend(on_other_links(runs, seconds)?);
    }
    if wanted(Part::Latency) {
        rows.extend(round_trips(runs, seconds)?);
    }
    if wanted(Part::Peers) {
        rows.extend(crowd::rows(quick)?);
    }
    if only == Some(Part::Nat) {
        rows.extend(nat::rows(runs, seconds)?);
        rows.extend(near::rows(runs)?);
    }
    if only == Some(Part::Lines) {
        rows.extend(lines::rows(runs, quick)?);
    }
    Ok(rows)
}

fn throughput(runs: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    let wire = Wire::new(Link::Plain)?;
    let mut seen: BTreeMap<Carrier, Vec<Run>> = BTreeMap::new();
    for number in 1..=runs {
        let workers = WORKERS.map(|workers| Carrier::Shoal(Some(workers)));
        let peers = AIMS.map(|(peer, ..)| peer);
        for carrier in [OURS, Carrier::ShoalAes].into_iter().chain(peers).chain(workers) {
            let run = one(&wire, carrier, seconds);
            let run = run.with_context(|| format!("{}, run {number}", carrier.name()))?;
            seen.entry(carrier).or_default().push(run);
        }
    }
    let of =
        |carrier, figure: &dyn Fn(&Run) -> f64| median(seen[&carrier].iter().map(figure).collect());
    let ours = |figure: &dyn Fn(&Run) -> f64| of(OURS, figure);
    let mut rows = Vec::new();
    for (peer, streams, flood) in AIMS {
        let mut against =
            |what: String, least, figure: &dyn Fn(&Run) -> f64| -> anyhow::Result<()> {
                let what = format!("{what}, against {}", peer.name());
                let aim = Aim::Ratio { peer: of(peer, figure)?, least };
                rows.push(Row { what, unit: "Gbit/s", ours: ours(figure)?, aim });
                Ok(())
            };
        for (position, (count, least)) in STREAMS.into_iter().zip(streams).enumerate() {
            against(format!("TCP, {count} streams"), least, &|run| run.streams[position][0])?;
        }
        if let Some(least) = flood {
            against("UDP beyond capacity".to_owned(), least, &|run| run.flood)?;
        }
    }
    for (position, count) in STREAMS.into_iter().enumerate() {
        let figure = |run: &Run| run.streams[position][0];
        let peer = Carrier::WireguardGo;
        rows.push(Row {
            what: format!("TCP, {count} streams, AES-256-GCM, against {}", peer.name()),
            unit: "Gbit/s",
            ours: of(Carrier::ShoalAes, &figure)?,
            aim: Aim::Ratio { peer: of(peer, &figure)?, least: AES_TO_WIREGUARD_GO_AIM },
        });
        rows.push(Row {
            what: format!("TCP, {count} streams, AES-256-GCM against ChaCha20-Poly1305"),
            unit: "Gbit/s",
            ours: of(Carrier::ShoalAes, &figure)?,
            aim: Aim::Ratio { peer: ours(&figure)?, least: AES_AIM },
        });
    }
    for (position, count) in STREAMS.into_iter().enumerate() {
        rows.push(Row {
            what: format!("TCP, {count} streams, per CPU second, against the cipher alone"),
            unit: "Gbit",
            ours: ours(&|run| run.streams[position][1])?,
            aim: Aim::Ratio { peer: ours(&|run| run.cipher)?, least: EFFICIENCY_AIM },
        });
    }
    for workers in WORKERS {
        let of_workers = |position: usize| {
            of(Carrier::Shoal(Some(workers)), &|run| run.streams[STREAMS.len() - 1][position])
        };
        rows.push(Row {
            what: format!("TCP, 8 streams, {workers} workers, and per CPU second"),
            unit: "Gbit/s",
            ours: of_workers(0)?,
            aim: Aim::Shown { peer: Some(of_workers(1)?) },
        });
    }
    Ok(rows)
}

/// Measures TCP with 1 and 4 streams.
fn on_other_links(runs: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    const COUNTS: [usize; 2] = [STREAMS[0], STREAMS[1]];
    let mut rows = Vec::new();
    for (link, name) in [(Link::Jumbo, "frames of 9,000 bytes"), (Link::Cut, "no offloads")] {
        let wire = Wire::new(link)?;
        // gotatun cannot carry bulk TCP in jumbo frames.
        let peers: Vec<_> = LINK_AIMS
            .iter()
            .filter(|(peer, _)| link != Link::Jumbo || *peer != Carrier::Gotatun)
            .collect();
        let mut seen: BTreeMap<Carrier, [Vec<f64>; COUNTS.len()]> = BTreeMap::new();
        for number in 1..=runs {
            for carrier in
                [OURS, Carrier::ShoalAes].into_iter().chain(peers.iter().map(|(peer, _)| *peer))
            {
                let failed = || format!("{}, {name}, run {number}", carrier.name());
                let tunnel = Tunnel::start(&wire, carrier, 0).with_context(failed)?;
                for (results, count) in seen.entry(carrier).or_default().iter_mut().zip(COUNTS) {
                    results.push(tunnel.tcp(count, seconds).with_context(failed)?[0]);
                }
            }
        }
        for (peer, least) in peers {
            for (position, count) in COUNTS.into_iter().enumerate() {
                let of = |carrier| median(seen[&carrier][position].clone());
                for (ours, cipher) in [(OURS, ""), (Carrier::ShoalAes, ", AES-256-GCM")] {
                    rows.push(Row {
                        what: format!(
                            "TCP, {count} streams, {name}{cipher}, against {}",
                            peer.name()
                        ),
                        unit: "Gbit/s",
                        ours: of(ours)?,
                        aim: Aim::Ratio { peer: of(*peer)?, least: *least },
                    });
                }
            }
        }
    }
    Ok(rows)
}

fn one(wire: &Wire, carrier: Carrier, seconds: u64) -> anyhow::Result<Run> {
    let cipher = cipher::gbit()?;
    let tunnel = Tunnel::start(wire, carrier, 0)?;
    let mut streams = [[0.0; 2]; STREAMS.len()];
    for (result, count) in streams.iter_mut().zip(STREAMS) {
        *result = tunnel.tcp(count, seconds)?;
    }
    let flood = tunnel.flood(seconds)?;
    Ok(Run { streams, flood, cipher: (cipher + cipher::gbit()?) / 2.0 })
}

/// Measures the round-trip time of a request on an otherwise idle tunnel.
fn round_trips(runs: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    let wire = Wire::new(Link::Plain)?;
    let row = |(carrier, pause, kind): (Carrier, u64, &str)| {
        let run = |_| {
            // Each run starts new processes, as the kernel then chooses anew which threads share a
            // CPU.
            let ours = Tunnel::start(&wire, carrier, 0)?;
            let peer = Tunnel::start(&wire, Carrier::Boringtun, 1)?;
            Ok(requests([&ours, &peer], pause, seconds)?.map(|rate| 1e6 / rate))
        };
        let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
        let aim = match carrier {
            Carrier::ShoalSleeping => Aim::Shown { peer: Some(peer) },
            _ => Aim::RatioAtMost { peer, most: REQUEST_AIM },
        };
        let what =
            format!("a request and its answer, {kind}, against {}", Carrier::Boringtun.name());
        Ok(Row { what, unit: "µs", ours, aim })
    };
    let kinds = [
        (OURS, 0, "one after another"),
        (OURS, 1_000, "1 ms apart"),
        (Carrier::ShoalSleeping, 0, "one after another, without polling"),
    ];
    kinds.into_iter().map(row).collect()
}
