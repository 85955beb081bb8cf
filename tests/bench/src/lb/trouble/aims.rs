//! The aims, and the rows that compare the trials with them.

use super::{
    client::PATIENCE,
    scenario::{Frontend, Scenario},
    trial::{OVERLOAD_FAULT, Trial, select},
};
use crate::report::{Aim, Row, median, middle};
use std::time::Duration;

/// The p99 without trouble, as a multiple of the tuned peer's. That peer has a single queue for
/// all workers, which independent nodes cannot have.
const MAX_P99_RATIO: f64 = 1.5;

/// The share of requests that may fail, in per cent.
struct Limits {
    what: &'static str,
    scenario: Scenario,
    /// Index into the scenario's loads.
    phase: u32,
    /// For the VIP and the published port, which can neither read a status nor retry or reject.
    by_connection: Option<f64>,
    /// For the mesh and the route.
    by_request: Option<f64>,
}

const LIMITS: [Limits; 8] = [
    Limits {
        what: "80 %, no trouble",
        scenario: Scenario::Calm,
        phase: 0,
        by_connection: None,
        by_request: None,
    },
    Limits {
        what: "one slow",
        scenario: Scenario::Slow,
        phase: 0,
        by_connection: Some(1.0),
        by_request: Some(0.5),
    },
    Limits {
        what: "one hangs",
        scenario: Scenario::Hangs,
        phase: 0,
        by_connection: Some(3.0),
        by_request: Some(1.0),
    },
    Limits {
        what: "one returns 500",
        scenario: Scenario::Errors,
        phase: 0,
        // Little more than that replica's equal share.
        by_connection: Some(18.0),
        by_request: Some(1.0),
    },
    Limits {
        what: "one resets every second connection",
        scenario: Scenario::Resets,
        phase: 0,
        by_connection: Some(3.0),
        by_request: Some(1.0),
    },
    Limits {
        what: "UDP to one dead task",
        scenario: Scenario::Udp,
        phase: 0,
        by_connection: Some(3.0),
        by_request: None,
    },
    Limits {
        what: "150 %",
        scenario: Scenario::Overload,
        phase: 0,
        by_connection: None,
        // A third exceeds the capacity.
        by_request: Some(40.0),
    },
    Limits {
        what: "60 % after 150 %",
        scenario: Scenario::Overload,
        phase: 1,
        by_connection: None,
        by_request: Some(1.0),
    },
];

/// Has no rows for scenarios and frontends that were skipped.
pub(super) fn rows(trials: &[Trial], length: Duration) -> anyhow::Result<Vec<Row>> {
    let mut rows = latency_rows(trials)?;
    for limits in &LIMITS {
        for frontend in limits.scenario.frontends() {
            let runs = select(trials, limits.scenario, frontend);
            if runs.is_empty() {
                continue;
            }
            let failed = runs.iter().map(|trial| failed_percent(trial, limits.phase, length));
            rows.push(Row {
                what: format!("{}, {}: failed requests", limits.what, frontend.name()),
                unit: "%",
                ours: median(failed.collect())?,
                aim: limits.aim(frontend),
            });
        }
    }
    rows.extend(finding_rows(trials)?);
    Ok(rows)
}

impl Limits {
    fn aim(&self, frontend: Frontend) -> Aim {
        let limit = match frontend {
            Frontend::Vip | Frontend::PublishedPort => self.by_connection,
            Frontend::Mesh | Frontend::Route => self.by_request,
            Frontend::MeshWithoutLimit | Frontend::TunedHaproxy | Frontend::DefaultHaproxy => None,
        };
        limit.map_or(Aim::Shown { peer: None }, Aim::AtMost)
    }
}

fn latency_rows(trials: &[Trial]) -> anyhow::Result<Vec<Row>> {
    let tuned = select(trials, Scenario::Calm, Frontend::TunedHaproxy);
    let mut rows = Vec::new();
    for frontend in Scenario::Calm.frontends() {
        if tuned.is_empty() || frontend == Frontend::TunedHaproxy {
            continue;
        }
        let runs = select(trials, Scenario::Calm, frontend).into_iter().zip(&tuned);
        let [ours, peer] = middle(runs.map(|(ours, peer)| [p99_ms(ours), p99_ms(peer)]).collect())?;
        let aim = match frontend {
            Frontend::DefaultHaproxy => Aim::Shown { peer: Some(peer) },
            _ => Aim::RatioAtMost { peer, most: MAX_P99_RATIO },
        };
        let what = format!("80 %, no trouble, {}: p99 (peer: tuned HAProxy)", frontend.name());
        rows.push(Row { what, unit: "ms", ours, aim });
    }
    Ok(rows)
}

fn finding_rows(trials: &[Trial]) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for frontend in [Frontend::Vip, Frontend::PublishedPort] {
        let runs = select(trials, Scenario::Overload, frontend);
        if runs.is_empty() {
            continue;
        }
        rows.push(Row {
            what: format!("150 %, {}: the finding {OVERLOAD_FAULT}", frontend.name()),
            unit: "1 if shown",
            ours: median(runs.iter().map(|trial| f64::from(trial.has_finding)).collect())?,
            aim: Aim::AtLeast(1.0),
        });
    }
    Ok(rows)
}

/// A request belongs to the phase in which it was sent.
fn failed_percent(trial: &Trial, phase: u32, length: Duration) -> f64 {
    let period = length * phase..length * (phase + 1);
    let sent = || trial.samples.iter().filter(|sample| period.contains(&sample.sent));
    let failed = sent().filter(|sample| sample.latency.is_none()).count();
    100.0 * failed as f64 / sent().count() as f64
}

/// A failed request counts as the client's whole patience, so that rejections cannot lower the p99.
fn p99_ms(trial: &Trial) -> f64 {
    let mut latencies: Vec<_> =
        trial.samples.iter().map(|sample| sample.latency.unwrap_or(PATIENCE)).collect();
    latencies.sort();
    latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3
}
