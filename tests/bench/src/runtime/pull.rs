//! One node pulls and unpacks the image. skopeo and umoci do the same on the same host.

use super::registry::Registry;
use crate::report::{Aim, Row, median};
use anyhow::ensure;
use shoal_tests::{Cluster, Outcome};
use std::{fs, time::Instant};

const AIM: f64 = 0.7;

pub(super) fn row(runs: usize) -> anyhow::Result<Row> {
    let cluster = Cluster::builder().nodes(1).clients(1).start()?;
    let registry = Registry::start(&cluster)?;
    registry.allow(&cluster)?;
    let (mut ours, mut peer_runs) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        ours.push(pull(&cluster, &registry)?);
        peer_runs.push(copy_and_unpack(&cluster, &registry)?);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(Row {
        what: "300 MB in 8 layers pulled from a local registry and unpacked (peer: skopeo, umoci)"
            .to_owned(),
        unit: "s",
        ours: median(ours)?,
        aim: Aim::RatioAtMost { peer: median(peer_runs)?, most: AIM },
    })
}

fn pull(cluster: &Cluster, registry: &Registry) -> anyhow::Result<f64> {
    let node = cluster.node(0);
    let start = Instant::now();
    node.docker(&["pull", "--quiet", &registry.image])?.ok()?;
    let taken = start.elapsed().as_secs_f64();
    node.docker(&["rmi", &registry.image])?.ok()?;
    Ok(taken)
}

fn copy_and_unpack(cluster: &Cluster, registry: &Registry) -> anyhow::Result<f64> {
    let node = cluster.node(0);
    let directory = cluster.directory().join("umoci");
    fs::create_dir(&directory)?;
    let layout = directory.join("layout");
    let start = Instant::now();
    let mut skopeo = node.command("skopeo");
    skopeo.args(["--insecure-policy", "copy", "--quiet", "--src-tls-verify=false"]);
    skopeo.arg(format!("docker://{}", registry.image));
    Outcome::of(skopeo.arg(format!("oci:{}:1", layout.display())))?.ok()?;
    let mut umoci = node.command("umoci");
    umoci.arg("unpack").arg("--image").arg(format!("{}:1", layout.display()));
    Outcome::of(umoci.arg(directory.join("bundle")))?.ok()?;
    let taken = start.elapsed().as_secs_f64();
    fs::remove_dir_all(directory)?;
    Ok(taken)
}
