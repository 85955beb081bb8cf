//! The control plane: nodes, tokens, and the tasks of lost nodes and of stacks.

use crate::fixture::{SPARE, Scene, cluster};
use anyhow::ensure;
use serde_json::json;
use shoal_common::effort::short_or_long;
use shoal_tests::{Node, WEB_IMAGE, patiently, wait_for};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    thread,
};

#[test]
fn all_members_are_ready_and_the_first_leads() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let format = "{{.Hostname}} {{.Status}} {{.Availability}} {{.ManagerStatus}}";
    let listing = scene.docker(&["node", "ls", "--format", format]);
    let lines: BTreeSet<&str> = listing.lines().map(str::trim_end).collect();
    let expected =
        BTreeSet::from(["node1 Ready Active Leader", "node2 Ready Active", "node3 Ready Active"]);
    assert_eq!(lines, expected);
}

#[test]
fn tokens_have_dockers_form_and_differ_by_role() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let [worker, manager] =
        ["worker", "manager"].map(|role| scene.docker(&["swarm", "join-token", "-q", role]));
    for token in [&worker, &manager] {
        let parts: Vec<&str> = token.split('-').collect();
        assert_eq!((parts.len(), parts[0], parts[1]), (4, "SWMTKN", "1"), "{token}");
        assert_eq!((parts[2].len(), parts[3].len()), (50, 25), "{token}");
    }
    assert_eq!(worker.split('-').nth(2), manager.split('-').nth(2));
    assert_ne!(worker, manager);
}

#[test]
fn a_node_joins_by_a_managers_address_and_leaves_again() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let spare = cluster.node(SPARE);
    let token = scene.docker(&["swarm", "join-token", "-q", "worker"]);
    let manager = format!("{}:2377", cluster.node(0).addr());
    let output =
        spare.docker(&["swarm", "join", "--token", &token, &manager]).unwrap().ok().unwrap();
    assert_eq!(output, "This node joined a swarm as a worker.");
    let state = |name: &str| {
        let format = "{{.Hostname}} {{.Status}}";
        let listing = scene.docker(&["node", "ls", "--format", format]);
        let line = listing.lines().find_map(|l| l.strip_prefix(name).map(str::trim));
        line.unwrap_or("absent").to_owned()
    };
    wait_for("it to be ready", patiently(), || {
        ensure!(state("node4") == "Ready", "{}", state("node4"));
        Ok(())
    })
    .unwrap();
    spare.docker(&["swarm", "leave"]).unwrap().ok().unwrap();
    wait_for("it to be down", patiently(), || {
        ensure!(state("node4") == "Down", "{}", state("node4"));
        Ok(())
    })
    .unwrap();
    scene.docker(&["node", "rm", "node4"]);
    assert_eq!(state("node4"), "absent");
}

#[test]
fn a_container_is_off_the_networks_of_a_cluster_that_its_node_has_left() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("ctl-left", &["--attachable"]);
    let spare = cluster.node(SPARE);
    let token = scene.docker(&["swarm", "join-token", "-q", "worker"]);
    let manager = format!("{}:2377", cluster.node(0).addr());
    spare.docker(&["swarm", "join", "--token", &token, &manager]).unwrap().ok().unwrap();
    let run = ["run", "-d", "--name", "ctl-stays", "--network", "ctl-left", WEB_IMAGE];
    let started = spare.docker(&run).unwrap().ok();
    spare.docker(&["swarm", "leave"]).unwrap().ok().unwrap();
    let format = "{{.State.Running}} {{len .NetworkSettings.Networks}}";
    let shown = spare.docker(&["inspect", "-f", format, "ctl-stays"]).unwrap().ok();
    let networks = spare.docker(&["network", "ls", "--format", "{{.Name}}"]).unwrap().ok();
    spare.docker(&["rm", "-f", "ctl-stays"]).unwrap().ok().unwrap();
    scene.docker(&["node", "rm", "--force", "node4"]);
    started.unwrap();
    assert_eq!(shown.unwrap(), "true 0");
    assert!(!networks.unwrap().contains("ctl-left"));
}

