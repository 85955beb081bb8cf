//! Events of cluster objects, as shown by the real docker client, on the managers' cluster.

use super::managers::{MANAGERS, Writes, cluster, leader, whole};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::{Cluster, Node, WEB_IMAGE, patiently, wait_for};
use std::{
    fs,
    path::PathBuf,
    process::{Child, Stdio},
    time::Duration,
};

/// How long to wait for an event before the next attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// `docker events` in the background.
struct Listener {
    child: Child,
    output: PathBuf,
}

impl Listener {
    /// Returns when the client receives events.
    fn start(cluster: &Cluster, index: usize) -> Self {
        let node = cluster.node(index);
        let output = cluster.directory().join(format!("events-{}", node.name()));
        let file = fs::File::create(&output).unwrap();
        let mut docker = node.docker_command();
        docker.args(["events", "--format", "json", "--filter", "scope=swarm"]);
        let child = docker.stdin(Stdio::null()).stdout(file).spawn().unwrap();
        let listener = Self { child, output };
        probe(node, || listener.find("secret", "create", "mgr-event-probe").map(drop));
        listener
    }

    fn events(&self) -> Vec<Value> {
        let text = fs::read_to_string(&self.output).unwrap();
        // The last line may be incomplete.
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Returns the attributes of the first event that matches.
    fn find(&self, kind: &str, action: &str, name: &str) -> anyhow::Result<Value> {
        self.find_with(kind, action, name, |_| true)
    }

    fn find_with(
        &self,
        kind: &str,
        action: &str,
        name: &str,
        also: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let events = self.events();
        let attributes = |event: &Value| event["Actor"]["Attributes"].clone();
        let found = events.iter().find(|event| {
            (&event["Type"], &event["Action"]) == (&kind.into(), &action.into())
                && attributes(event)["name"] == name
                && also(&attributes(event))
        });
        found
            .map(attributes)
            .with_context(|| format!("no {kind} {action} of {name} in {events:#?}"))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Creates and removes secrets until an event is seen. The daemon does not report changes from
/// before its first query.
fn probe(node: &Node, seen: impl Fn() -> anyhow::Result<()>) {
    wait_for("the first event", patiently(), || {
        node.docker(&["secret", "create", "mgr-event-probe", "/etc/hostname"])?.ok()?;
        let result = wait_for("the event", ATTEMPT_TIMEOUT, &seen);
        node.docker(&["secret", "rm", "mgr-event-probe"])?.ok()?;
        result
    })
    .unwrap();
}

#[test]
fn every_manager_tells_what_happens_in_the_cluster_and_one_that_restarts_tells_nothing_twice() {
    let cluster = cluster();
    let first = leader(&cluster, 0).unwrap();
    let (manager, other) = (cluster.node(first), (first + 1) % MANAGERS);
    let third = cluster.node(MANAGERS - first - other);
    let listener = Listener::start(&cluster, other);
    let docker = |args: &[&str]| manager.docker(args).unwrap().ok().unwrap();
    docker(&["secret", "create", "mgr-event-key", "/etc/hostname"]);
    docker(&["config", "create", "mgr-event-conf", "/etc/hostname"]);
    docker(&["network", "create", "-d", "overlay", "mgr-event-net"]);
    let name = ["--name", "mgr-event-web", "--replicas", "1", WEB_IMAGE];
    docker(&[&["service", "create", "-d"][..], &name].concat());
    docker(&["service", "scale", "-d", "mgr-event-web=3"]);
    docker(&["service", "rm", "mgr-event-web"]);
    docker(&["secret", "rm", "mgr-event-key"]);
    docker(&["config", "rm", "mgr-event-conf"]);
    docker(&["network", "rm", "mgr-event-net"]);
    wait_for("all events", patiently(), || {
        for (kind, name) in [
            ("secret", "mgr-event-key"),
            ("config", "mgr-event-conf"),
            ("network", "mgr-event-net"),
            ("service", "mgr-event-web"),
        ] {
            listener.find(kind, "create", name)?;
            listener.find(kind, "remove", name)?;
        }
        let scaled =
            |reported: &Value| reported["replicas.old"] == "1" && reported["replicas.new"] == "3";
        listener.find_with("service", "update", "mgr-event-web", scaled)
    })
    .unwrap();
    // Another manager becomes leader, and a node goes down.
    let writes = Writes::sparse("mgr-event");
    let reported = writes.during(&cluster, &[other], || {
        manager.kill_daemon()?;
        let reported = wait_for("the events of the loss", patiently(), || {
            let lost = |reported: &Value| {
                reported["leader.old"] == "true" && reported["leader.new"] == "false"
            };
            listener.find_with("node", "update", manager.name(), lost)?;
            let down = |reported: &Value| {
                reported["state.old"] == "ready" && reported["state.new"] == "down"
            };
            listener.find_with("node", "update", manager.name(), down)
        });
        manager.start_daemon()?;
        reported
    });
    reported.unwrap();
    whole(&cluster);
    writes.check(&cluster);
    // A container that is still stopping would cause new events after the restart.
    wait_for("the removal of the service's containers", patiently(), || {
        let left = third.docker(&["ps", "-aq", "--filter", "name=mgr-event-web"])?.ok()?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
    .unwrap();
    // A restarted manager applies its whole log again.
    third.restart_daemon().unwrap();
    whole(&cluster);
    let past = [
        "events",
        "--since",
        "1h",
        "--until=-1s",
        "--format",
        "{{.Type}} {{.Actor.Attributes.name}}",
    ];
    let since = || third.docker(&past)?.ok();
    probe(third, || {
        let reported = since()?;
        ensure!(reported.contains("secret mgr-event-probe"), "{reported}");
        Ok(())
    });
    let reported = since().unwrap();
    let old = |line: &&str| line.contains("mgr-event-") && !line.contains("mgr-event-probe");
    assert_eq!(reported.lines().filter(old).collect::<Vec<_>>(), Vec::<&str>::new());
    // A worker has the events of its own objects.
    let worker = cluster.node(MANAGERS);
    let of_cluster = ["events", "--since", "1h", "--until=-1s", "--filter", "scope=swarm"];
    assert_eq!(worker.docker(&of_cluster).unwrap().ok().unwrap(), "");
}

#[test]
fn a_manager_that_is_demoted_ends_its_streams() {
    let cluster = cluster();
    let lead = leader(&cluster, 0).unwrap();
    let other = (lead + 1) % MANAGERS;
    let name = cluster.node(other).name();
    let mut listener = Listener::start(&cluster, other);
    let docker = |args: &[&str]| cluster.node(lead).docker(args).unwrap().ok().unwrap();
    docker(&["node", "demote", name]);
    wait_for("the stream to end", patiently(), || {
        listener.child.try_wait()?.map(drop).context("it still listens")
    })
    .unwrap();
    docker(&["node", "promote", name]);
    whole(&cluster);
}
