//! Requests between services, and what the leader does by their figures.

mod releases;
mod requests;
pub(crate) mod wake;

use crate::report::Row;
pub(crate) use requests::{call, serve};

/// A part that can be run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// The cost of a request, a slow task, and one connection of gRPC
    Requests,
    /// Bad and good releases of a service whose updates are verified
    Releases,
    /// The first answer of a service without tasks
    Wake,
}

pub(crate) fn run(part: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    if part.is_none_or(|part| part == Part::Requests) {
        rows.extend(requests::rows(quick)?);
    }
    if part.is_none_or(|part| part == Part::Releases) {
        rows.extend(releases::rows(quick)?);
    }
    if part.is_none_or(|part| part == Part::Wake) {
        rows.extend(wake::rows(quick)?);
    }
    Ok(rows)
}
