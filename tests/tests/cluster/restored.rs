//! Managers whose data is restored from a copy while containers continue to run. Each test has its
//! own cluster.

use anyhow::ensure;
use shoal_tests::{Cluster, Node, Outcome, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};
use std::collections::BTreeSet;

/// Number of changes after the copy. Each creates a new version of the state that nodes receive.
const CHANGES: usize = 40;
const PORT: u16 = 8140;

#[test]
fn nodes_obey_managers_that_were_put_back_from_a_copy_and_whose_state_is_older() {
    let cluster = Cluster::builder().nodes(3).clients(1).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
    docker(&["network", "create", "-d", "overlay", "kept-net"]).unwrap();
    let create = |name: &str, rest: &[&str]| {
        let fixed = ["service", "create", "-d", "--network", "kept-net", "--name", name];
        docker(&[&fixed[..], rest, &[WEB_IMAGE]].concat())
    };
    create("kept", &["--replicas", "3", "-p", &format!("{PORT}:80")]).unwrap();
    let before = cluster.wait_for_tasks("kept", 3, patiently()).unwrap();
    create(
        "replaced",
        &["--replicas=3", "--update-parallelism=0", "--update-monitor=500ms", "--restart-delay=0s"],
    )
    .unwrap();
    cluster.wait_for_tasks("replaced", 3, patiently()).unwrap();

    let all = |action: fn(&Node) -> anyhow::Result<()>| {
        cluster.nodes().iter().for_each(|node| action(node).unwrap());
    };
    // Copies the data of the manager and of one worker. The other worker keeps its newer state.
    let copy = |from: &str, to: &str| {
        for node in &cluster.nodes()[..2] {
            let path = |name: &str| node.data_root().join(name).display().to_string();
            node.run(&["rm", "-rf", &path(to)]).unwrap().ok().unwrap();
            node.run(&["cp", "-a", &path(from), &path(to)]).unwrap().ok().unwrap();
        }
    };
    all(|node| node.stop_daemon());
    copy("swarm", "copy");
    all(|node| node.start_daemon());
    wait_for("a leader", patiently(), || docker(&["node", "ls"])).unwrap();
    for change in 0..CHANGES {
        let label = format!("change={change}");
        docker(&["service", "update", "-d", "--label-add", &label, "kept"]).unwrap();
    }
    // The copy has the tasks before the update as running. Only the nodes know that they have ended.
    docker(&["service", "update", "--quiet", "--force", "replaced"]).unwrap();
    // Nodes apply assignments of the restored manager.
    create("later", &["--replicas", "3"]).unwrap();
    cluster.wait_for_tasks("later", 3, patiently()).unwrap();
    let addresses = |service: &str| -> Vec<String> {
        let tasks = docker(&["service", "ps", "-qf", "desired-state=running", service]).unwrap();
        let format = "{{(index .NetworksAttachments 0).Addresses}}";
        tasks.lines().map(|id| docker(&["inspect", "-f", format, id]).unwrap()).collect()
    };
    let forgotten = ["replaced", "later"].map(addresses).concat();

    all(|node| node.stop_daemon());
    copy("copy", "swarm");
    all(|node| node.start_daemon());
    wait_for("a leader", patiently(), || docker(&["node", "ls"])).unwrap();
    create("new", &["--replicas", "3"]).unwrap();
    cluster.wait_for_tasks("new", 3, patiently()).unwrap();
    let new = addresses("new");
    assert!(new.iter().all(|address| !forgotten.contains(address)), "{new:?} {forgotten:?}");
    let after = cluster.wait_for_tasks("kept", 3, patiently()).unwrap();
    let containers = |tasks: &[RunningTask]| {
        let mut all: Vec<String> = tasks.iter().map(|task| task.container.clone()).collect();
        all.sort();
        all
    };
    assert_eq!(containers(&after), containers(&before), "they ran on");
    wait_for("new tasks for those that have ended", patiently(), || {
        let mut running = 0;
        for node in cluster.nodes() {
            let names = node.docker(&["ps", "--format", "{{.Names}}"])?.ok()?;
            running += names.lines().filter(|name| name.starts_with("replaced.")).count();
        }
        ensure!(running == 3, "{running} of 3 run");
        Ok(())
    })
    .unwrap();
    wait_for("what the state does not know to go", patiently(), || {
        for node in cluster.nodes() {
            let running = node.docker(&["ps", "--format", "{{.Names}}"])?.ok()?;
            ensure!(!running.contains("later"), "{} runs {running}", node.name());
            let page = cluster.client(0).http_get(&format!("http://{}:{PORT}/", node.addr()))?;
            ensure!(page.status == 200, "{} answers {}", node.name(), page.status);
        }
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_backup_during_a_rollout_has_the_new_tasks_so_its_restore_replaces_none() {
    let cluster = Cluster::builder().swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let node = cluster.node(0);
    let shoal = |line: &str| node.shoal(&Vec::from_iter(line.split(' ')));
    let flags = "--replicas=2 --update-delay=3s --update-monitor=500ms --no-resolve-image";
    shoal(&format!("service create -d --name web {flags} {WEB_IMAGE}")).unwrap().ok().unwrap();
    let tasks = || {
        let running = cluster.wait_for_tasks("web", 2, patiently()).unwrap();
        BTreeSet::from_iter(running.into_iter().map(|task| task.container))
    };
    let old = tasks();
    shoal("service update -d --force web").unwrap().ok().unwrap();
    let file = cluster.directory().join("state").display().to_string();
    shoal(&format!("swarm backup {file}")).unwrap().ok().unwrap();
    assert_eq!(cluster.object("/services/web").unwrap()["UpdateStatus"]["State"], "completed");
    let new = tasks();
    assert!(new.is_disjoint(&old));

    node.stop_daemon().unwrap();
    let mut restore = node.shoal_command().unwrap();
    restore.args(["swarm", "restore", &file, "--data-root"]).arg(node.data_root());
    let restored = Outcome::of(&mut restore).unwrap();
    assert!(restored.stderr.contains("started since the backup"), "{}", restored.stderr);
    restored.ok().unwrap();
    node.start_daemon().unwrap();
    cluster.wait_until_ready(1).unwrap();
    assert_eq!(tasks(), new);
}
