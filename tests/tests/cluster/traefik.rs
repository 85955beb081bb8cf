//! The real Traefik in front of a service, configured by labels in a stack file.

use crate::fixture::cluster;
use anyhow::ensure;
use serde_json::json;
use shoal_images::testimage::{busybox_layer, docker_archive};
use shoal_tests::{Cluster, Load, Page, busybox, patiently, provided, wait_for};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

pub(crate) const IMAGE: &str = "traefik:3";
const PORT: u16 = 8131;
const STACK: &str = "edge";

/// Of the C library, Traefik's program needs only the loader.
const LOADERS: [&str; 2] = ["/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];

fn file(program: &Path, release: u32) -> String {
    let program = program.display();
    format!(
        r#"version: "3.8"
services:
  proxy:
    image: {IMAGE}
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network={STACK}_public
      - --providers.swarm.refreshseconds=1
      - --entrypoints.web.address=:80
    ports:
      - "{PORT}:80"
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - {program}:/usr/bin/traefik:ro
    networks: [public]
    deploy:
      placement:
        constraints: [node.role == manager]
  web:
    image: shoal-web:1
    environment:
      RELEASE: "{release}"
    networks: [public]
    deploy:
      replicas: 3
      update_config:
        order: start-first
      labels:
        traefik.enable: "true"
        traefik.swarm.lbswarm: "true"
        traefik.http.routers.web.rule: PathPrefix(`/`)
        traefik.http.services.web.loadbalancer.server.port: "80"
networks:
  public:
    driver: overlay
"#
    )
}

/// Returns an image like Traefik's own: the program is the entry point, and the arguments are the
/// command. The program has to be mounted, as it takes seconds to pack and load.
pub(crate) fn image() -> Vec<u8> {
    let mut files = Vec::new();
    for loader in LOADERS.iter().filter(|path| Path::new(path).exists()) {
        files.push((loader[1..].to_owned(), fs::read(loader).unwrap(), 0o755));
    }
    let files: Vec<(&str, &[u8], u32)> =
        files.iter().map(|(name, content, mode)| (name.as_str(), &content[..], *mode)).collect();
    let layer = busybox_layer(busybox().unwrap(), &files).unwrap();
    docker_archive(IMAGE, json!({ "Entrypoint": ["/usr/bin/traefik"] }), &[layer]).unwrap()
}

/// The stack with this program of Traefik. It is removed even after a failed test.
struct Deployed<'a>(&'a Cluster, PathBuf);

impl Deployed<'_> {
    fn deploy(&self, release: u32) {
        let path = self.0.directory().join("traefik.yml");
        let path = path.to_str().unwrap();
        fs::write(path, file(&self.1, release)).unwrap();
        let args = ["stack", "deploy", "--resolve-image", "never", "-c", path, STACK];
        self.0.node(0).docker(&args).unwrap().ok().unwrap();
    }
}

impl Drop for Deployed<'_> {
    fn drop(&mut self) {
        self.0.node(0).docker(&["stack", "rm", STACK]).ok();
    }
}

#[test]
fn traefik_finds_a_service_by_its_labels_and_loses_no_request_while_it_is_updated() {
    let Some(program) = provided("SHOAL_TRAEFIK", "a stack with Traefik in front") else { return };
    let cluster = cluster();
    let archive = cluster.directory().join("traefik.tar");
    fs::write(&archive, image()).unwrap();
    let load = ["load", "-i", archive.to_str().unwrap()];
    cluster.node(0).docker(&load).unwrap().ok().unwrap();
    fs::remove_file(archive).unwrap();

    let stack = Deployed(&cluster, program);
    stack.deploy(1);
    let url = format!("http://{}:{PORT}/", cluster.node(1).addr());
    let tasks = |release: u32| -> anyhow::Result<BTreeSet<String>> {
        let wanted = format!("RELEASE={release}");
        let mut names = BTreeSet::new();
        for task in cluster.running_tasks(&format!("{STACK}_web"))? {
            let variables = cluster.exec(&task, "env")?.ok()?;
            ensure!(variables.lines().any(|line| line == wanted), "{} is older", task.id);
            names.insert(cluster.exec(&task, "hostname")?.ok()?);
        }
        ensure!(names.len() == 3, "{names:?} run");
        Ok(names)
    };
    let serves = |release: u32| -> anyhow::Result<()> {
        let (mut left, mut request_count) = (tasks(release)?, 0);
        while !left.is_empty() {
            let page = cluster.client(0).http_get(&url)?;
            ensure!(page.status == 200, "Traefik answers {}: {}", page.status, page.body);
            left.remove(&Page::parse(&page.body)?.task);
            request_count += 1;
            ensure!(request_count < 200, "{left:?} get no requests");
        }
        Ok(())
    };
    wait_for("Traefik to give requests to all tasks", patiently(), || serves(1)).unwrap();

    let load = Load::from_host(cluster.client(0), 2, 100, std::slice::from_ref(&url)).unwrap();
    stack.deploy(2);
    wait_for("Traefik to give requests to the new tasks", patiently(), || serves(2)).unwrap();
    let requests = load.stop().unwrap();
    assert_eq!(requests.lost, 0, "{requests:?}");

    // Traefik still has the old daemon's socket. New routes after this show that it uses the new
    // daemon's socket.
    cluster.node(0).restart_daemon().unwrap();
    stack.deploy(3);
    wait_for("Traefik to see it all with another daemon", patiently(), || serves(3)).unwrap();
}
