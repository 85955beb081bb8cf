//! The load balancer: its cost per packet and connection, and how it treats replicas in trouble.

mod host;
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
    /// Published ports with the host's firewall, and the way out, compared with a bridge and nftables
    Host,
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
    let wanted = |part| only.is_none_or(|only| only == part);
    let mut rows = Vec::new();
    if wanted(Part::Xdp) {
        rows.extend(xdp::rows(if quick { 1 } else { 7 }, quick)?);
    }
    if wanted(Part::Host) {
        rows.extend(host::rows(if quick { 1 } else { 5 })?);
    }
    let mut overload = None;
    if wanted(Part::Trouble) {
        let results = trouble::run(options, quick)?;
        rows.extend(results.rows);
        overload = results.overload;
    }
    Ok(Results { rows, overload })
}