#[test]
fn a_node_with_several_addresses_joins_by_the_one_on_its_route_to_the_manager() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let spare = cluster.node(SPARE);
    let ip = |command: &str| {
        let words: Vec<&str> = ["ip"].into_iter().chain(command.split(' ')).collect();
        spare.run(&words).unwrap().ok().unwrap()
    };
    ip("link add second type veth peer name other-end");
    ip("link set other-end up");
    ip("link set second up");
    ip("address add 198.51.100.9/24 dev second");
    let token = scene.docker(&["swarm", "join-token", "-q", "worker"]);
    let manager = format!("{}:2377", cluster.node(0).addr());
    let joined = spare.docker(&["swarm", "join", "--token", &token, &manager]).unwrap().ok();
    let address = spare.docker(&["info", "--format", "{{.Swarm.NodeAddr}}"]).unwrap().ok();
    ip("link delete second");
    joined.unwrap();
    spare.docker(&["swarm", "leave"]).unwrap().ok().unwrap();
    scene.docker(&["node", "rm", "--force", "node4"]);
    assert_eq!(address.unwrap(), spare.addr().to_string());
}

/// Returns state and error of the node's membership.
fn membership(node: &Node) -> anyhow::Result<String> {
    node.docker(&["info", "--format", "{{.Swarm.LocalNodeState}}: {{.Swarm.Error}}"])?.ok()
}

#[test]
fn a_join_without_a_manager_continues_in_the_background_until_the_node_leaves() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let spare = cluster.node(SPARE);
    let token = scene.docker(&["swarm", "join-token", "-q", "worker"]);
    spare.stop_daemon().unwrap();
    spare.start_daemon_with(&[("SHOAL_JOIN_TIMEOUT", "3s".as_ref())]).unwrap();
    let closed = format!("{}:2378", cluster.node(0).addr());
    let request =
        json!({ "ListenAddr": "0.0.0.0:2377", "RemoteAddrs": [closed], "JoinToken": token });
    let join = || spare.api("POST", "/swarm/join", &request.to_string()).unwrap();
    let (first, second) = (join(), join());
    let shown = membership(spare);
    spare.docker(&["swarm", "leave"]).unwrap().ok().unwrap();
    let left = membership(spare);
    spare.restart_daemon().unwrap();
    assert_eq!((first.status, second.status), (503, 503), "{first:?}, {second:?}");
    let text = "Timeout was reached before node joined. The attempt to join the swarm will \
                continue in the background.";
    assert!(first.body.contains(text), "{}", first.body);
    assert!(second.body.contains("This node is already part of a swarm."), "{}", second.body);
    let shown = shown.unwrap();
    assert!(shown.starts_with("pending: ") && shown.contains(&closed), "{shown}");
    assert_eq!(left.unwrap(), "inactive:");
}

#[test]
fn a_join_is_repeated_until_a_manager_answers() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let spare = cluster.node(SPARE);
    let token = scene.docker(&["swarm", "join-token", "-q", "worker"]);
    // A node without a link cannot choose an address itself.
    let (own, manager) = (spare.addr().to_string(), format!("{}:2377", cluster.node(0).addr()));
    let join = ["swarm", "join", "--advertise-addr", &own, "--token", &token, &manager];
    cluster.cut(SPARE).unwrap();
    let (failed, joined) = thread::scope(|scope| {
        let joining = scope.spawn(|| spare.docker(&join));
        let failed = wait_for("the first attempt to fail", patiently(), || {
            let shown = membership(spare)?;
            ensure!(shown.starts_with("pending: ") && shown.contains(&manager), "{shown}");
            Ok(())
        });
        cluster.heal(SPARE).unwrap();
        (failed, joining.join().unwrap())
    });
    let state = membership(spare);
    spare.docker(&["swarm", "leave"]).unwrap().ok().unwrap();
    wait_for("the manager to see it", patiently(), || {
        cluster.node(0).docker(&["node", "rm", "node4"])?.ok()
    })
    .unwrap();
    failed.unwrap();
    assert_eq!(joined.unwrap().ok().unwrap(), "This node joined a swarm as a worker.");
    assert_eq!(state.unwrap(), "active:");
}

