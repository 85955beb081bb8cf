//! A laptop deploys three replicas to three managers, with 1,000 small files in a bind mount and without.

use crate::report::{Aim, Row, median};
use anyhow::ensure;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};
use std::time::Instant;

const NODES: usize = 3;
const FILES: usize = 1_000;
const FILE_BYTES: usize = 2_000;
/// Seconds that the files may add.
const AIM: f64 = 2.0;

struct Deployment {
    seconds: f64,
    /// Uploads and new tasks of a second deployment, without any edit.
    repeated: usize,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(NODES + 1).start()?;
    cluster.form_swarm(NODES)?;
    cluster.load_image(&web_image()?)?;
    cluster.node(0).shell("shoal node promote node2 node3")?.ok()?;
    for node in &cluster.nodes()[..NODES] {
        wait_for("a manager", patiently(), || node.shoal(&["node", "ls"])?.ok())?;
    }
    let mut read_only = Vec::new();
    let mut writable = Vec::new();
    let mut repeated = 0;
    for run in 0..runs {
        let plain = deploy(&cluster, &format!("plain{run}"), "")?;
        for (mode, added) in [("ro", &mut read_only), ("rw", &mut writable)] {
            let with_files =
                deploy(&cluster, &format!("{mode}{run}"), &format!("./site:/site:{mode}"))?;
            added.push(with_files.seconds - plain.seconds);
            repeated += with_files.repeated;
        }
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let row = |what: &str, unit, ours, aim| Row {
        what: what.to_owned(),
        unit,
        ours,
        aim: Aim::AtMost(aim),
    };
    Ok(vec![
        row("time that 1,000 read-only files add to a deployment", "s", median(read_only)?, AIM),
        row("time that 1,000 writable files add to a deployment", "s", median(writable)?, AIM),
        row(
            "uploads and replaced tasks when deployed again unchanged",
            "",
            (repeated as f64).into(),
            0.0,
        ),
    ])
}

fn deploy(cluster: &Cluster, stack: &str, mount: &str) -> anyhow::Result<Deployment> {
    // Each host has its own /var/lib, so no node sees the project.
    let on_laptop = |script: &str| {
        let manager = cluster.node(0).docker_host();
        let script = format!(
            "mkdir -p /var/lib/{stack}; cd /var/lib/{stack}; DOCKER_HOST={manager}; {script}"
        );
        cluster.node(NODES).shell(&script)?.ok()
    };
    on_laptop(&format!(
        "mkdir site; head -c {} /dev/urandom | split -b {FILE_BYTES} - site/; sync
         echo 'services: {{web: {{image: {WEB_IMAGE}, stop_signal: SIGKILL, volumes: [{mount}], \
         deploy: {{replicas: {NODES}}}}}}}' >compose.yml",
        FILES * FILE_BYTES
    ))?;
    let command = format!("shoal stack deploy --resolve-image never -c compose.yml {stack}");
    let start = Instant::now();
    on_laptop(&command)?;
    let seconds = start.elapsed().as_secs_f64();
    let uploads = on_laptop(&command)?.matches("Sending ").count();
    let tasks = on_laptop(&format!("shoal stack ps -q {stack}"))?.lines().count();
    on_laptop(&format!("shoal stack rm --detach=false {stack}"))?;
    Ok(Deployment { seconds, repeated: uploads + tasks - NODES })
}
