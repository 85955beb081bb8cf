//! `docker run`, and many containers started at once, on hosts that have the image. Both daemons
//! have their default network, so a container gets an address and access to other networks.

use super::daemon::Daemon;
use crate::report::{Aim, Row, middle};
use shoal_tests::{Outcome, WEB_IMAGE};
use std::time::Instant;

const RUN_AIM: f64 = 0.5;
const MANY: usize = 50;
const MANY_AIM: f64 = 0.5;
/// Number of `docker run` for each start of many containers.
const SINGLE: usize = 5;

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let daemons = [Daemon::shoal()?, Daemon::docker()?];
    for daemon in &daemons {
        daemon.load_image()?;
        // Not measured: the first container needs programs that are not in memory yet.
        run(daemon)?;
    }
    let in_turn = |measure: fn(&Daemon) -> anyhow::Result<f64>| -> anyhow::Result<[f64; 2]> {
        Ok([measure(&daemons[0])?, measure(&daemons[1])?])
    };
    let (mut single, mut many) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        for _ in 0..SINGLE {
            single.push(in_turn(run)?);
        }
        many.push(in_turn(start_many)?);
    }
    daemons.into_iter().try_for_each(Daemon::remove)?;
    let row = |what: String, times, most| {
        let [ours, peer] = middle(times)?;
        anyhow::Ok(Row { what, unit: "s", ours, aim: Aim::RatioAtMost { peer, most } })
    };
    Ok(vec![
        row("docker run --rm IMAGE true (peer: Docker)".to_owned(), single, RUN_AIM)?,
        row(
            format!("{MANY} containers, requests at once → all running (peer: Docker)"),
            many,
            MANY_AIM,
        )?,
    ])
}

/// Returns the time from the start of the client to its end. The container is removed by then.
fn run(daemon: &Daemon) -> anyhow::Result<f64> {
    let start = Instant::now();
    Outcome::of(daemon.client().args(["run", "--rm", WEB_IMAGE, "true"]))?.ok()?;
    Ok(start.elapsed().as_secs_f64())
}

/// Returns the time until all containers are created and started.
fn start_many(daemon: &Daemon) -> anyhow::Result<f64> {
    let start = Instant::now();
    let ids = daemon.start_containers(MANY)?;
    let taken = start.elapsed().as_secs_f64();
    daemon.remove_containers(ids)?;
    Ok(taken)
}
