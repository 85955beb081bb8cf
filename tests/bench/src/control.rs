//! The control plane on real clusters: response times for users, and the cost of losing a host.

mod failover;
mod fleet;
mod loss;
mod peers;
mod routes;
mod services;
mod start;
mod writes;

use crate::report::Row;
pub(crate) use fleet::{join, leader, post, until, whole};
pub(crate) use peers::{directory, docker, swarm};
pub(crate) use routes::route_change;

/// A part that can run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Create, scale and update services
    Services,
    /// Lose the leader of near and of far managers
    Failover,
    /// Lose hosts
    Loss,
    /// Write through the API
    Writes,
    /// Start, join and restart a node (an earlier program: SHOAL_EARLIER)
    Start,
}

/// Runs all parts, or one.
pub(crate) fn run(only: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let runs = if quick { 1 } else { 5 };
    let wanted = |part| only.is_none_or(|only| only == part);
    let mut rows = Vec::new();
    if wanted(Part::Services) {
        rows.extend(services::rows(runs)?);
    }
    if wanted(Part::Failover) {
        rows.extend(failover::rows(runs)?);
    }
    if wanted(Part::Loss) {
        rows.extend(loss::rows(runs)?);
    }
    if wanted(Part::Writes) {
        rows.extend(writes::rows(runs, quick)?);
    }
    if wanted(Part::Start) {
        rows.extend(start::rows(runs)?);
    }
    Ok(rows)
}
