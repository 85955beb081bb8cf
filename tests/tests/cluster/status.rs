//! Faults that are injected into real clusters, and what `shoal status` names. When they are over,
//! it names nothing. The table of all faults is a test of `shoal-decisions`.

mod advice;
mod coverage;
mod dead_host;
mod idle_paths;
mod of_managers;
mod outages;
mod remedies;
mod too_old;

pub(crate) use advice::advised;

use crate::fixture::{Scene, cluster, sh, sh_until};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_agent::nearly_full_disk;
use shoal_model::Timestamp;
use shoal_tests::{
    Cluster, Node, RequestLoop, WEB_IMAGE, metric_sum, patiently, wait_for, web_image,
};

/// Returns the answer of `shoal status`, whether the cluster is healthy or not.
fn status(node: &Node, options: &[&str]) -> anyhow::Result<Value> {
    let outcome = node.shoal(&[&["status", "--json"], options].concat())?;
    serde_json::from_str(&outcome.stdout).with_context(|| format!("{outcome:?}"))
}

/// Waits until a node names this fault of this object, and returns the finding.
pub(crate) fn named(
    node: &Node,
    options: &[&str],
    fault: &str,
    object: &str,
) -> anyhow::Result<Value> {
    wait_for(&format!("{fault} of {object}"), patiently(), || {
        let status = status(node, options)?;
        let findings = status["Findings"].as_array().context("no findings")?;
        let found = findings.iter().find(|f| f["Fault"] == fault && f["Object"] == object);
        found.cloned().with_context(|| format!("{status}"))
    })
}

/// Waits until nothing is wrong with the cluster any more. This machine's disk may really be full.
pub(crate) fn healthy(cluster: &Cluster) {
    let is_full = nearly_full_disk(cluster.directory(), Timestamp::default()).is_some();
    wait_for("a healthy cluster", patiently(), || {
        let status = status(cluster.node(0), &[])?;
        let findings = status["Findings"].as_array().context("no findings")?;
        let is_wrong = |finding: &Value| !is_full || finding["Fault"] != "disk-full";
        ensure!(!findings.iter().any(is_wrong), "{status}");
        Ok(())
    })
    .unwrap();
}

/// Service, replicas, options, command, fault.
type Case<'a> = (&'a str, usize, &'a [&'a str], &'a [&'a str], &'a str);

#[test]
fn services_that_do_not_run_are_named_with_their_cause() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("st-small", &["--subnet", "10.77.0.0/29"]);
    let soon = ["--restart-delay", "1s"];
    let unhealthy = ["--health-cmd", "false", "--health-interval", "1s", "--health-retries", "1"];
    let plugin = "type=volume,volume-driver=st-none,src=st,dst=/st";
    let cases: [Case<'_>; 7] = [
        ("st-loop", 1, &soon, &["sh", "-c", "exit 3"], "restart-loop"),
        ("st-never", 1, &soon, &["/no/such/program"], "never-starts"),
        ("st-sick", 1, &[&soon[..], &unhealthy].concat(), &[], "unhealthy"),
        ("st-nowhere", 1, &["--constraint", "node.labels.st==none"], &[], "no-suitable-node"),
        ("st-plugin", 1, &["--mount", plugin], &[], "plugin-missing"),
        ("st-full", 9, &["--network", "st-small"], &[], "addresses-exhausted"),
        ("st-port", 4, &["--publish", "mode=host,published=8199,target=80"], &[], "port-conflict"),
    ];
    for (name, replicas, options, command, _) in cases {
        scene.begin(name, replicas, options, command);
    }
    for name in ["st-image", "st-typo"] {
        scene.remove_at_end(name);
        let missing = ["service", "create", "-d", "--restart-delay=1s", "--update-monitor=100ms"];
        scene.docker(&[&missing[..], &["--name", name, "st-nowhere:1"]].concat());
    }
    let node = cluster.node(0);
    let faults = cases.map(|(name, .., fault)| (name, fault));
    for (name, fault) in faults.into_iter().chain([("st-image", "image-missing")]) {
        let finding = named(node, &[], fault, &format!("service {name}")).unwrap();
        assert!(finding["Remedy"].as_str().is_some_and(|remedy| !remedy.is_empty()), "{finding}");
        assert!(finding["SinceNano"].as_i64().is_some_and(|since| since > 0), "{finding}");
    }
    let text = node.shoal(&["status", "--all"]).unwrap().message().unwrap();
    assert!(text.contains("The cluster is not healthy"), "{text}");
    let explained = node.shoal(&["service", "explain", "st-nowhere"]).unwrap().ok().unwrap();
    assert!(explained.contains("it does not satisfy node.labels.st==none"), "{explained}");
    let critical = [("severity", "critical")];
    assert!(metric_sum(&node.metrics().unwrap(), "shoal_findings", &critical).unwrap() >= 1.0);
    advised(node, "image-missing", "service st-typo")
        .follow("shoal service update --image IMAGE *", &[("IMAGE", WEB_IMAGE)]);
    let missing = advised(node, "image-missing", "service st-image");
    sh(node, "shoal tag shoal-web:1 st-nowhere:1");
    missing.follow("shoal service update --force --with-registry-auth *", &[]);
    drop(scene);
    healthy(&cluster);
}

