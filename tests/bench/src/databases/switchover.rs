//! Moves the primary's role between web servers, so that no database's own promotion is measured.
//! The VIP and HAProxy see the same switchovers. The time ends with the last connection that does
//! not reach the new primary.

use super::haproxy::{self, CHECKED, Client};
use crate::report::{Aim, Row, median};
use anyhow::ensure;
use shoal_tests::{RunningTask, WEB_IMAGE, http_get, in_network_of, patiently, wait_for};
use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

/// With this many, no task loses its role so often that it counts as flapping.
const TASKS: usize = 7;
const SERVER: &str = "echo $TASK >/www/id; exec httpd -f -p 8008 -h /www";
const POLL: Duration = Duration::from_millis(10);
/// More than an interval and no multiple of it, so that switchovers fall on all its phases.
const ROUND: Duration = Duration::from_millis(1_618);

pub(super) fn row(quick: bool) -> anyhow::Result<Row> {
    let cluster = haproxy::cluster()?;
    let create = format!(
        "shoal service create -d --name db --replicas {TASKS} --env TASK={{{{.Task.ID}}}} {CHECKED} \
         {WEB_IMAGE} sh -c '{SERVER}'"
    );
    cluster.node(0).shell(&create)?.ok()?;
    let servers = cluster.wait_for_tasks("db", TASKS, patiently())?;
    let role = |round: usize| format!("/proc/{}/root/www/primary", servers[round % TASKS].pid);
    fs::write(role(0), "")?;
    let client = haproxy::client(&cluster, &servers, 8008)?;
    let measure =
        |round: usize| in_network_of(client.task.pid, || delays(&client, &servers[round % TASKS]))?;
    wait_for("the first primary", patiently(), || measure(0))?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for round in 1..=if quick { 3 } else { 25 } {
        // Shoal's checks fall into step with the last switchover, so the pauses vary.
        sleep(Duration::from_secs_f64((round as f64 * ROUND.as_secs_f64()).fract()));
        fs::remove_file(role(round - 1))?;
        fs::write(role(round), "")?;
        let [vip, haproxy] = measure(round)?;
        ours.push(vip);
        theirs.push(haproxy);
    }
    Ok(Row {
        what: "a switchover, until new connections reach the new primary / HAProxy".to_owned(),
        unit: "ms",
        ours: median(ours)?,
        aim: Aim::RatioAtMost { peer: median(theirs)?, most: 1.0 },
    })
}

/// Milliseconds until each target leads only to `primary`.
fn delays(client: &Client, primary: &RunningTask) -> anyhow::Result<[f64; 2]> {
    let began = Instant::now();
    let mut last_miss = [Duration::ZERO; 2];
    let mut has_missed = true;
    while began.elapsed() < ROUND || has_missed {
        ensure!(began.elapsed() < patiently(), "the new primary is not reached");
        has_missed = false;
        for (target, last_miss) in client.targets.iter().zip(&mut last_miss) {
            let answer = http_get(&format!("http://{target}:8008/id"));
            if !answer.is_ok_and(|answer| answer.body.trim() == primary.id) {
                *last_miss = began.elapsed();
                has_missed = true;
            }
        }
        sleep(POLL);
    }
    Ok(last_miss.map(|time| time.as_secs_f64() * 1e3))
}
