//! Three nodes with the HTTP proxy. Measures the time from the request that changes a label until all of
//! them route by it.

use super::fleet::{cluster, post, spec, until, update};
use crate::report::{Aim, Row, median};
use anyhow::ensure;
use serde_json::json;
use std::time::Instant;

const AIM_MS: f64 = 100.0;

pub(crate) fn route_change(runs: usize) -> anyhow::Result<Row> {
    let cluster = cluster(1, 2)?;
    cluster.node(0).shoal(&["http", "enable", "--ca", "own"])?.ok()?;
    let mut taken = Vec::new();
    // The first run starts the tasks, and does not count.
    for run in 0..=3 * runs {
        let mut service = spec("web", 3, 1);
        service["Labels"] = json!({
            "traefik.enable": "true",
            "traefik.http.routers.web.rule": format!("Query(`run`, `{run}`)"),
            "traefik.http.services.web.loadbalancer.server.port": "80",
        });
        let start = Instant::now();
        match run {
            0 => post(&cluster, 0, "/services/create", &service)?,
            _ => update(&cluster, &service)?,
        }
        for node in cluster.nodes() {
            let url = format!("http://{}/?run={run}", node.addr());
            until("the route", start, || {
                ensure!(cluster.client(0).http_get(&url)?.status == 200, "{url} has no route");
                Ok(())
            })?;
        }
        taken.push(start.elapsed().as_secs_f64() * 1e3);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let what = "label changed → 3 nodes have answered by it".to_owned();
    Ok(Row { what, unit: "ms", ours: median(taken.split_off(1))?, aim: Aim::AtMost(AIM_MS) })
}
