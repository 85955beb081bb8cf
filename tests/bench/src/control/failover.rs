//! Three managers, near each other and far apart. The leader's link is cut, so that, like a host
//! without power, it refuses nothing.

use super::fleet::{cluster, leader, post, until, whole};
use crate::report::{Aim, Row, median};
use anyhow::ensure;
use serde_json::json;
use shoal_tests::{Cluster, WEB_IMAGE};
use std::{
    thread,
    time::{Duration, Instant},
};

const MANAGERS: usize = 3;

/// Round trips between any two managers, in milliseconds.
const ROUND_TRIPS_MS: [u64; 2] = [0, 100];

/// The aim is this time or this many round trips, whichever is more.
const AIM: Duration = Duration::from_secs(1);
const AIM_ROUND_TRIPS: u32 = 20;

/// Time in which the managers measure their links.
const SETTLE: Duration = Duration::from_secs(5);

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = cluster(MANAGERS, 0)?;
    let rows = ROUND_TRIPS_MS.into_iter().map(|ms| row(&cluster, ms, runs)).collect();
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    rows
}

fn row(cluster: &Cluster, ms: u64, runs: usize) -> anyhow::Result<Row> {
    let round_trip = Duration::from_millis(ms);
    // A round trip passes the links of both managers twice.
    let delays = (0..MANAGERS).filter(|_| ms > 0).map(|n| cluster.delay(n, round_trip / 4));
    let _delays = delays.collect::<anyhow::Result<Vec<_>>>()?;
    let times = (0..runs).map(|run| lose_leader(cluster, &format!("after-{ms}-{run}")));
    Ok(Row {
        what: format!("managers {ms} ms apart, leader cut off → next write accepted"),
        unit: "s",
        ours: median(times.collect::<anyhow::Result<_>>()?)?,
        aim: Aim::AtMost(AIM.max(round_trip * AIM_ROUND_TRIPS).as_secs_f64()),
    })
}

/// Returns the seconds until another manager has created a service. The old leader returns.
fn lose_leader(cluster: &Cluster, name: &str) -> anyhow::Result<f64> {
    thread::sleep(SETTLE);
    let lost = leader(cluster, 0)?;
    let service = json!({
        "Name": name,
        "TaskTemplate": { "ContainerSpec": { "Image": WEB_IMAGE } },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    cluster.cut(lost)?;
    let seconds = until("a write to be accepted", Instant::now(), || {
        post(cluster, (lost + 1) % MANAGERS, "/services/create", &service)
    })?;
    cluster.heal(lost)?;
    whole(cluster, MANAGERS)?;
    Ok(seconds)
}