#[test]
fn an_update_that_stops_is_named() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.service("st-update", 2, &["--restart-delay", "1s", "--rollback-monitor=100ms"], &[]);
    let worse = ["service", "update", "-d", "--args", "sh -c 'exit 3'", "st-update"];
    scene.docker(&worse);
    let node = cluster.node(0);
    advised(node, "update-paused", "service st-update")
        .saying("non-zero exit (3)")
        .follow("shoal service rollback *", &[]);
    drop(scene);
    healthy(&cluster);
}

#[test]
fn a_task_whose_workers_are_killed_for_lack_of_memory_is_named_with_its_limit() {
    const MASTER: &str = "trap 'exit 0' TERM; dd if=/dev/zero of=/dev/null bs=200M count=1; \
                          sleep 1000 & wait";
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.begin(
        "st-oom",
        1,
        &["--limit-memory", "32M", "--update-monitor=100ms"],
        &["sh", "-c", MASTER],
    );
    scene.docker(&["run", "-d", "--name=st-alone", "--memory=32M", WEB_IMAGE, "sh", "-c", MASTER]);
    let finding = named(cluster.node(0), &[], "oom-kill", "service st-oom").unwrap();
    let what = finding["What"].as_str().unwrap();
    assert!(what.ends_with("killed 1 process in it; its memory limit is 32 MiB"), "{finding}");
    let task = scene.tasks("st-oom", 1).remove(0);
    let state = ["inspect", "-f", "{{.State.Running}} {{.State.OOMKilled}}", &task.container];
    assert_eq!(cluster.node(task.node).docker(&state).unwrap().ok().unwrap(), "true true");
    let size = [("SIZE", "300M")];
    advised(cluster.node(0), "oom-kill", "service st-oom")
        .follow("shoal service update --limit-memory SIZE *", &size);
    advised(cluster.node(0), "oom-kill", "container st-alone")
        .follow("shoal update --memory SIZE --memory-swap SIZE *", &size);
    scene.docker(&["rm", "-f", "st-alone"]);
    drop(scene);
    healthy(&cluster);
}

#[test]
fn a_task_that_refuses_connections_again_and_again_is_named() {
    // The container goes on without its server.
    const SERVER: &str = "trap 'exit 0' TERM; httpd -f -p 80 -h /www & echo $! >/tmp/server; \
                          while sleep 1; do :; done";
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("st-refused", &[]);
    scene.begin("st-closed", 2, &["--network", "st-refused"], &["sh", "-c", SERVER]);
    let probe = scene.probe("st-client", "st-refused");
    let closed = scene.tasks("st-closed", 2).remove(0);
    let ask = "timeout 5 wget -q -O /dev/null http://st-closed/";
    wait_for("an answer", patiently(), || cluster.exec(&probe, ask)?.ok()).unwrap();
    let requests = RequestLoop::start(&cluster, &probe, "http://st-closed/").unwrap();
    cluster.exec(&closed, "kill $(cat /tmp/server)").unwrap().ok().unwrap();
    let finding = named(cluster.node(0), &[], "backend-ejected", "service st-closed");
    cluster.exec(&closed, "httpd -p 80 -h /www").unwrap().ok().unwrap();
    healthy(&cluster);
    requests.stop().unwrap();
    let finding = finding.unwrap();
    let what = finding["What"].as_str().unwrap();
    assert!(what.contains("1 node avoided it"), "{finding}");
}

#[test]
fn tasks_keep_their_times_and_reasons_through_a_restart_of_their_daemon() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let node = cluster.node(0);
    let place = format!("node.hostname=={}", node.name());
    let options = ["--constraint", &place, "--restart-condition", "none"];
    let script = "trap 'exit 78' TERM; sleep 1000 & wait";
    let tasks = scene.service("st-ends", 3, &options, &["sh", "-c", script]);
    let status_of = |slot: usize, state: &str| {
        wait_for(state, patiently(), || {
            let path = format!("/tasks/{}", tasks[slot].id);
            let task: Value = serde_json::from_str(&node.api("GET", &path, "")?.body)?;
            ensure!(task["Status"]["State"] == state, "{task}");
            Ok(task["Status"].clone())
        })
        .unwrap()
    };
    let end =
        |slot: usize| node.run(&["kill", &tasks[slot].pid.to_string()]).unwrap().ok().unwrap();
    end(0);
    let before = [status_of(0, "failed"), status_of(1, "running")];
    node.kill_daemon().unwrap();
    end(2);
    node.start_daemon().unwrap();
    let unseen = status_of(2, "failed");
    let finished = ["inspect", "-f", "{{.State.FinishedAt}}", &tasks[2].container];
    assert_eq!(unseen["Timestamp"], node.docker(&finished).unwrap().ok().unwrap());
    assert_eq!(unseen["Err"], "task: non-zero exit (78)");
    assert_eq!([status_of(0, "failed"), status_of(1, "running")], before);
    drop(scene);
    healthy(&cluster);
}