/// Returns the file names in a directory. Empty if the directory does not exist.
fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Returns the control groups below a node's own, in all hierarchies.
fn control_groups(node: &Node) -> Vec<PathBuf> {
    let hierarchies = fs::read_dir("/sys/fs/cgroup").unwrap().flatten().map(|e| e.path());
    let roots = hierarchies.chain(["/sys/fs/cgroup".into()]).map(|h| h.join(node.cgroup()));
    let below = roots.flat_map(|root| fs::read_dir(root).into_iter().flatten().flatten());
    below.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

#[test]
fn a_node_that_leaves_keeps_nothing_of_the_cluster() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let spare = cluster.node(SPARE);
    let token = scene.docker(&["swarm", "join-token", "-q", "worker"]);
    let manager = format!("{}:2377", cluster.node(0).addr());
    let links = || spare.run(&["ip", "-br", "link"]).unwrap().ok().unwrap();
    let links_before = links();
    let pins = |kinds: &[&str]| -> Vec<String> {
        let root = spare.bpf_root();
        let pins = names_in(&root).into_iter().flat_map(|layout| names_in(&root.join(layout)));
        pins.filter(|pin| kinds.iter().any(|kind| pin.starts_with(kind))).collect()
    };
    let attached = || pins(&["link-from_", "filter-from_"]);
    spare.docker(&["swarm", "join", "--token", &token, &manager]).unwrap().ok().unwrap();
    scene.network("ctl-leave", &[]);
    let constraint = ["--constraint", "node.hostname==node4", "--network", "ctl-leave"];
    let tasks =
        scene.service("ctl-leave-web", 2, &[&constraint[..], &["-p", "8131:80"]].concat(), &[]);
    assert!(tasks.iter().all(|task| task.node == SPARE));
    assert!(links().contains("shoal0") && links().contains("shv-"), "{}", links());
    assert_ne!(attached(), Vec::<String>::new());
    assert!(spare.net_pid().is_ok() && !control_groups(spare).is_empty());
    let left = spare.docker(&["swarm", "leave"]).unwrap().ok();
    wait_for("all of it to be gone", patiently(), || {
        let own = spare.daemon_pid();
        let processes: Vec<u32> =
            spare.processes()?.into_iter().filter(|pid| Some(*pid) != own).collect();
        ensure!(processes.is_empty(), "processes {processes:?}, the daemon is {own:?}");
        ensure!(links() == links_before, "links: {}", links());
        ensure!(attached().is_empty(), "programs at interfaces: {:?}", attached());
        // Loading them takes seconds, for which the next container would wait.
        ensure!(!pins(&["program-"]).is_empty(), "the programs are not loaded any more");
        for kind in ["netns", "endpoints", "containers"] {
            let names = names_in(&spare.exec_root().join(kind));
            ensure!(names.is_empty(), "{kind}: {names:?}");
        }
        ensure!(control_groups(spare).is_empty(), "control groups: {:?}", control_groups(spare));
        let containers = spare.docker(&["ps", "-aq"])?.ok()?;
        ensure!(containers.is_empty(), "containers: {containers}");
        Ok(())
    })
    .unwrap();
    left.unwrap();
    wait_for("the manager to see it", patiently(), || {
        cluster.node(0).docker(&["node", "rm", "node4"])?.ok()
    })
    .unwrap();
}

#[test]
fn a_manager_that_is_killed_comes_back_with_its_state() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("ctl-state", &[]);
    let before = scene.service("ctl-state-web", 2, &["--network", "ctl-state"], &[]);
    let look = || {
        let commands = [
            &["node", "ls", "--format", "{{.ID}} {{.Hostname}} {{.Status}}"][..],
            &["service", "ls", "--format", "{{.ID}} {{.Name}} {{.Replicas}}"],
            &["network", "ls", "--format", "{{.ID}} {{.Name}}"],
            &["swarm", "join-token", "-q", "worker"],
            &["service", "inspect", "ctl-state-web"],
        ];
        commands.map(|args| scene.docker(args))
    };
    let first_state = look();
    cluster.node(0).kill_daemon().unwrap();
    cluster.node(0).start_daemon().unwrap();
    wait_for("the same state", patiently(), || {
        let now = look();
        ensure!(now == first_state, "{now:?}, before {first_state:?}");
        Ok(())
    })
    .unwrap();
    let mut now = cluster.wait_for_tasks("ctl-state-web", 2, patiently()).unwrap();
    let mut before = before;
    now.sort_by(|a, b| a.id.cmp(&b.id));
    before.sort_by(|a, b| a.id.cmp(&b.id));
    assert_eq!(now, before);
    scene.docker(&["service", "scale", "-d", "ctl-state-web=3"]);
    cluster.wait_for_tasks("ctl-state-web", 3, patiently()).unwrap();
}

