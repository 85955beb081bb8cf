//! Verified updates: what a bad release costs, and how often a good one is stopped.

use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use shoal_tests::{BAD_RELEASE, Cluster, Outcome, Shop, patiently, wait_for, web_image};
use std::{env, process::Command, thread, time::Duration};

const REPLICAS: usize = 10;
/// Requests at a time.
const AT_ONCE: usize = 4;
/// The service has had requests for this long when its update begins.
const BEFORE: Duration = Duration::from_secs(3);

pub(super) fn rows(quick: bool) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(3).swarm().start()?;
    cluster.load_image(&web_image()?)?;
    let (mut verified, mut plain) = (Vec::new(), Vec::new());
    for _ in 0..if quick { 1 } else { 5 } {
        verified.push(failed_requests(&cluster, true)?);
        plain.push(failed_requests(&cluster, false)?);
    }
    drop(cluster);
    let releases = if quick { 20 } else { 200 };
    Ok(vec![
        Row {
            what: format!("failed by a release that answers 500, {REPLICAS} replicas / no label"),
            unit: "requests",
            ours: median(verified)?,
            aim: Aim::RatioAtMost { peer: median(plain)?, most: 0.02 },
        },
        Row {
            what: format!("good releases rolled back, of {releases} simulated with 1 % errors"),
            unit: "releases",
            ours: stopped_releases(releases, &[])?.into(),
            aim: Aim::AtMost(1.0),
        },
        Row {
            what: format!("the same for {releases} workers, of whose own calls 1 % fail"),
            unit: "releases",
            ours: stopped_releases(releases, &["--workers"])?.into(),
            aim: Aim::AtMost(1.0),
        },
    ])
}

/// Counts until the update or its rollback is completed. Without the label, requests go on failing after that.
fn failed_requests(cluster: &Cluster, verify: bool) -> anyhow::Result<f64> {
    let options = format!("--update-failure-action rollback --label shoal.update.verify={verify}");
    let shop = Shop::open(cluster, "shop", REPLICAS, &options)?;
    let load = shop.load(AT_ONCE)?;
    thread::sleep(BEFORE);
    cluster.node(0).docker(&["service", "update", "-d", "--env-add", BAD_RELEASE, "shop"])?.ok()?;
    let wanted = if verify { "rollback_completed" } else { "completed" };
    wait_for("the end of the update", patiently() * 3, || {
        let status = &cluster.object("/services/shop")?["UpdateStatus"];
        ensure!(status["State"] == wanted, "{status}");
        Ok(())
    })?;
    let requests = load.stop()?;
    shop.close()?;
    Ok(requests.lost as f64)
}

fn stopped_releases(count: u32, flags: &[&str]) -> anyhow::Result<f64> {
    let program = env::var_os("SHOAL_SIMULATE").context("SHOAL_SIMULATE names no simulator")?;
    let said =
        Outcome::of(Command::new(program).args(flags).arg(format!("--releases={count}")))?.ok()?;
    let stopped = said.lines().last().and_then(|line| line.split(' ').next()?.parse().ok());
    stopped.with_context(|| format!("the simulator says {said:?}"))
}
