//! A node as a replacement for a Docker host, for containers that mount parts of the host.

use crate::fixture::{Scene, cluster};
use anyhow::ensure;
use shoal_tests::{Cluster, Node, Outcome, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};

/// cAdvisor reads these files to measure how much a container has written.
const WRITTEN: &str = "cd /var/lib/docker/image/overlay2/layerdb/mounts/$1 && \
     cat /var/lib/docker/overlay2/$(cat mount-id)/diff/written";

/// Runs the docker client with the socket that a container has mounted.
fn ask(node: &Node, task: &RunningTask, args: &[&str]) -> anyhow::Result<String> {
    let socket = format!("unix:///proc/{}/root/var/run/docker.sock", task.pid);
    Outcome::of(node.docker_command().env("DOCKER_HOST", socket).args(args))?.ok()
}

#[test]
fn a_container_finds_its_nodes_socket_logs_and_files_at_dockers_paths() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = [
        "--mount",
        "type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock",
        "--mount",
        "type=bind,source=/var/lib/docker,target=/var/lib/docker,readonly",
    ];
    let command =
        ["sh", "-c", "echo said; echo here >/written; trap 'exit 0' TERM; sleep 1000 & wait"];
    let task = scene.service("host-paths", 1, &options, &command).remove(0);
    let node = cluster.node(task.node);
    let format = "{{.Name}} {{.DockerRootDir}}";
    let info = ask(node, &task, &["info", "--format", format]).unwrap();
    assert_eq!(info, format!("{} /var/lib/docker", node.name()));

    let inside = |cluster: &Cluster, script: &str| {
        let command = ["exec", &task.container, "sh", "-ec", script, "sh", &task.container];
        cluster.node(task.node).docker(&command)?.ok()
    };
    let log = "cat /var/lib/docker/containers/$1/$1-json.log";
    wait_for("the log", patiently(), || {
        let log = inside(&cluster, log)?;
        ensure!(log.contains(r#""log":"said\n""#), "{log}");
        Ok(())
    })
    .unwrap();
    assert_eq!(inside(&cluster, WRITTEN).unwrap(), "here");

    // The restarted daemon creates a new socket.
    node.restart_daemon().unwrap();
    assert_eq!(ask(node, &task, &["info", "--format", format]).unwrap(), info);
    node.kill_daemon().unwrap();
    node.start_daemon().unwrap();
    assert_eq!(ask(node, &task, &["info", "--format", format]).unwrap(), info);
}

#[test]
fn a_host_without_a_network_is_a_swarm_of_its_own() {
    let cluster = Cluster::builder().nodes(1).start().unwrap();
    let node = cluster.node(0);
    for family in ["-4", "-6"] {
        node.run(&["ip", family, "route", "flush", "default"]).unwrap().ok().unwrap();
    }
    node.docker(&["swarm", "init", "--advertise-addr", "127.0.0.1"]).unwrap().ok().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let create = ["service", "create", "-d", "--name", "alone", "-p", "8080:80", WEB_IMAGE];
    node.docker(&create).unwrap().ok().unwrap();
    wait_for("its page", patiently(), || {
        let answer = node.http_get("http://127.0.0.1:8080/")?;
        ensure!(answer.status == 200, "{}", answer.status);
        Ok(())
    })
    .unwrap();
    assert!(cluster.remove().0.is_empty());
}