/// A typical stack: networks, one with its own subnet, a published port, a secret, a config.
const STACK: &str = r#"
version: "3.8"
services:
  web:
    image: IMAGE
    networks: [front, back]
    ports: ["8171:80"]
    environment: {EDITION: "EDITION_OF_WEB"}
    configs: [settings]
    secrets: [key]
    deploy: {replicas: 2, update_config: {parallelism: 0}}
  db: {image: IMAGE, networks: [back]}
networks:
  front: {ipam: {config: [{subnet: 10.71.0.0/24}]}}
  back: {}
configs: {settings: {file: DIRECTORY/file}}
secrets: {key: {file: DIRECTORY/file}}
"#;

/// How often the stack below is removed and immediately deployed again. The variable allows longer
/// runs.
fn stack_rounds() -> usize {
    std::env::var("SHOAL_STACK_ROUNDS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(short_or_long(2, 4))
}

#[test]
fn a_stack_lives_its_whole_life_again_and_again_without_a_refusal() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let directory = cluster.directory().join("ctl-stack");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("file"), "text").unwrap();
    let file = directory.join("stack.yml");
    let file = file.to_str().unwrap();
    let write = |edition: &str, database: bool| {
        let text = STACK.replace("IMAGE", WEB_IMAGE);
        let text = text.replace("DIRECTORY", directory.to_str().unwrap());
        let text = text.replace("EDITION_OF_WEB", edition);
        let lines = text.lines().filter(|line| database || !line.starts_with("  db:"));
        fs::write(file, lines.collect::<Vec<_>>().join("\n")).unwrap();
    };
    let deploy = || {
        let fixed = ["stack", "deploy", "--prune", "--detach=true", "--resolve-image", "never"];
        scene.docker(&[&fixed[..], &["-c", file, "ctl-stack"]].concat())
    };
    let run = |service: &str, count| {
        let tasks = cluster.wait_for_tasks(service, count, patiently()).unwrap();
        tasks.into_iter().map(|task| task.id).collect::<BTreeSet<_>>()
    };
    write("1", true);
    deploy();
    let (web, db) = (run("ctl-stack_web", 2), run("ctl-stack_db", 1));
    deploy();
    assert_eq!((run("ctl-stack_web", 2), run("ctl-stack_db", 1)), (web.clone(), db));
    write("2", false);
    deploy();
    let edition = |expected: &str| {
        wait_for("the edition", patiently(), || {
            let tasks = cluster.wait_for_tasks("ctl-stack_web", 2, patiently())?;
            for task in &tasks {
                let output = cluster.exec(task, "echo $EDITION")?.ok()?;
                ensure!(output.trim() == expected, "{output}");
            }
            Ok(())
        })
        .unwrap();
    };
    edition("2");
    assert_eq!(scene.docker(&["stack", "services", "-q", "ctl-stack"]).lines().count(), 1);
    scene.docker(&["service", "rollback", "-d", "ctl-stack_web"]);
    edition("1");
    write("3", true);
    let rounds = stack_rounds();
    for round in 1..=rounds {
        // The stack is removed in any state of its tasks.
        scene.docker(&["stack", "rm", "ctl-stack"]);
        deploy();
        if round == rounds || round % 10 == 0 {
            run("ctl-stack_web", 2);
            run("ctl-stack_db", 1);
        }
    }
    edition("3");
    let tasks = cluster.running_tasks("ctl-stack_web").unwrap();
    wait_for("names and addresses of the new networks", patiently(), || {
        cluster.exec(&tasks[0], "wget -q -O - http://db/ && cat /settings /run/secrets/key")?.ok()
    })
    .unwrap();
    wait_for("the published port", patiently(), || {
        let url = format!("http://{}:8171/", cluster.node(2).addr());
        let answer = cluster.client(0).http_get(&url)?;
        ensure!(answer.status == 200, "{}", answer.status);
        Ok(())
    })
    .unwrap();
    scene.docker(&["stack", "rm", "ctl-stack"]);
    assert_eq!(scene.docker(&["network", "ls", "-q", "-f", "name=ctl-stack"]), "");
}
