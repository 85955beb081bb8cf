//! The load balancer: its cost per packet, connection and update, and the quality of its choice.

mod choice;
mod disruption;
mod ground;
mod host;
mod mesh;
mod nat;
mod program;
mod socket;
mod traffic;
pub(crate) mod trouble;
mod xdp;

use anyhow::ensure;
use trouble::Results;

/// A part that can run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// The XDP program on the uplink, per packet, compared with a plain one
    #[value(alias = "edge")]
    Xdp,
    /// Connections, requests and bytes through a VIP, compared with direct traffic and nftables
    Traffic,
    /// Bytes through a published port of a node without a local task, compared with traffic between
    /// containers
    Mesh,
    /// Published ports with the host's firewall, and the way out, compared with a bridge and nftables
    Host,
    /// Writing 10,000 services into the kernel, and one update, compared with nftables
    Program,
    /// Time that the socket programs add to a `connect()`
    Socket,
    /// Distribution of connections over backends of different speed
    Choice,
    /// Flows that move to another backend when a backend is removed
    Disruption,
    /// Failed requests when replicas are slow, broken or overloaded, compared with HAProxy
    /// (directory: SHOAL_PEERS)
    Trouble,
}

/// Runs all parts, or one.
pub(crate) fn run(
    only: Option<Part>,
    options: &trouble::Options,
    quick: bool,
) -> anyhow::Result<Results> {
    ensure!(
        !options.are_given() || only == Some(Part::Trouble),
        "--only and --runs need the part `trouble`"
    );
    let (runs, seconds, services) = if quick { (1, 1, 500) } else { (5, 3, 10_000) };
    let wanted = |part| only.is_none_or(|only| only == part);
    let mut rows = Vec::new();
    if wanted(Part::Xdp) {
        rows.extend(xdp::rows(if quick { 1 } else { 7 }, quick)?);
    }
    if wanted(Part::Program) {
        rows.extend(program::rows(runs, quick)?);
    }
    if wanted(Part::Socket) {
        rows.extend(socket::rows(runs, quick)?);
    }
    if wanted(Part::Choice) {
        rows.extend(choice::rows(quick)?);
    }
    if wanted(Part::Disruption) {
        rows.push(disruption::row());
    }
    if wanted(Part::Traffic) {
        rows.extend(traffic::rows(runs, seconds, services)?);
        rows.extend(nat::rows(runs, quick)?);
    }
    if wanted(Part::Mesh) {
        rows.extend(mesh::rows(runs, seconds)?);
    }
    if wanted(Part::Host) {
        rows.extend(host::rows(runs)?);
    }
    let mut overload = None;
    if wanted(Part::Trouble) {
        let results = trouble::run(options, quick)?;
        rows.extend(results.rows);
        overload = results.overload;
    }
    Ok(Results { rows, overload })
}