#[test]
fn a_closed_port_and_a_link_with_a_smaller_mtu_are_named() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("st-app", &[]);
    scene.service("st-web", 3, &["--network", "st-app"], &[]);
    let (asked, faulty) = (cluster.node(0), cluster.node(2));
    let object = format!("node {}", faulty.name());
    let well = || {
        wait_for("healthy paths", patiently(), || asked.shoal(&["overlay", "check", "--all"])?.ok())
    };
    well().unwrap();
    // The node's datagrams to the others' overlay port are dropped. If only IPv4 were blocked, the
    // overlay would move to IPv6.
    let rule = |action: &str| {
        let rule = format!("rule {action} ipproto udp dport 51820 blackhole");
        faulty.shell(&format!("ip -6 {rule} && ip -4 {rule}"))?.ok()
    };
    rule("add").unwrap();
    let blocked = named(asked, &["--probe"], "port-blocked", &object);
    rule("del").unwrap();
    assert!(blocked.unwrap()["Remedy"].as_str().unwrap().contains("open port 51820/udp"));
    well().unwrap();

    cluster.narrow(2, 1_400).unwrap();
    let narrow = named(asked, &["--probe"], "small-mtu", &object);
    cluster.narrow(2, 1_500).unwrap();
    narrow.unwrap();
    well().unwrap();
    healthy(&cluster);
}

/// A cluster of one node, with its state on a small disk.
fn on_a_small_disk(init: &[&str]) -> (Cluster, String) {
    let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
    let node = cluster.node(0);
    let directory = node.data_root().display().to_string();
    let run = |command: &[&str]| node.run(command).unwrap().ok().unwrap();
    run(&["mkdir", "-p", &directory]);
    run(&["mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "disk", &directory]);
    node.start_daemon().unwrap();
    let addr = node.addr().to_string();
    let init = [&["init", "--advertise-addr", &addr], init].concat();
    let printed = node.shoal(&init).unwrap().ok().unwrap();
    assert!(printed.contains("shoal join SWMTKN-1-"), "{printed}");
    (cluster, directory)
}

#[test]
fn a_full_disk_is_named_until_there_is_room() {
    let (cluster, directory) = on_a_small_disk(&[]);
    cluster.expect_error("No space left on device");
    let node = cluster.node(0);
    let object = format!("node {}", node.name());
    cluster.load_image(&web_image().unwrap()).unwrap();
    sh(node, "shoal run shoal-web:1 dd if=/dev/zero of=/filler bs=1M count=30");
    sh(node, "cat /dev/zero >filler || true");
    sh_until(node, "shoal status", "is full");
    let full = advised(node, "disk-full", &object);
    assert_eq!(full.finding["Severity"], "critical", "{}", full.finding);
    full.follow("shoal system prune", &[]);
    wait_for("the finding to go", patiently(), || {
        let status = status(node, &[])?;
        let findings = status["Findings"].as_array().context("no findings")?;
        let of_disk = |f: &Value| f["What"].as_str().is_some_and(|what| what.contains(&directory));
        ensure!(!findings.iter().any(of_disk), "{status}");
        Ok(())
    })
    .unwrap();
    assert!(cluster.remove().0.is_empty());
}

#[test]
fn a_locked_manager_is_named_until_it_is_unlocked() {
    let (cluster, _) = on_a_small_disk(&["--autolock"]);
    let node = cluster.node(0);
    let object = format!("node {}", node.name());
    let key = node.docker(&["swarm", "unlock-key", "-q"]).unwrap().ok().unwrap();
    node.restart_daemon().unwrap();
    advised(node, "manager-locked", &object).answering(&key).follow("shoal swarm unlock", &[]);
    wait_for("the whole cluster's status", patiently(), || {
        ensure!(status(node, &[])?["Cluster"]["Nodes"] == 1, "only the node's own");
        Ok(())
    })
    .unwrap();
    assert!(cluster.remove().0.is_empty());
}

#[test]
fn a_host_whose_ports_or_addresses_are_taken_is_not_initialised() {
    let cluster = Cluster::builder().nodes(1).start().unwrap();
    let node = cluster.node(0);
    let listener =
        node.in_network(|| std::net::TcpListener::bind("0.0.0.0:2377").unwrap()).unwrap();
    let init = ["init", "--advertise-addr", &node.addr().to_string()];
    let refused = node.shoal(&init).unwrap().message().unwrap();
    assert!(refused.contains("another process uses port 2377/tcp"), "{refused}");
    drop(listener);
    let route = |action: &str| {
        node.run(&["ip", "route", action, "10.0.0.0/8", "dev", "eth0"]).unwrap().ok().unwrap();
    };
    route("add");
    let refused = node.shoal(&init).unwrap().message().unwrap();
    assert!(refused.contains("10.0.0.0/8 is in use on eth0"), "{refused}");
    route("del");
    node.shoal(&init).unwrap().ok().unwrap();
    healthy(&cluster);
    assert!(cluster.remove().0.is_empty());
}
