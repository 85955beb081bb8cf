//! One source file changes in an image of 300 MB. A laptop brings it to three nodes over a slow link: by
//! `stack deploy --build`, and by a build of its own, a push to a registry beside the nodes and an update.

use super::registry::Registry;
use crate::{
    control::{self, until},
    report::{Aim, Row, median},
};
use anyhow::ensure;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::Value;
use shoal_tests::{Cluster, Node};
use std::{fs, time::Instant};

const NODES: usize = 3;
const LINK_MBIT: u32 = 50;
/// The sources are random bytes, so that compression favours no side.
const FILES: usize = 200;
const FILE_BYTES: usize = 10_000;
const STACK: &str =
    "services: { web: { build: ., deploy: { mode: global, update_config: { parallelism: 0 } } } }";

struct Laptop<'a> {
    node: &'a Node,
    manager: &'a Node,
    /// Directs `shoal` to the manager, and defines `docker` and `buildah` for this host.
    preamble: String,
    random: StdRng,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(NODES + 1).clients(1).start()?;
    cluster.form_swarm(NODES)?;
    let registry = Registry::start(&cluster)?;
    let mut laptop = Laptop::new(&cluster, &registry)?;
    let (mut ours, mut pushes, mut sent, mut layers) = Default::default();
    laptop.sh(&format!(
        "shoal service create -q --name peer --mode global --update-parallelism 0 {}",
        registry.image
    ))?;
    Registry::slow_down(laptop.node, LINK_MBIT)?;
    // The first round fills the caches.
    for round in 0..=runs {
        let image = format!("{}/bench/app:{round}", registry.address);
        let built =
            laptop.release("shop_web", "shoal stack deploy -d -q --build -c compose.yml shop")?;
        let pushed = laptop.release(
            "peer",
            &format!(
                "buildah build -q --layers --tls-verify=false -t {image} .
                 buildah push -q --tls-verify=false {image}; shoal service update -d --image {image} peer"
            ),
        )?;
        let (bytes, layer) = laptop.send()?;
        let figures: [(&mut Vec<f64>, f64); 4] =
            [(&mut ours, built), (&mut pushes, pushed), (&mut sent, bytes), (&mut layers, layer)];
        for (all, figure) in figures {
            all.extend((round > 0).then_some(figure));
        }
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(vec![
        Row {
            what: format!(
                "one file changed in 300 MB, link of {LINK_MBIT} Mbit/s, until {NODES} nodes run it \
                 (peer: build, push, service update)"
            ),
            unit: "s",
            ours: median(ours)?,
            aim: Aim::RatioAtMost { peer: median(pushes)?, most: 1.0 },
        },
        Row {
            what: "image send of that change, on the wire (peer: the files of the layer)"
                .to_owned(),
            unit: "kB",
            ours: median(sent)?,
            aim: Aim::RatioAtMost { peer: median(layers)?, most: 1.1 },
        },
    ])
}

impl<'a> Laptop<'a> {
    fn new(cluster: &'a Cluster, registry: &Registry) -> anyhow::Result<Self> {
        let (node, manager) = (cluster.node(NODES), cluster.node(0));
        registry.allow(cluster)?;
        let insecure = ["--insecure-registry", &registry.address, "--no-proxy", registry.host()];
        manager.serve_tls(&insecure)?;
        cluster.wait_until_ready(NODES)?;
        let without_network = ["--iptables=false", "--bridge=none"];
        let socket = node.start_dockerd_beside(&control::directory()?, &without_network)?;
        let preamble = format!(
            r#"mkdir -p app/src bin; ln -sf "$(type -P "${{SHOAL_DOCKER:-docker}}")" bin/docker; cd app
            export PATH=$HOME/bin:$PATH DOCKER_HOST=unix://{} DOCKER_BUILDKIT=0 no_proxy='*'
            shoal() {{ "$SHOAL" -H tcp://{}:2376 --tlsverify --tlscacert {tls}/ca.pem \
                --tlscert {tls}/cert.pem --tlskey {tls}/key.pem "$@"; }}
            buildah() {{ command buildah --root ~/buildah --runroot ~/buildah-run "$@"; }}"#,
            socket.display(),
            manager.addr(),
            tls = manager.data_root().join("tls").display(),
        );
        let mut laptop = Laptop { node, manager, preamble, random: StdRng::seed_from_u64(1) };
        laptop.sh(&format!(
            "printf 'FROM {}\\nCOPY src /app\\n' >Dockerfile; echo '{STACK}' >compose.yml",
            registry.image
        ))?;
        (0..FILES).try_for_each(|file| laptop.write(file))?;
        // Docker's daemon is kept from all registries here, so it gets the base as a file.
        laptop.sh(&format!(
            "skopeo --insecure-policy copy -q --src-tls-verify=false docker://{0} docker-archive:../base.tar:{0}
             docker load -q -i ../base.tar; rm ../base.tar",
            registry.image
        ))?;
        Ok(laptop)
    }

    fn sh(&self, script: &str) -> anyhow::Result<String> {
        self.node.shell(&format!("{}\n{script}", self.preamble))?.ok()
    }

    fn write(&mut self, file: usize) -> anyhow::Result<()> {
        let mut content = vec![0; FILE_BYTES];
        self.random.fill(&mut content[..]);
        Ok(fs::write(self.node.data_root().join(format!("app/src/{file}")), content)?)
    }

    /// Changes a file, and returns the seconds from the script's start until all tasks are new.
    fn release(&mut self, service: &str, script: &str) -> anyhow::Result<f64> {
        self.write(0)?;
        let (before, start) = (self.running(service).unwrap_or_default(), Instant::now());
        self.sh(script)?;
        until("new tasks on all nodes", start, || {
            let new = self.running(service)?.into_iter().filter(|id| !before.contains(id)).count();
            ensure!(new == NODES, "{new} run");
            Ok(())
        })
    }

    fn running(&self, service: &str) -> anyhow::Result<Vec<Value>> {
        let path = format!("/tasks?filters=%7B%22service%22:%5B%22{service}%22%5D%7D");
        let tasks: Vec<Value> = serde_json::from_str(&self.manager.api("GET", &path, "")?.body)?;
        let running = tasks.into_iter().filter(|task| task["Status"]["State"] == "running");
        Ok(running.map(|task| task["ID"].clone()).collect())
    }

    /// Changes a file and sends Docker's image. Returns the kB that have left this host, and the layer's.
    fn send(&mut self) -> anyhow::Result<(f64, f64)> {
        self.write(0)?;
        self.sh("docker build -q -t sent:1 .")?;
        let counter =
            || anyhow::Ok(self.sh("awk '/eth0:/ { print $10 }' /proc/net/dev")?.parse::<f64>()?);
        let before = counter()?;
        self.sh("shoal image send sent:1")?;
        Ok(((counter()? - before) / 1e3, (FILES * FILE_BYTES) as f64 / 1e3))
    }
}
