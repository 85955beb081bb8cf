//! Readiness checks and waiting connections.

mod haproxy;
mod queries;
mod switchover;

use crate::{mesh::wake, report::Row};
use serde_json::json;

/// A client repeats its SYN after a second.
const WAKE_AIM_MS: f64 = 1_100.0;

/// A part that can be run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// PostgreSQL's queries for a second of CPU time
    Queries,
    /// The time until new connections reach a new primary
    Switchover,
    /// The first answer of a sleeping TCP service
    Wake,
}

pub(crate) fn run(part: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let runs = |wanted| part.is_none_or(|part| part == wanted);
    let mut rows = Vec::new();
    if runs(Part::Queries) {
        rows.push(queries::row(quick)?);
    }
    if runs(Part::Switchover) {
        rows.push(switchover::row(quick)?);
    }
    if runs(Part::Wake) {
        let sleeps =
            json!({"shoal.lb.wait": "30s", "shoal.scale.min": "0", "shoal.scale.down-after": "5s"});
        rows.extend(wake::measure(sleeps, WAKE_AIM_MS, quick)?);
    }
    Ok(rows)
}
