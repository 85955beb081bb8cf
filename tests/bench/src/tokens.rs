//! What a token costs: its check, and the choice of its stack's services.

use crate::report::{Aim, Row, middle};
use anyhow::ensure;
use serde_json::{Value, json};
use shoal_tests::{Cluster, patiently, wait_for};
use std::fs;

/// Lists of each kind in a run. They take turns.
const TURNS: usize = 10;

/// The client asks a follower of three managers, and makes a new connection for each list.
pub(crate) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let (runs, services) = if quick { (1, 50) } else { (5, 1_000) };
    let cluster = Cluster::builder().nodes(3).swarm().start()?;
    let (leader, asked) = (cluster.node(0), cluster.node(1));
    asked.serve_tls(&[])?;
    leader.shell("shoal node promote node2 node3")?.ok()?;
    for number in 0..services {
        let spec = json!({
            "Name": format!("shop_{number}"),
            "Labels": { "com.docker.stack.namespace": "shop" },
            "Mode": { "Replicated": { "Replicas": 0 } },
            "TaskTemplate": { "ContainerSpec": { "Image": "shop_web:1" } },
        });
        let made = leader.api("POST", "/services/create", &spec.to_string())?;
        ensure!(made.status == 201, "{}", made.body);
    }
    wait_for("a second manager", patiently(), || asked.shoal(&["node", "ls"])?.ok())?;
    let token = asked.shell("shoal token create bench --role viewer --stack shop")?.ok()?;
    let sides = [
        format!("-H 'Authorization: Bearer {token}'"),
        "--cert tls/cert.pem --key tls/key.pem".into(),
    ];
    let seconds = |credentials: &str| {
        let url = format!("https://{}:2376/services?status=1", asked.addr());
        let curl = "curl -fsS --noproxy '*' --cacert ca/ca.pem -o list -w '%{time_total}'";
        let time: f64 = asked.shell(&format!("{curl} {credentials} '{url}'"))?.ok()?.parse()?;
        let listed: Vec<Value> =
            serde_json::from_slice(&fs::read(asked.data_root().join("list"))?)?;
        ensure!(listed.len() == services, "{} services are listed", listed.len());
        Ok(time)
    };
    let run = |_| {
        let mut sums = [0.0; 2];
        for turn in 0..TURNS * 2 {
            sums[turn % 2] += seconds(&sides[turn % 2])?;
        }
        Ok(sums.map(|sum| TURNS as f64 / sum))
    };
    let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
    let what = format!("lists of {services} services: a viewer's token / a certificate");
    Ok(vec![Row { what, unit: "1/s", ours, aim: Aim::Ratio { peer, least: 0.9 } }])
}
