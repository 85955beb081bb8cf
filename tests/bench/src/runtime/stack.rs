//! Deploys an unchanged stack again, and plans stacks of two sizes.

use super::daemon::call;
use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use shoal_model::stacks::History;
use shoal_tests::{Cluster, WEB_IMAGE, web_image};
use std::{fs, time::Instant};

const NODES: usize = 3;
const SERVICES: usize = 60;
const AIM_SECONDS: f64 = 1.0;
/// The most that ten times as many services may cost.
const AIM_RATIO: f64 = 12.0;

const CONFIG: &[&str] = &["stack", "config"];
const DEPLOY: &[&str] = &["stack", "deploy", "--resolve-image=never", "running"];
const DRY_RUN: &[&str] = &["stack", "deploy", "--resolve-image=never", "--dry-run", "planned"];

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(NODES).start()?;
    cluster.form_swarm(NODES)?;
    cluster.load_image(&web_image()?)?;
    // Managers check at most 2,000 objects in advance, so a larger dry run would do less work.
    let mut rows = vec![
        growth(&cluster, "`stack config`", CONFIG, 500, runs)?,
        growth(&cluster, "dry run", DRY_RUN, 150, runs)?,
    ];
    rows.extend(unchanged(&cluster, runs)?);
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

fn growth(
    cluster: &Cluster,
    what: &str,
    command: &[&str],
    services: usize,
    runs: usize,
) -> anyhow::Result<Row> {
    let chain = |count| file(count, |number| number - 1);
    let mut ratios = Vec::new();
    for _ in 0..runs {
        let small = seconds(cluster, command, &chain(services))?;
        let large = seconds(cluster, command, &chain(10 * services))?;
        ratios.push(large / small);
    }
    Ok(Row {
        what: format!("{what} of {} chained services, against {services}", 10 * services),
        unit: "times",
        ours: median(ratios)?,
        aim: Aim::AtMost(AIM_RATIO),
    })
}

fn unchanged(cluster: &Cluster, runs: usize) -> anyhow::Result<[Row; 2]> {
    let text = file(SERVICES, |number| number / 4);
    seconds(cluster, DEPLOY, &text)?;
    let before = revisions(cluster)?;
    ensure!(before == 1, "the first deployment wrote {before} revisions");
    let times = (0..runs).map(|_| seconds(cluster, DEPLOY, &text));
    let time = Row {
        what: format!("unchanged deployment of {SERVICES} services"),
        unit: "s",
        ours: median(times.collect::<anyhow::Result<Vec<f64>>>()?)?,
        aim: Aim::AtMost(AIM_SECONDS),
    };
    let written = Row {
        what: "revisions that unchanged deployments write".to_owned(),
        unit: "",
        ours: ((revisions(cluster)? - before) as f64).into(),
        aim: Aim::AtMost(0.0),
    };
    Ok([time, written])
}

/// Each service but the first depends on an earlier one, and every tenth has a volume.
fn file(count: usize, dependency: fn(usize) -> usize) -> String {
    let mut services = String::new();
    let mut volumes = String::new();
    for number in 0..count {
        services += &format!("  s{number}:\n    image: {WEB_IMAGE}\n    restart: always\n");
        if number > 0 {
            services += &format!("    depends_on: [s{}]\n", dependency(number));
        }
        if number % 10 == 0 {
            services += &format!("    volumes: ['v{number}:/data']\n");
            volumes += &format!("  v{number}:\n");
        }
    }
    let networks = "{ default: { ipam: { config: [subnet: 10.200.0.0/16] } } }";
    format!("services:\n{services}volumes:\n{volumes}networks: {networks}\n")
}

fn seconds(cluster: &Cluster, command: &[&str], text: &str) -> anyhow::Result<f64> {
    let path = cluster.directory().join("compose.yml");
    fs::write(&path, text)?;
    let path = path.to_str().context("the path is not UTF-8")?;
    let start = Instant::now();
    cluster.node(0).shoal(&[command, &["-c", path]].concat())?.ok()?;
    Ok(start.elapsed().as_secs_f64())
}

fn revisions(cluster: &Cluster) -> anyhow::Result<usize> {
    let body = call(&cluster.node(0).api_socket(), "GET", "/shoal/stacks/running/revisions", "")?;
    Ok(serde_json::from_str::<History>(&body)?.revisions.len())
}
