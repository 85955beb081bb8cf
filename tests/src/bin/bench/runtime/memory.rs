//! Memory of a daemon without containers, and of the process that it has for each container.

use super::daemon::Daemon;
use crate::{
    report::{Aim, Row, median, middle},
    usage::{private_mib, proportional_mib},
};
use anyhow::ensure;
use std::{fs, thread, time::Duration};

const DAEMON_AIM: f64 = 0.4;
const SHIM_AIM: f64 = 0.2;
/// Number of idle containers. With several, the pages of a shim's program are shared.
const CONTAINERS: usize = 9;
/// How long daemons and shims may still work after they have answered.
const SETTLE: Duration = Duration::from_secs(3);

/// What a daemon uses, in MiB.
struct Memory {
    /// All its processes, without containers.
    daemon: f64,
    /// Private memory of a container's shim.
    shim: f64,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let (mut daemons, mut shims) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        let ours = measure(Daemon::shoal()?)?;
        let peer = measure(Daemon::docker()?)?;
        daemons.push([ours.daemon, peer.daemon]);
        shims.push([ours.shim, peer.shim]);
    }
    let row = |what: &str, runs, most| {
        let ([ours, peer], what) = (middle(runs)?, what.to_owned());
        anyhow::Ok(Row { what, unit: "MiB", ours, aim: Aim::RatioAtMost { peer, most } })
    };
    Ok(vec![
        row("daemon without containers (peer: dockerd and containerd)", daemons, DAEMON_AIM)?,
        row("private memory of an idle container's shim (peer: containerd's)", shims, SHIM_AIM)?,
    ])
}

/// Measures a daemon that has just been started, and removes it.
fn measure(daemon: Daemon) -> anyhow::Result<Memory> {
    thread::sleep(SETTLE);
    let idle: anyhow::Result<f64> = daemon.processes()?.into_iter().map(proportional_mib).sum();
    let idle = idle?;
    daemon.load_image()?;
    daemon.start_containers(CONTAINERS)?;
    thread::sleep(SETTLE);
    let shims: Vec<u32> = daemon.processes()?.into_iter().filter(|pid| is_shim(*pid)).collect();
    ensure!(shims.len() == CONTAINERS, "{CONTAINERS} containers have {} shims", shims.len());
    let private = shims.into_iter().map(private_mib).collect::<anyhow::Result<Vec<f64>>>()?;
    let shim = median(private)?.value;
    daemon.remove()?;
    Ok(Memory { daemon: idle, shim })
}

/// Whether this is `shoal shim` or containerd's shim.
fn is_shim(pid: u32) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut words = line.split(|byte| *byte == 0);
    words.next().is_some_and(|program| program.ends_with(b"containerd-shim-runc-v2"))
        || words.next() == Some(b"shim")
}
