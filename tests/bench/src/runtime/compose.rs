//! `shoal compose` on a manager and a worker, against Docker Compose on Docker's daemon.

use crate::{
    control::docker,
    report::{Aim, Row, middle},
};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, Outcome, WEB_IMAGE, patiently, shoal, web_image};
use std::{
    env, fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

const SERVICES: u16 = 10;
const FIRST_PORT: u16 = 9_000;
const UP_AIM: f64 = 0.7;
const RUN_AIM: f64 = 1.0;
/// Short enough not to show in the result.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// A client and the daemon that it talks to.
struct Side {
    cluster: Cluster,
    program: PathBuf,
    /// The arguments before Compose's own.
    prefix: &'static [&'static str],
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let compose = env::var_os("SHOAL_COMPOSE").context("SHOAL_COMPOSE is not set")?;
    let cluster = Cluster::builder().nodes(2).start()?;
    cluster.form_swarm(2)?;
    cluster.load_image(&web_image()?)?;
    let ours = Side { cluster, program: shoal()?, prefix: &["compose"] };
    let peer = Side { cluster: docker()?, program: compose.into(), prefix: &[] };
    let archive = peer.cluster.directory().join("image.tar");
    fs::write(&archive, web_image()?)?;
    Outcome::of(peer.cluster.node(0).docker_command().args(["load", "-i"]).arg(archive))?.ok()?;
    let mut ups = Vec::new();
    let mut one_offs = Vec::new();
    for side in [&ours, &peer] {
        fs::write(side.file(), project())?;
    }
    for _ in 0..=runs {
        ups.push([ours.up()?, peer.up()?]);
        one_offs.push([ours.run()?, peer.run()?]);
        for side in [&ours, &peer] {
            side.compose(&["down"])?;
        }
    }
    for side in [ours, peer] {
        let left = side.cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    }
    let row = |what: &str, mut times: Vec<[f64; 2]>, most| {
        // The first round needs programs that are not in memory yet.
        let [ours, peer] = middle(times.split_off(1))?;
        let what = format!("{what} (peer: Docker Compose)");
        anyhow::Ok(Row { what, unit: "s", ours, aim: Aim::RatioAtMost { peer, most } })
    };
    Ok(vec![
        row(&format!("compose up -d → all {SERVICES} services respond"), ups, UP_AIM)?,
        row("compose run --rm app true, on a worker", one_offs, RUN_AIM)?,
    ])
}

fn ports() -> impl Iterator<Item = u16> {
    FIRST_PORT..FIRST_PORT + SERVICES
}

fn project() -> String {
    let mut file = format!(
        "name: bench\nservices:\n  app: {{ image: '{WEB_IMAGE}', profiles: [tools], \
         deploy: {{ placement: {{ constraints: [node.role==worker] }} }} }}\n"
    );
    for port in ports() {
        file += &format!(
            "  web{port}: {{ image: '{WEB_IMAGE}', command: httpd -f -p 80, restart: always, \
             stop_signal: SIGKILL, ports: ['{port}:80'] }}\n"
        );
    }
    file
}

impl Side {
    fn up(&self) -> anyhow::Result<f64> {
        let node = self.cluster.node(0);
        let start = Instant::now();
        self.compose(&["up", "-d", "--pull=never"])?;
        for port in ports() {
            while let Err(error) = node.http_get(&format!("http://{}:{port}/", node.addr())) {
                ensure!(start.elapsed() < patiently(), "port {port} does not respond: {error}");
                thread::sleep(PROBE_INTERVAL);
            }
        }
        Ok(start.elapsed().as_secs_f64())
    }

    fn run(&self) -> anyhow::Result<f64> {
        let start = Instant::now();
        self.compose(&["run", "--rm", "--pull=never", "app", "true"])?;
        Ok(start.elapsed().as_secs_f64())
    }

    fn compose(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let node = self.cluster.node(0);
        let mut command = node.command(&self.program);
        command.env("DOCKER_HOST", node.docker_host());
        command.args(self.prefix).arg("-f").arg(self.file()).args(arguments);
        Outcome::of(&mut command)?.ok().map(drop)
    }

    fn file(&self) -> PathBuf {
        self.cluster.directory().join("compose.yaml")
    }
}
