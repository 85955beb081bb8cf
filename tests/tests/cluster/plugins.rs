//! Volume plugins on a node, used through the real docker client.

use crate::fixture::{Scene, cluster, own_swarm, sh};
use anyhow::ensure;
use shoal_tests::{Node, patiently, wait_for};
use std::{
    fs,
    os::unix::net::UnixListener,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};

/// Where a daemon looks for plugins. Each node has its own `/run`.
const DIRECTORY: &str = "/run/docker/plugins";

/// The socket of a plugin on a node. Dropping the value removes the file.
struct Socket(PathBuf);

impl Socket {
    fn on(node: &Node, plugin: &str) -> Socket {
        let directory = PathBuf::from(format!("/proc/{}/root{DIRECTORY}", node.holder()));
        fs::create_dir_all(&directory).unwrap();
        Socket(directory.join(format!("{plugin}.sock")))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Best effort: the plugin may have removed it.
        fs::remove_file(&self.0).ok();
    }
}

/// `rclone serve docker` on a node. Dropping the value ends it.
struct Rclone {
    child: Child,
    _socket: Socket,
}

impl Rclone {
    fn start(node: &Node, directory: &Path) -> Rclone {
        let socket = Socket::on(node, "rclone");
        let mut command = node.command("rclone");
        command.args(["serve", "docker", "--config", "/dev/null"]);
        command.arg("--socket-addr").arg(format!("{DIRECTORY}/rclone.sock"));
        command.arg("--base-dir").arg(directory.join("mounts"));
        command.arg("--cache-dir").arg(directory.join("cache"));
        let child = command.stdin(Stdio::null()).spawn().unwrap();
        Rclone { child, _socket: socket }
    }
}

impl Drop for Rclone {
    fn drop(&mut self) {
        // Best effort: the cluster's guardian ends remaining processes.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Waits until `service ps` contains these words.
fn wait_for_error(scene: &Scene<'_>, service: &str, words: &str) {
    let ps = ["service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", service];
    wait_for("the error of the task", patiently(), || {
        let shown = scene.cluster.node(0).docker(&ps)?.ok()?;
        ensure!(shown.contains(words), "{shown}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_task_runs_where_its_volume_s_plugin_is_and_reads_its_files() {
    let cluster = cluster();
    let node = cluster.node(1);
    let directory = cluster.directory().join("rclone");
    for name in ["far", "mounts", "cache"] {
        fs::create_dir_all(directory.join(name)).unwrap();
    }
    fs::write(directory.join("far/note"), "from afar").unwrap();
    let _rclone = Rclone::start(node, &directory);
    let mut scene = Scene::on(&cluster);
    let remote = directory.join("far").display().to_string();
    let mount = |name: &str, option: &str| {
        format!(
            "type=volume,volume-driver=rclone,src={name},dst=/far,volume-opt=remote={remote}{option}"
        )
    };
    // The task waits until the node has reported its new driver.
    let options = ["--mount", &mount("plugin-far", "")];
    let task = scene.service("plugin-web", 1, &options, &[]).remove(0);
    assert_eq!(task.node, 1);
    assert_eq!(cluster.exec(&task, "cat /far/note").unwrap().ok().unwrap(), "from afar");

    let odd = mount("plugin-odd", ",volume-opt=colour=red");
    scene.begin("plugin-odd", 1, &["--restart-condition", "none", "--mount", &odd], &[]);
    wait_for_error(&scene, "plugin-odd", "unsupported backend option \"colour\"");

    scene.docker(&["service", "rm", "plugin-web"]);
    wait_for("the volume to be free", patiently(), || {
        node.docker(&["volume", "rm", "plugin-far"])?.ok()
    })
    .unwrap();
}

#[test]
fn a_single_replica_that_is_cut_off_stops_writing_before_its_successor_starts() {
    let cluster = own_swarm(3);
    let manager = cluster.node(0);
    let storage = cluster.directory().join("storage");
    fs::create_dir(&storage).unwrap();
    let _plugins = [1, 2].map(|index| {
        Rclone::start(cluster.node(index), &cluster.directory().join(format!("rclone{index}")))
    });
    // The names of the files, in their order, show who wrote when.
    let writers = || -> Vec<String> {
        let entries = fs::read_dir(&storage).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names = Vec::from_iter(entries.map(|name| name.into_string().unwrap()));
        names.sort();
        let hosts = names.iter().filter_map(|name| name.split_once('.')).map(|(_, host)| host);
        let mut hosts = Vec::from_iter(hosts.filter(|host| !host.contains('.')).map(str::to_owned));
        hosts.dedup();
        hosts
    };
    let create = format!(
        "shoal service create -q --name db --no-resolve-image --hostname '{{{{.Node.Hostname}}}}' \
         --mount volume-driver=rclone,src=rows,dst=/far,volume-opt=remote={} shoal-web:1 \
         sh -c 'while :; do echo row >/far/$(date +%s).$(hostname); sleep 0.5; done'",
        storage.display()
    );
    sh(manager, &create);
    let place = sh(manager, "shoal service ps --format '{{.Node}}' db");
    let first = if place == "node2" { 1 } else { 2 };
    wait_for("the lease", patiently(), || {
        ensure!(manager.logs().contains("confirmed: {\"slot:"));
        Ok(())
    })
    .unwrap();
    cluster.cut(first).unwrap();
    wait_for("the successor", patiently() + Duration::from_secs(60), || {
        ensure!(writers().len() > 1);
        Ok(())
    })
    .unwrap();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(writers().len(), 2, "{:?}", writers());
}

#[test]
fn a_plugin_that_never_answers_gets_no_task_and_is_named_by_its_node() {
    let cluster = cluster();
    let node = cluster.node(0);
    let socket = Socket::on(node, "mute");
    // The kernel accepts connections, and no program reads from them.
    let _listener = UnixListener::bind(&socket.0).unwrap();
    let mut scene = Scene::on(&cluster);
    let mount = "type=volume,volume-driver=mute,src=plugin-mute,dst=/data";
    scene.begin("plugin-mute", 1, &["--mount", mount], &[]);
    wait_for_error(&scene, "plugin-mute", "no suitable node (missing plugin on 3 nodes)");
    let listed = node.shoal(&["volume", "ls"]).unwrap();
    let warning = "plugin \"mute\": no response to Plugin.Activate within 3 s";
    assert!(listed.stderr.contains(warning), "{listed:?}");
}
