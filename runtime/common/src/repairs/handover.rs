//! Passes the repairs of the supervisor and its watchdog on to the next daemon, which reports them.
use super::{LEDGER, Ledger, Repair, Repaired};
use crate::{Durability, JsonFile, OnDamage, chain, replace_file, unless_missing};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::{Instant, SystemTime},
};

/// In the run directory.
const FILE: &str = "repairs.json";

/// Set in a process that leaves its repairs for the daemon.
static DESTINATION: OnceLock<PathBuf> = OnceLock::new();

#[derive(Default, Serialize, Deserialize)]
struct SavedLedger {
    totals: BTreeMap<Repaired, u64>,
    latest_first: Vec<SavedRepair>,
}

#[derive(Serialize, Deserialize)]
struct SavedRepair {
    kind: Repaired,
    object: String,
    cause: String,
    times: u32,
    at: SystemTime,
}

/// Saves this process's further repairs in the run directory.
pub fn leave_for_daemon(exec_root: &Path) {
    DESTINATION.get_or_init(|| exec_root.join(FILE));
}

/// Takes over the repairs that were left in the run directory. Call it before the first own repair.
pub fn adopt(exec_root: &Path) {
    match take(&exec_root.join(FILE)) {
        Ok(left) => *LEDGER.lock() = left,
        Err(error) => tracing::warn!(
            error = chain(&error),
            "repairs from before this daemon's start appear only in supervisor.log"
        ),
    }
}

pub(super) fn save(kind: Repaired, object: &str, cause: &str) {
    if let Some(path) = DESTINATION.get()
        && let Err(error) = add(path, kind, object, cause)
    {
        tracing::warn!(error = chain(&error), "the next daemon will not report this repair");
    }
}

/// Reads the file first, since both processes and their predecessors write it.
fn add(path: &Path, kind: Repaired, object: &str, cause: &str) -> io::Result<()> {
    let mut ledger = read(path)?;
    ledger.add(kind, object, cause, Instant::now());
    let latest_first = ledger.latest_first.into_iter().map(|repair| SavedRepair {
        kind: repair.kind,
        object: repair.object,
        cause: repair.cause,
        times: repair.times,
        at: SystemTime::now() - repair.at.elapsed(),
    });
    let saved = SavedLedger { totals: ledger.totals, latest_first: latest_first.collect() };
    replace_file(path, &serde_json::to_vec(&saved)?, Durability::ProcessEnd)
}

fn take(path: &Path) -> io::Result<Ledger> {
    let ledger = read(path)?;
    unless_missing(fs::remove_file(path))?;
    Ok(ledger)
}

fn read(path: &Path) -> io::Result<Ledger> {
    let saved: Option<SavedLedger> =
        JsonFile::new(path, OnDamage::Ignore).read().map_err(io::Error::other)?;
    let SavedLedger { totals, latest_first } = saved.unwrap_or_default();
    let latest_first = latest_first.into_iter().filter_map(|saved| {
        // The clock may have been set back.
        let age = saved.at.elapsed().unwrap_or_default();
        let SavedRepair { kind, object, cause, times, .. } = saved;
        Some(Repair { kind, object, cause, times, at: Instant::now().checked_sub(age)? })
    });
    Ok(Ledger { totals, latest_first: latest_first.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repairs_of_several_processes_reach_one_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        add(&path, Repaired::Process, "shoal net", "it had exited").unwrap();
        add(&path, Repaired::Link, "shoal0", "set down").unwrap();
        add(&path, Repaired::Process, "shoal net", "it was stopped").unwrap();

        let ledger = take(&path).unwrap();
        assert_eq!(ledger.totals, [(Repaired::Link, 1), (Repaired::Process, 2)].into());
        let recent = ledger.recent(Instant::now());
        assert_eq!(recent.len(), 2);
        assert_eq!(recent[0].cause, "it was stopped");
        assert_eq!(recent[0].times, 2);
        assert!(take(&path).unwrap().totals.is_empty());
    }
}
