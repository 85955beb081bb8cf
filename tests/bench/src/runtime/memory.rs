//! Memory of the process that a daemon has for each container.

use super::daemon::Daemon;
use crate::{
    report::{Aim, Row, median, middle},
    usage::private_mib,
};
use anyhow::ensure;
use std::{fs, thread, time::Duration};

const SHIM_AIM: f64 = 0.2;
/// Number of idle containers. With several, the pages of a shim's program are shared.
const CONTAINERS: usize = 9;
/// How long shims may still work after they have answered.
const SETTLE: Duration = Duration::from_secs(3);

pub(super) fn row(runs: usize) -> anyhow::Result<Row> {
    let mut shims = Vec::new();
    for _ in 0..runs {
        shims.push([measure(Daemon::shoal()?)?, measure(Daemon::docker()?)?]);
    }
    let [ours, peer] = middle(shims)?;
    let what = "private memory of an idle container's shim (peer: containerd's)".to_owned();
    Ok(Row { what, unit: "MiB", ours, aim: Aim::RatioAtMost { peer, most: SHIM_AIM } })
}

/// Returns the private MiB of a shim, and removes the daemon.
fn measure(daemon: Daemon) -> anyhow::Result<f64> {
    daemon.load_image()?;
    daemon.start_containers(CONTAINERS)?;
    thread::sleep(SETTLE);
    let shims: Vec<u32> = daemon.processes()?.into_iter().filter(|pid| is_shim(*pid)).collect();
    ensure!(shims.len() == CONTAINERS, "{CONTAINERS} containers have {} shims", shims.len());
    let private = shims.into_iter().map(private_mib).collect::<anyhow::Result<Vec<f64>>>()?;
    let shim = median(private)?.value;
    daemon.remove()?;
    Ok(shim)
}

/// Whether this is `shoal shim` or containerd's shim.
fn is_shim(pid: u32) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut words = line.split(|byte| *byte == 0);
    words.next().is_some_and(|program| program.ends_with(b"containerd-shim-runc-v2"))
        || words.next() == Some(b"shim")
}
