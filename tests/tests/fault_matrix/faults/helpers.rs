//! Shoal's helper processes crash or hang, with and without the daemon.

use super::{Cause, Fault};
use crate::{judge::NoWay, lab::VICTIM, processes::Processes, trial::Trial};
use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use shoal_tests::probes::Kind;
use std::{thread, time::Duration};

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "net-killed",
        what: "`shoal net` is killed",
        cause: Cause::Required(NET_CAUSE),
        inject: |trial| killed(trial, NET),
        ..Fault::USUAL
    },
    Fault {
        name: "net-stopped",
        what: "`shoal net` hangs",
        cause: Cause::Required(NET_CAUSE),
        inject: |trial| stopped(trial, NET),
        ..Fault::USUAL
    },
    Fault {
        name: "proxies-killed",
        what: "The proxies are killed",
        cause: Cause::Required(PROXY_CAUSE),
        inject: |trial| killed(trial, PROXIES),
        ..Fault::USUAL
    },
    Fault {
        name: "proxies-stopped",
        what: "The proxies hang",
        cause: Cause::Required(PROXY_CAUSE),
        inject: |trial| stopped(trial, PROXIES),
        ..Fault::USUAL
    },
    Fault {
        name: "alone-net-killed",
        what: "The daemon is down, and `shoal net` is killed",
        cause: Cause::Optional(NET_CAUSE),
        inject: |trial| alone(trial, NET, Signal::KILL),
        ..Fault::USUAL
    },
    Fault {
        name: "alone-net-stopped",
        what: "The daemon is down, and `shoal net` hangs",
        cause: Cause::Optional(NET_CAUSE),
        inject: |trial| alone(trial, NET, Signal::STOP),
        ..Fault::USUAL
    },
    Fault {
        name: "alone-proxies-killed",
        what: "The daemon is down, and the proxies are killed",
        cause: Cause::Optional(PROXY_CAUSE),
        inject: |trial| alone(trial, PROXIES, Signal::KILL),
        ..Fault::USUAL
    },
    Fault {
        name: "alone-proxies-stopped",
        what: "The daemon is down, and the proxies hang",
        cause: Cause::Optional(PROXY_CAUSE),
        inject: |trial| alone(trial, PROXIES, Signal::STOP),
        ..Fault::USUAL
    },
    Fault {
        name: "supervisor-killed",
        what: "The daemon is down, the supervisor is killed, and another node's task is replaced",
        cause: Cause::Optional(SUPERVISOR),
        inject: |trial| alone(trial, SUPERVISOR, Signal::KILL),
        ..Fault::USUAL
    },
    Fault {
        name: "supervisor-stopped",
        what: "The daemon is down, the supervisor hangs, and another node's task is replaced",
        cause: Cause::Optional(SUPERVISOR),
        inject: |trial| alone(trial, SUPERVISOR, Signal::STOP),
        ..Fault::USUAL
    },
    Fault {
        name: "no-descriptors",
        what: "The daemon and `shoal net` can open no more files",
        cause: Cause::Required("open files"),
        no_way: &[NoWay::At(Kind::DnsOut, 2)],
        inject: no_descriptors,
        ..Fault::USUAL
    },
];

/// Subcommands of `shoal`.
pub(super) const NET: &str = "net";
pub(super) const PROXIES: &str = "http";
pub(super) const SUPERVISOR: &str = "supervisor";
pub(super) const DAEMON: &str = "daemon";

const NET_CAUSE: &str = r"shoal net|network process|net\.log";
const PROXY_CAUSE: &str = "proxy-down|requests-unbalanced|node-repaired .* proxy";
/// The time for the supervisor to take over from the daemon.
const TAKEOVER: Duration = Duration::from_secs(3);

fn killed(trial: &mut Trial<'_>, command: &str) -> anyhow::Result<()> {
    let processes = Processes::of(trial.victim(), &[command])?;
    trial.begin();
    processes.signal(Signal::KILL)
}

fn stopped(trial: &mut Trial<'_>, command: &str) -> anyhow::Result<()> {
    let processes = Processes::of(trial.victim(), &[command])?;
    trial.begin();
    processes.signal(Signal::STOP)?;
    trial.hold();
    processes.resume()
}

/// Signals helpers while the daemon is down.
fn alone(trial: &mut Trial<'_>, command: &str, signal: Signal) -> anyhow::Result<()> {
    stop_daemon(trial)?;
    let processes = Processes::of(trial.victim(), &[command])?;
    trial.begin();
    processes.signal(signal)?;
    // A node misses its supervisor only when its tables have to change.
    if command == SUPERVISOR {
        replace_task(trial)?;
    }
    trial.hold();
    processes.resume()?;
    start_daemon(trial);
    Ok(())
}

pub(super) fn stop_daemon(trial: &Trial<'_>) -> anyhow::Result<()> {
    trial.victim().stop_daemon()?;
    thread::sleep(TAKEOVER);
    Ok(())
}

pub(super) fn start_daemon(trial: &mut Trial<'_>) {
    trial.expect(trial.lab.start_daemon(VICTIM).context("the daemon does not start"));
}

/// Ends the task of `web` on node 3.
pub(super) fn replace_task(trial: &Trial<'_>) -> anyhow::Result<()> {
    let container = trial.lab.shoal(3, "ps -q -f name=web")?;
    ensure!(!container.is_empty(), "node 3 has no task of web");
    trial.lab.shoal(3, &format!("stop {container}")).map(drop)
}

fn no_descriptors(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let processes = Processes::of(trial.victim(), &[NET, DAEMON])?;
    trial.begin();
    processes.without_descriptors(|| trial.hold())
}
