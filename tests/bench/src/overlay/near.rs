//! The share of requests that stay in their site, with two sites 40 ms apart.

use crate::report::{Aim, Row, median};
use shoal_tests::{Cluster, Entrance, TwoSites};

const REQUESTS: usize = 200;

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(3).clients(1).swarm().start()?;
    let sites = TwoSites::deploy(&cluster)?;
    let mut rows = Vec::new();
    for entrance in Entrance::ALL {
        let mut near: Vec<f64> = Vec::new();
        for _ in 0..runs {
            near.push(sites.near_responses(entrance, REQUESTS)? as f64);
        }
        rows.push(Row {
            what: format!("requests that stay in their site, against all: {entrance:?}"),
            unit: "requests",
            ours: median(near)?,
            aim: Aim::Ratio { peer: (REQUESTS as f64).into(), least: 0.99 },
        });
    }
    Ok(rows)
}
