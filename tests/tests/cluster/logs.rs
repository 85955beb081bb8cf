//! Service logs, read with the docker client, slowly, and for longer than a task lives.

use crate::{
    fixture::{MEMBERS, Scene, cluster},
    managers::write,
};
use anyhow::ensure;
use shoal_common::effort::short_or_long;
use shoal_tests::{Cluster, Node, patiently, wait_for};
use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// Prints the host name twice a second.
const PRINT_HOST_NAME: &str =
    "trap 'exit 0' TERM; while :; do echo \"i am $(hostname)\"; sleep 0.5 & wait $!; done";

/// `docker service logs -f` and its output so far.
struct Follower {
    client: Child,
    text: Arc<Mutex<String>>,
}

impl Follower {
    fn start(node: &Node, service: &str) -> Follower {
        let mut docker = node.docker_command();
        docker.args(["service", "logs", "-f", "--raw", service]);
        Follower::run(docker)
    }

    fn run(mut command: Command) -> Follower {
        let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
        let (text, mut output) = (Arc::<Mutex<String>>::default(), client.stdout.take().unwrap());
        let printed = text.clone();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(read @ 1..) = output.read(&mut buffer) {
                printed.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..read]));
            }
        });
        Follower { client, text }
    }

    fn host_names(&self) -> BTreeSet<String> {
        let text = self.text.lock().unwrap();
        text.lines().filter_map(|line| line.strip_prefix("i am ")).map(str::to_owned).collect()
    }

    fn has_received(&self, count: usize) {
        wait_for("the lines of all tasks", patiently(), || {
            let hosts = self.host_names();
            ensure!(hosts.len() == count, "host names in the log: {hosts:?}");
            Ok(())
        })
        .unwrap();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.client.kill().ok();
        self.client.wait().ok();
    }
}

#[test]
fn a_service_s_log_goes_on_through_scaling_updates_and_restarts_on_any_node() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.service("log-talk", 0, &["--restart-delay", "0s"], &["sh", "-c", PRINT_HOST_NAME]);
    let mut follower = Follower::start(cluster.node(0), "log-talk");
    let mut named = cluster.node(0).shoal_command().unwrap();
    named.env("DOCKER_HOST", cluster.node(0).docker_host());
    named.args(["service", "logs", "-f", "log-talk"]);
    let named = Follower::run(named);
    thread::sleep(Duration::from_secs(1));
    scene.docker(&["service", "scale", "-d", "log-talk=3"]);
    cluster.wait_for_tasks("log-talk", 3, patiently()).unwrap();
    follower.has_received(3);
    wait_for("the names of tasks that are newer than the command", patiently(), || {
        let text = named.text.lock().unwrap();
        let slots = ["log-talk.1.", "log-talk.2.", "log-talk.3."];
        ensure!(slots.iter().all(|slot| text.lines().any(|l| l.starts_with(slot))), "{text}");
        Ok(())
    })
    .unwrap();
    scene.docker(&["service", "update", "-d", "--force", "--update-parallelism", "0", "log-talk"]);
    follower.has_received(6);
    let task = cluster.running_tasks("log-talk").unwrap().remove(0);
    let killing = cluster.exec(&task, "kill -TERM 1").unwrap();
    // The end of the container kills the shell, unless that has ended first.
    assert!(matches!(killing.status.code(), Some(0 | 137)), "{killing:?}");
    follower.has_received(7);
    assert!(follower.client.try_wait().unwrap().is_none(), "it has ended by itself");
    // Without -f the command ends after printing the whole log.
    let all = scene.docker(&["service", "logs", "--raw", "log-talk"]);
    let printed: BTreeSet<&str> = all.lines().collect();
    assert_eq!(printed.len(), 7, "{printed:?}");
}

