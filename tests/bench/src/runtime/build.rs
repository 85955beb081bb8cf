//! A build that the cache has whole, by `docker build` and by `buildah build` alone on the same host.

use crate::report::{Aim, Row, median};
use anyhow::ensure;
use shoal_tests::{Cluster, Outcome, WEB_IMAGE, web_image};
use std::{fs, path::PathBuf, process::Command, time::Instant};

/// Seconds that Shoal may take more.
const AIM: f64 = 1.0;
/// The context has this many files of this many bytes.
const FILES: usize = 200;
const FILE_SIZE: usize = 25_000;
pub(super) const STEPS: &str = "COPY list /app/\nRUN cp /app/list /app/installed\nCOPY . /app\n\
    RUN cat /app/file-* | md5sum >/app/sum\nCMD [\"cat\", \"/app/sum\"]\n";

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().start()?;
    let (node, path) = (cluster.node(0), |name: &str| cluster.directory().join(name));
    let context = path("context");
    fs::create_dir(&context)?;
    fs::write(context.join("Dockerfile"), format!("FROM {WEB_IMAGE}\n{STEPS}"))?;
    fs::write(context.join("list"), "dependencies")?;
    for number in 0..FILES {
        fs::write(context.join(format!("file-{number}")), vec![number as u8 + 1; FILE_SIZE])?;
    }
    cluster.load_image(&web_image()?)?;
    let buildah = |verb: &str| {
        let mut command = node.command("buildah");
        command.arg("--root").arg(path("buildah")).arg("--runroot").arg(path("buildah-run"));
        command.args(["--storage-driver=overlay", "--cgroup-manager=cgroupfs", verb]);
        command
    };
    // Buildah's cache needs a history, which the test image gets by a build.
    fs::create_dir(path("base"))?;
    fs::write(path("base/Dockerfile"), format!("FROM {WEB_IMAGE}\nLABEL base=1"))?;
    let docker_build = |tag: &str, context: PathBuf| {
        let mut command = node.docker_command();
        command.env("DOCKER_BUILDKIT", "0").args(["build", "-t", tag]).arg(context);
        command
    };
    seconds(&mut docker_build(WEB_IMAGE, path("base")))?;
    seconds(node.docker_command().args(["save", WEB_IMAGE, "-o"]).arg(path("base.tar")))?;
    seconds(buildah("pull").arg(format!("docker-archive:{}", path("base.tar").display())))?;

    let mut ours = docker_build("app", context.clone());
    let mut peer = buildah("build");
    peer.args(["--layers", "--format=docker", "--pull=never", "--network=host", "--runtime=runc"]);
    peer.args(["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024", "-t", "app"]).arg(&context);
    // The first round fills both caches.
    let rounds = (0..=runs).map(|_| Ok((seconds(&mut ours)?, seconds(&mut peer)?)));
    let rounds = rounds.collect::<anyhow::Result<Vec<_>>>()?.split_off(1);
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let more = median(rounds.iter().map(|(ours, peer)| ours - peer).collect())?;
    let (ours, peer) = rounds.into_iter().unzip();
    let what = "5 steps and 5 MB built with a warm cache (peer: buildah build)".to_owned();
    let both =
        Row { what, unit: "s", ours: median(ours)?, aim: Aim::Shown { peer: Some(median(peer)?) } };
    let what = "the same, time more than buildah build".to_owned();
    Ok(vec![both, Row { what, unit: "s", ours: more, aim: Aim::AtMost(AIM) }])
}

fn seconds(command: &mut Command) -> anyhow::Result<f64> {
    let start = Instant::now();
    Outcome::of(command)?.ok()?;
    Ok(start.elapsed().as_secs_f64())
}
