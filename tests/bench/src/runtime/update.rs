//! The downtime of a single task in a `stop-first` update, with a slow pull and without one.

use super::{image, registry::Registry};
use crate::report::{Aim, Row, median};
use anyhow::ensure;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_images::testimage::{busybox_layer, docker_archive};
use shoal_tests::{Cluster, WEB_IMAGE, busybox, patiently, wait_for, web_image};
use std::{
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

const AIM: f64 = 1.1;
const PULL_SECONDS: usize = 20;
const LINK_MBIT: u32 = 4;
const PORT: u16 = 8080;
/// Time between two connections, and the timeout of each.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// A shorter gap is scheduling noise, because no container is replaced that quickly.
const MIN_OUTAGE: Duration = Duration::from_millis(25);
const SERVER: &str = "trap 'exit 0' TERM; busybox httpd -f -p 80 -h /tmp & wait";

/// One update, in seconds.
struct Update {
    duration: f64,
    downtime: f64,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().clients(2).swarm().start()?;
    let registry = Registry::with_image(&cluster, &archive()?)?;
    registry.allow(&cluster)?;
    cluster.wait_until_ready(1)?;
    cluster.load_image(&web_image()?)?;
    Registry::slow_down(cluster.client(0), LINK_MBIT)?;
    let mut pulled = Vec::new();
    let mut present = Vec::new();
    for _ in 0..runs {
        pulled.push(update(&cluster, &registry)?);
        present.push(update(&cluster, &registry)?);
        cluster.node(0).docker(&["rmi", &registry.image])?.ok()?;
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let was_slow = |update: &Update| update.duration >= PULL_SECONDS as f64;
    ensure!(pulled.iter().all(was_slow), "a pull took less than {PULL_SECONDS} s");
    let downtime = |all: &[Update]| median(all.iter().map(|update| update.downtime).collect());
    Ok(vec![Row {
        what: format!(
            "downtime of a stop-first update whose pull takes {PULL_SECONDS} s (peer: the image is present)"
        ),
        unit: "s",
        ours: downtime(&pulled)?,
        aim: Aim::RatioAtMost { peer: downtime(&present)?, most: AIM },
    }])
}

/// An image with random bytes, which no compression makes smaller.
fn archive() -> anyhow::Result<Vec<u8>> {
    let mut filler = vec![0_u8; PULL_SECONDS * LINK_MBIT as usize * 1_000_000 / 8];
    StdRng::seed_from_u64(1).fill(&mut filler[..]);
    let layer = busybox_layer(busybox()?, &[("usr/filler", filler.as_slice(), 0o644)])?;
    Ok(docker_archive(image::NAME, serde_json::json!({}), &[layer])?)
}

/// Creates a service, updates it to the registry's image, and removes it again.
fn update(cluster: &Cluster, registry: &Registry) -> anyhow::Result<Update> {
    let node = cluster.node(0);
    let port = format!("{PORT}:80");
    let create = ["service", "create", "-q", "--no-resolve-image", "--name", "site", "-p", &port];
    node.docker(&[&create[..], &[WEB_IMAGE, "sh", "-c", SERVER]].concat())?.ok()?;
    let address = SocketAddr::from((node.addr(), PORT));
    let measured = thread::scope(|scope| {
        let visitor = scope.spawn(|| cluster.client(1).in_network(|| watch(address))?);
        let update = ["service", "update", "-d", "--no-resolve-image", "--image"];
        node.docker(&[&update[..], &[&registry.image, "site"]].concat())?.ok()?;
        visitor.join().expect("the visitor does not panic")
    })?;
    node.docker(&["service", "rm", "site"])?.ok()?;
    wait_for("the containers to be removed", patiently(), || {
        ensure!(node.docker(&["ps", "-aq"])?.ok()?.is_empty(), "there are still containers");
        Ok(())
    })?;
    Ok(measured)
}

/// Connects repeatedly until the port has stopped responding and responds again.
fn watch(address: SocketAddr) -> anyhow::Result<Update> {
    let began = Instant::now();
    let mut first_failure: Option<Instant> = None;
    loop {
        ensure!(began.elapsed() <= patiently(), "the task was not replaced");
        let attempt = Instant::now();
        if TcpStream::connect_timeout(&address, PROBE_INTERVAL).is_err() {
            first_failure.get_or_insert(attempt);
        } else if let Some(failure) = first_failure.take()
            && attempt - failure >= MIN_OUTAGE
        {
            let downtime = (attempt - failure).as_secs_f64();
            return Ok(Update { duration: began.elapsed().as_secs_f64(), downtime });
        }
        thread::sleep(PROBE_INTERVAL.saturating_sub(attempt.elapsed()));
    }
}