/// Requests a log without reading the response.
fn pause(node: &Node, service: &str) -> UnixStream {
    let mut stream = UnixStream::connect(node.api_socket()).unwrap();
    let request = format!(
        "GET /v1.50/services/{service}/logs?stdout=1&follow=1 HTTP/1.1\r\nHost: docker\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn wanted(cluster: &Cluster, services: &[&str]) -> BTreeSet<String> {
    let tasks = services.iter().flat_map(|service| cluster.running_tasks(service).unwrap());
    tasks.map(|task| task.id).collect()
}

/// Lets clients stop reading a long log, which they request from `manager`. Other readers, writes
/// through the same manager, tasks and nodes must not be affected.
pub(super) fn pause_many_readers(cluster: &Cluster, manager: &Node) {
    const READERS: usize = 40;
    let mut scene = Scene::on(cluster);
    // Both logs are far longer than the buffers on their way, which count bytes. The newline counts.
    let (count, length): (usize, usize) = short_or_long((2_500, 1_000), (80_000, 65));
    let line = "x".repeat(length - 1);
    let much = format!(
        "yes {line} | head -n {count}; \
         trap 'exit 0' TERM; sleep 1000 & wait"
    );
    scene.begin("log-long", MEMBERS, &["--mode", "replicated"], &["sh", "-c", &much]);
    scene.service("log-other", MEMBERS, &[], &[]);
    scene.tasks("log-long", MEMBERS);
    let before = wanted(cluster, &["log-long", "log-other"]);
    let readers: Vec<UnixStream> = (0..READERS).map(|_| pause(manager, "log-long")).collect();
    // Longer than the timeout after which a node is down.
    thread::sleep(Duration::from_secs(4));
    scene.remove_at_end("log-write");
    let (status, body) = write(manager, "log-write").unwrap();
    assert_eq!(status, 201, "{body}");
    let docker = |args: &[&str]| manager.docker(args).unwrap().ok().unwrap();
    wait_for("the whole log", patiently(), || {
        let text = docker(&["service", "logs", "--raw", "log-long"]);
        let (lines, bytes) = (text.lines().count(), text.len() + 1);
        ensure!((lines, bytes) == (MEMBERS * count, MEMBERS * count * length), "{lines}, {bytes}");
        Ok(())
    })
    .unwrap();
    drop(readers);
    assert_eq!(wanted(cluster, &["log-long", "log-other"]), before);
    let nodes = docker(&["node", "ls", "--format", "{{.Status}}"]);
    assert!(nodes.lines().all(|status| status == "Ready"), "{nodes}");
}

/// The client fails like Docker's would, as a log without the lines of an unreachable node is
/// incomplete.
#[test]
fn a_log_without_the_lines_of_a_node_that_is_away_ends_with_an_error() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let global = ["--mode", "global"];
    let args = ["service", "create", "-d", "--name", "log-away"];
    scene.remove_at_end("log-away");
    let command = ["sh", "-c", "echo here; trap 'exit 0' TERM; sleep 1000 & wait"];
    scene.docker(&[&args[..], &global, &[shoal_tests::WEB_IMAGE], &command].concat());
    cluster.wait_for_tasks("log-away", MEMBERS, patiently()).unwrap();
    cluster.cut(2).unwrap();
    let mut down = || {
        let nodes = cluster.node(0).docker(&["node", "ls", "--format", "{{.Status}}"])?.ok()?;
        ensure!(nodes.lines().any(|status| status == "Down"), "{nodes}");
        Ok(())
    };
    wait_for("the node to be missed", patiently(), &mut down).unwrap();
    let read = cluster.node(0).docker(&["service", "logs", "--raw", "log-away"]).unwrap();
    cluster.heal(2).unwrap();
    assert_eq!(read.status.code(), Some(1));
    let printed = read.message().unwrap();
    assert!(
        printed.contains("Error grabbing logs") && printed.contains("is not available"),
        "{printed}"
    );
    wait_for("the node to be back", patiently(), || {
        let nodes = cluster.node(0).docker(&["node", "ls", "--format", "{{.Status}}"])?.ok()?;
        ensure!(nodes.lines().all(|status| status == "Ready"), "{nodes}");
        Ok(())
    })
    .unwrap();
    cluster.wait_for_tasks("log-away", MEMBERS, patiently()).unwrap();
}
