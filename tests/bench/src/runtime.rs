//! Images and containers: pulling an image, distributing it to nodes that lack it, and starting
//! containers and tasks from it.

mod build;
mod buildx;
mod bundle;
mod compose;
mod daemon;
mod image;
mod memory;
mod moves;
mod project;
mod pull;
mod registry;
mod release;
mod run;
mod spread;
mod stack;
mod start;
mod update;

use crate::report::Row;
pub(crate) use bundle::{Runner, run_here as run_bundle};

/// A part that can run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// One node pulls an image
    Pull,
    /// Ten nodes get an image that no node has
    Spread,
    /// A service of ten tasks starts
    Start,
    /// Containers run without a daemon
    Bundle,
    /// Containers run by `docker run`, and many at once
    Run,
    /// Memory of a container's shim
    Memory,
    /// Volumes move to another node
    Move,
    /// A changed source file reaches three nodes
    Release,
    /// An image is built with a warm cache
    Build,
    /// An image is built through buildx
    Buildx,
    /// A project with 1,000 mounted files is deployed
    Project,
    /// An unchanged stack is deployed, and large stacks are planned
    Stack,
    /// `compose up` and `compose run`
    Compose,
    /// A single task is updated to an image whose pull takes 20 s
    Update,
}

/// Runs all parts, or one.
pub(crate) fn run(only: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let runs = if quick { 1 } else { 5 };
    let wanted = |part| only.is_none_or(|only| only == part);
    let mut rows = Vec::new();
    if wanted(Part::Pull) {
        rows.push(pull::row(runs)?);
    }
    if wanted(Part::Spread) {
        rows.extend(spread::rows(runs)?);
    }
    if wanted(Part::Start) {
        rows.push(start::row(runs)?);
    }
    if wanted(Part::Bundle) {
        rows.extend(bundle::rows(runs)?);
    }
    if wanted(Part::Run) {
        rows.extend(run::rows(runs)?);
    }
    if wanted(Part::Memory) {
        rows.push(memory::row(runs)?);
    }
    if wanted(Part::Move) {
        rows.extend(moves::rows(runs)?);
    }
    if wanted(Part::Release) {
        rows.extend(release::rows(runs)?);
    }
    if wanted(Part::Build) {
        rows.extend(build::rows(runs)?);
    }
    if wanted(Part::Buildx) {
        rows.extend(buildx::rows(runs)?);
    }
    if wanted(Part::Project) {
        rows.extend(project::rows(runs)?);
    }
    if wanted(Part::Stack) {
        rows.extend(stack::rows(runs)?);
    }
    if wanted(Part::Compose) {
        rows.extend(compose::rows(runs)?);
    }
    if wanted(Part::Update) {
        rows.extend(update::rows(runs)?);
    }
    Ok(rows)
}
