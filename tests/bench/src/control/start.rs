//! The CPU time that a node needs to start. A cgroup counts it, so it includes the helper processes
//! and the kernel's work for them, such as the eBPF verifier.

use crate::{
    TOLERATED_LOSS, earlier_program,
    report::{Aim, Row, median},
    usage::counter,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};
use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, thread, time::Duration};

const STAGES: [&str; 4] =
    ["start", "start and join", "start, join and first container", "restart with that container"];
/// A daemon may continue its start after it responds. It has finished when it uses less than
/// [`IDLE_SECONDS`] in this time.
const IDLE_WINDOW: Duration = Duration::from_millis(500);
const IDLE_SECONDS: f64 = 0.02;

/// CPU seconds for each of [`STAGES`].
type Run = [f64; STAGES.len()];

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let mut ours = Vec::new();
    let mut earlier = Vec::new();
    for _ in 0..runs {
        ours.push(measure(&shoal_tests::shoal()?)?);
        if let Some(program) = earlier_program() {
            earlier.push(measure(&program)?);
        }
    }
    let mut rows = Vec::new();
    for (index, stage) in STAGES.into_iter().enumerate() {
        let median_of = |runs: &[Run]| median(runs.iter().map(|run| run[index] * 1e3).collect());
        let aim = if earlier.is_empty() {
            Aim::Shown { peer: None }
        } else {
            Aim::RatioAtMost { peer: median_of(&earlier)?, most: 1.0 + TOLERATED_LOSS }
        };
        let what = format!("CPU time of a worker: {stage}");
        rows.push(Row { what, unit: "ms", ours: median_of(&ours)?, aim });
    }
    Ok(rows)
}

fn measure(program: &Path) -> anyhow::Result<Run> {
    let cluster = Cluster::builder().nodes(2).without_daemons().start()?;
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    manager.start_daemon_of(program)?;
    cluster.form_swarm(1)?;
    let token = manager.docker(&["swarm", "join-token", "-q", "worker"])?.ok()?;

    // The daemon runs beside its containers, so that one counter has both.
    let cgroup = shoal_lb::cgroup_root().context("no cgroup v2 file system")?.join(worker.cgroup());
    let launcher = cluster.directory().join("launcher");
    write_launcher(&launcher, program, &cgroup.join("daemon"))?;

    worker.start_daemon_of(&launcher)?;
    let started = seconds_when_idle(&cgroup)?;
    worker
        .docker(&["swarm", "join", "--token", &token, &format!("{}:2377", manager.addr())])?
        .ok()?;
    cluster.wait_until_ready(2)?;
    let joined = seconds_when_idle(&cgroup)?;

    cluster.load_image(&web_image()?)?;
    let before_container = seconds(&cgroup)?;
    worker.docker(&["run", "-d", WEB_IMAGE])?.ok()?;
    let container = seconds_when_idle(&cgroup)? - before_container;

    let before_restart = seconds(&cgroup)?;
    worker.upgrade_daemon(&launcher)?;
    let restart = seconds_when_idle(&cgroup)? - before_restart;

    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok([started, joined, joined + container, restart])
}

/// Writes a script that runs `program` in a new cgroup.
fn write_launcher(path: &Path, program: &Path, cgroup: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(cgroup)?;
    let enter = format!("echo $$ >'{}/cgroup.procs'", cgroup.display());
    fs::write(path, format!("#!/bin/sh -e\n{enter}\nexec '{}' \"$@\"\n", program.display()))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

fn seconds_when_idle(cgroup: &Path) -> anyhow::Result<f64> {
    wait_for("the node to be idle", patiently(), || {
        let before = seconds(cgroup)?;
        thread::sleep(IDLE_WINDOW);
        let after = seconds(cgroup)?;
        ensure!(after - before < IDLE_SECONDS, "it used {:.3} s", after - before);
        Ok(after)
    })
}

fn seconds(cgroup: &Path) -> anyhow::Result<f64> {
    Ok(counter(&fs::read_to_string(cgroup.join("cpu.stat"))?, "usage_usec")? as f64 / 1e6)
}
