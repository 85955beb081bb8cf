//! cAdvisor on a node, which finds Shoal's containers at Docker's paths.

use crate::fixture::{SPARE, cluster};
use anyhow::ensure;
use shoal_tests::{Node, WEB_IMAGE, metric_series, patiently, provided, wait_for};
use std::{
    path::Path,
    process::{Child, Stdio},
};

const PORT: &str = "8090";
const CONTAINERS: [&str; 2] = ["cad-earlier", "cad-later"];

/// cAdvisor on a node. Dropping the value ends it, and removes the containers.
struct Cadvisor<'a> {
    node: &'a Node,
    child: Child,
}

impl<'a> Cadvisor<'a> {
    fn start(program: &Path, node: &'a Node) -> Cadvisor<'a> {
        let mut command = node.command(program);
        command.args(["--listen_ip=127.0.0.1", "--port", PORT, "--housekeeping_interval=200ms"]);
        // It reads the control groups of the whole machine. Others than containers are ignored.
        command.arg("--docker_only");
        let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Cadvisor { node, child: quiet.spawn().unwrap() }
    }

    /// Waits until this metric of a container is known.
    fn wait_for(&self, metric: &str, container: &str) {
        let url = format!("http://127.0.0.1:{PORT}/metrics");
        let labels = [("name", container), ("image", WEB_IMAGE)];
        wait_for(&format!("{metric} of {container}"), patiently(), || {
            let metrics = self.node.http_get(&url)?.body;
            ensure!(!metric_series(&metrics, metric, &labels)?.is_empty(), "there is none");
            Ok(())
        })
        .unwrap();
    }
}

impl Drop for Cadvisor<'_> {
    fn drop(&mut self) {
        // Best effort: the cluster's guardian ends remaining processes.
        self.child.kill().ok();
        self.child.wait().ok();
        self.node.docker(&[&["rm", "-f"][..], &CONTAINERS].concat()).ok();
    }
}

#[test]
fn cadvisor_measures_containers_by_name_as_soon_as_they_run() {
    let Some(program) = provided("SHOAL_CADVISOR", "cAdvisor") else { return };
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let run = |name: &str| node.docker(&["run", "-d", "--name", name, WEB_IMAGE]).unwrap().ok();
    run(CONTAINERS[0]).unwrap();
    let cadvisor = Cadvisor::start(&program, node);
    for metric in [
        "container_memory_usage_bytes",
        "container_cpu_usage_seconds_total",
        "container_network_receive_bytes_total",
        "container_fs_usage_bytes",
    ] {
        cadvisor.wait_for(metric, CONTAINERS[0]);
    }
    // It looks for containers that it has missed only once a minute.
    run(CONTAINERS[1]).unwrap();
    cadvisor.wait_for("container_memory_usage_bytes", CONTAINERS[1]);
}
