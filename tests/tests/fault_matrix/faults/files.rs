//! A cleaner removes Shoal's files. A rolling update follows, because the damage may show only with the
//! next change.

use super::{Cause, Fault};
use crate::{
    lab::{VICTIM, sh},
    switch::has_unused_counter,
    trial::Trial,
};
use anyhow::{Context as _, anyhow, ensure};
use std::{thread, time::Duration};

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "pins-removed",
        what: "All eBPF pins are removed, and an update follows",
        cause: Cause::Required("BPF|pinned"),
        inject: pins_removed,
        ..Fault::USUAL
    },
    Fault {
        name: "run-cleaned",
        what: "All files and sockets in the run directory are removed, and an update follows",
        cause: Cause::Required("/run|socket"),
        inject: run_cleaned,
        ..Fault::USUAL
    },
];

/// Never remove the pins without this. If the program on `lo` goes with them, one packet can circle
/// there for ever, and take the CPU time of the whole machine.
const GUARD_LOOPBACK: &str = "nft 'table inet guard { chain in {
    type filter hook input priority 0
    iif lo limit rate over 1000/second burst 500 packets counter drop
}; }'";
/// The time for the daemon to react to a change of the firewall.
const REACTION: Duration = Duration::from_secs(3);
const UPDATE_AFTER: Duration = Duration::from_secs(10);

fn pins_removed(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.sh(GUARD_LOOPBACK).context("cannot guard the loopback interface")?;
    thread::sleep(REACTION);
    trial.begin();
    let pins = trial.victim().exec_root().with_file_name("bpf");
    remove(trial, &format!("'{}' -xdev -mindepth 1", pins.display()))?;
    trial.pause_until(REACTION);
    // The daemon then tests the firewall with packets on `lo`, as it does every five minutes.
    trial.sh("nft add table inet other")?;
    then_update(trial)?;
    if !has_unused_counter(&sh(trial.victim(), "nft list table inet guard")?) {
        trial.expect(Err(anyhow!("a packet circles on lo")));
    }
    Ok(())
}

fn run_cleaned(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.begin();
    let directory = trial.victim().exec_root();
    remove(trial, &format!(r"'{}' -xdev \( -type f -o -type s \)", directory.display()))?;
    then_update(trial)?;
    let answer = trial.lab.shoal(VICTIM, "version");
    trial.expect(answer.map(drop).context("the API's socket stays away"));
    Ok(())
}

/// Removes what these arguments of `find` select. Like any cleaner, it passes over what it cannot remove:
/// mount points, and directories that the node is filling again.
fn remove(trial: &Trial<'_>, selection: &str) -> anyhow::Result<()> {
    let removed = sh(trial.victim(), &format!("find {selection} -delete -print || true"))?;
    ensure!(!removed.is_empty(), "nothing was removed by `find {selection}`");
    Ok(())
}

fn then_update(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.pause_until(UPDATE_AFTER);
    trial.lab.update("")?;
    trial.expect_updated(1);
    trial.end();
    Ok(())
}
