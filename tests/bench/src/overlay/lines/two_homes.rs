//! What passes the manager while a volume moves between two homes whose routers allow a direct path.

use crate::report::{Aim, Row, median};
use anyhow::ensure;
use shoal_tests::{Access, Line, Sites, patiently, wait_for};

const MANAGER: usize = 0;
const HOMES: [usize; 2] = [1, 2];
/// Percent of the volume's size.
const AIM: f64 = 1.0;

/// All that the manager receives counts, including heartbeats and what it relays during the search.
pub(super) fn row(line: Line, runs: usize, quick: bool) -> anyhow::Result<Row> {
    let bytes: u64 = if quick { 25_000_000 } else { 50_000_000 };
    let shares = (0..runs).map(|_| Ok(100.0 * through_manager(line, bytes)? as f64 / bytes as f64));
    Ok(Row {
        what: "two homes: bytes through the manager during a volume move, against the volume"
            .into(),
        unit: "%",
        ours: median(shares.collect::<anyhow::Result<_>>()?)?,
        aim: Aim::AtMost(AIM),
    })
}

/// Each run has a new cluster, so that no earlier move has opened the path.
fn through_manager(line: Line, bytes: u64) -> anyhow::Result<u64> {
    let sites = Sites::start(&[Access::Public, Access::Nat, Access::Nat])?;
    let _lines = [sites.line(HOMES[0], line)?, sites.line(HOMES[1], line)?];
    sites.form(sites.nodes().len())?;
    let manager = sites.node(MANAGER);
    let [source, target] = HOMES.map(|home| sites.node(home));
    let fill = format!("head -c {bytes} /dev/urandom >volumes/data/_data/rows");
    source.shell(&format!("shoal volume create data; {fill}"))?.ok()?;
    wait_for("the manager to know the volume", patiently(), || {
        let listing = manager.shoal(&["volume", "ls", "--cluster"])?.ok()?;
        ensure!(listing.contains(source.name()), "{listing}");
        Ok(())
    })?;
    let before = sites.received_bytes(MANAGER)?;
    manager.shoal(&["volume", "move", "data", target.name()])?.ok()?;
    let received = sites.received_bytes(MANAGER)? - before;
    let arrived: u64 = target.shell("stat -c %s volumes/data/_data/rows")?.ok()?.trim().parse()?;
    ensure!(arrived == bytes, "only {arrived} of {bytes} bytes have arrived");
    Ok(received)
}
