//! How much longer a request takes if the two nodes have no WireGuard session yet.

use super::{
    RUNS,
    fleet::{Fleet, MANAGERS},
    requests::GlobalTask,
    steps::Step,
};
use crate::report::{Aim, median};
use anyhow::ensure;
use shoal_tests::{in_network_of, metric_series};
use std::{
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

/// The first shows the handshake's own time, and the second its number of round trips.
const ADDED_ROUND_TRIPS: [Duration; 2] = [Duration::ZERO, Duration::from_millis(20)];
/// The aim is the sum of these.
const AIM_ROUND_TRIPS: f64 = 2.0;
const AIM_MS: f64 = 5.0;
const PEERS: usize = 7;
/// Lets the nodes' threads go to sleep, so that every request has to wake them.
const PAUSE: Duration = Duration::from_millis(30);
/// In a smaller cluster, background probes may already have reached every peer.
const MIN_NODES_WITH_UNUSED_PEERS: usize = 50;

struct Sample {
    added_ms: f64,
    round_trip_ms: f64,
}

pub(super) fn measure(step: &mut Step<'_>) -> anyhow::Result<()> {
    let tasks = GlobalTask::all(step.fleet)?;
    let on_workers = &tasks[MANAGERS..];
    // The nodes that joined last have had the least time to probe their peers.
    for (caller, delay) in on_workers.iter().rev().zip(ADDED_ROUND_TRIPS) {
        // A container's very first request also has costs that are not the session's.
        in_network_of(caller.pid, || tasks[0].call())??;
        let samples = samples(step.fleet, caller, on_workers, delay)?;
        if samples.len() < RUNS {
            let note =
                format!("{} lacks a session with only {} workers", caller.node_name, samples.len());
            ensure!(step.fleet.size() < MIN_NODES_WITH_UNUSED_PEERS, "{note}");
            step.note(note);
        }
        if samples.is_empty() {
            continue;
        }
        let added = median(samples.iter().map(|sample| sample.added_ms).collect())?;
        let round_trip = median(samples.iter().map(|sample| sample.round_trip_ms).collect())?.value;
        let aim = ((AIM_ROUND_TRIPS * round_trip + AIM_MS) * 10.0).round() / 10.0;
        let what = format!("time added at a round trip of {round_trip:.1} ms");
        step.row(&what, "ms", added, Aim::AtMost(aim));
    }
    Ok(())
}

fn samples(
    fleet: &Fleet,
    caller: &GlobalTask,
    tasks: &[GlobalTask],
    added_round_trip: Duration,
) -> anyhow::Result<Vec<Sample>> {
    let _delay = if added_round_trip.is_zero() {
        None
    } else {
        Some(fleet.cluster.delay(caller.node, added_round_trip / 2)?)
    };
    let mut samples = Vec::new();
    for task in tasks.iter().filter(|task| task.node != caller.node) {
        if samples.len() == PEERS {
            break;
        }
        if had_handshake(fleet, caller, task)? {
            continue;
        }
        in_network_of(task.pid, || task.call())??;
        samples.push(in_network_of(caller.pid, || sample(task))??);
    }
    Ok(samples)
}

fn had_handshake(fleet: &Fleet, caller: &GlobalTask, task: &GlobalTask) -> anyhow::Result<bool> {
    let metrics = fleet.cluster.node(caller.node).metrics()?;
    let had_with = |peer: &str| {
        let series = metric_series(&metrics, "shoal_overlay_handshakes_total", &[("peer", peer)])?;
        anyhow::Ok(series.values().any(|count| *count > 0.0))
    };
    // Otherwise a renamed metric would make every peer look unused.
    ensure!(had_with(fleet.cluster.node(0).name())?, "the metrics lack a known handshake");
    had_with(&task.node_name)
}

fn sample(task: &GlobalTask) -> anyhow::Result<Sample> {
    let first = milliseconds(|| task.call())?;
    let second = milliseconds(|| task.call())?;
    let round_trip_ms = milliseconds(|| Ok(TcpStream::connect((task.address, 80))?))?;
    Ok(Sample { added_ms: first - second, round_trip_ms })
}

fn milliseconds<T>(act: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<f64> {
    thread::sleep(PAUSE);
    let began = Instant::now();
    let _kept = act()?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}
