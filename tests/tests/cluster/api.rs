//! All supported commands of the docker client work, and `shoal` prints the same.

use crate::fixture::{MEMBERS, Scene, cluster};
use anyhow::ensure;
use serde_json::Value;
use shoal_tests::{WEB_IMAGE, wait_for};
use std::process::Stdio;

#[test]
fn version_and_info_name_the_server() {
    let cluster = cluster();
    let scene = Scene::on(&cluster);
    let version = scene.docker(&["version", "--format", "{{.Server.APIVersion}}"]);
    assert_eq!(version, "1.53");
    let info = scene.docker(&["info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.Nodes}}"]);
    assert!(info.starts_with("active "), "{info}");
    let worker = cluster.node(1).docker(&["info", "--format", "{{.Swarm.ControlAvailable}}"]);
    assert_eq!(worker.unwrap().ok().unwrap(), "false");
}

#[test]
fn the_program_has_one_version_wherever_it_is_shown() {
    let cluster = cluster();
    let (scene, node) = (Scene::on(&cluster), cluster.node(0));
    let shoal = |args: &[&str]| node.shoal(args).unwrap().ok().unwrap();
    let printed = shoal(&["--version"]);
    let version = printed.strip_prefix("shoal ").unwrap();
    assert!(!version.starts_with("0.1.0"), "that is the version of the internal crates");
    let commit = version.split_once('+').map_or("", |(_, commit)| commit);
    let both = "{{.Client.Version}}/{{.Client.GitCommit}}/{{.Server.GitCommit}}";
    assert_eq!(shoal(&["version", "--format", both]), format!("{version}/{commit}/{commit}"));
    let shown = scene.docker(&["version"]);
    assert!(shown.split_once("Shoal:").unwrap().1.contains(version), "{shown}");
    for shown in [scene.docker(&["info"]), shoal(&["info"])] {
        assert!(shown.contains(&format!(" Shoal Version: {version}\n")), "{shown}");
    }
    let of_node = ["node", "inspect", "-f", "{{.Description.Engine.EngineVersion}}", "self"];
    assert_eq!(scene.docker(&of_node), version);
    let metric = format!("shoal_build_info{{commit=\"{commit}\",version=\"{version}\"}} 1");
    assert!(node.metrics().unwrap().contains(&metric), "{metric}");
}

#[test]
fn a_services_life_by_the_docker_client() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("api-app", &["--label", "tier=front"]);
    let listing = scene.docker(&["network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"]);
    assert!(listing.lines().any(|line| line == "api-app overlay swarm"), "{listing}");
    let label = scene.docker(&["network", "inspect", "-f", "{{.Labels.tier}}", "api-app"]);
    assert_eq!(label, "front");
    scene.service("api-web", 1, &["--network", "api-app", "--update-monitor=1s"], &[]);
    // Without -d the client waits until the update has converged, and for the monitoring period.
    let mut scale = cluster.node(0).docker_command();
    let scale = scale.args(["service", "scale", "api-web=2"]).stdout(Stdio::piped());
    let client = scale.stderr(Stdio::piped()).spawn().unwrap();
    let tasks = scene.tasks("api-web", 2);
    for task in &tasks {
        // This also works on a worker, which cannot query the cluster's objects.
        let format = r#"{{(index .NetworkSettings.Networks "api-app").IPAddress}}"#;
        let inspect = ["inspect", "-f", format, &task.container];
        let address = cluster.node(task.node).docker(&inspect).unwrap().ok().unwrap();
        let own = cluster.exec(task, "ip -o addr").unwrap().ok().unwrap();
        assert!(own.contains(&format!(" {address}/24 ")), "{address:?} is not among {own}");
    }
    let task = &tasks[0];
    let listing = scene.docker(&[
        "service",
        "ls",
        "--format",
        "{{.Name}} {{.Mode}} {{.Replicas}} {{.Image}}",
    ]);
    let expected = format!("api-web replicated 2/2 {WEB_IMAGE}");
    assert!(listing.lines().any(|line| line == expected), "{listing}");
    let format = "{{.Name}} {{.Node}} {{.DesiredState}}";
    let tasks = scene.docker(&["service", "ps", "--format", format, "api-web"]);
    assert_eq!(tasks.lines().filter(|line| line.ends_with("Running")).count(), 2, "{tasks}");
    let spec = scene.docker(&["service", "inspect", "api-web"]);
    let spec: Value = serde_json::from_str(&spec).unwrap();
    assert_eq!(spec[0]["Spec"]["Mode"]["Replicated"]["Replicas"], 2);
    let pretty = scene.docker(&["service", "inspect", "--pretty", "api-web"]);
    assert!(pretty.contains("api-web") && pretty.contains("Replicas"), "{pretty}");
    let node = cluster.node(task.node);
    let names = node.docker(&["ps", "--format", "{{.Names}}"]).unwrap().ok().unwrap();
    assert!(names.lines().any(|name| name.ends_with(&task.id)), "{names}");
    let output = client.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("converged"), "{output:?}");
}

#[test]
fn shoal_prints_the_same_tables_as_the_docker_client() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.service("api-same", 2, &["-p", "8110:80"], &[]);
    for command in [
        vec!["node", "ls"],
        vec!["service", "ls"],
        vec!["service", "ps", "api-same"],
        vec!["network", "ls"],
        vec!["images"],
        vec!["ps"],
    ] {
        // "1 second ago" may become "2 seconds ago" between the commands.
        wait_for("the same words", shoal_tests::patiently(), || {
            let before = cluster.node(0).shoal(&command)?.ok()?;
            let docker = scene.docker(&command);
            let after = cluster.node(0).shoal(&command)?.ok()?;
            ensure!(
                is_between(&before, &docker, &after),
                "{command:?}:\n{before}\nbut docker:\n{docker}\nand then:\n{after}"
            );
            Ok(())
        })
        .unwrap();
    }
}

/// Whether a table has the words of an earlier or a later one. Numbers, such as ages, may also be
/// between theirs. Columns may differ in width.
fn is_between(before: &str, table: &str, after: &str) -> bool {
    fn words(table: &str) -> Vec<&str> {
        table.lines().flat_map(|line| line.split_whitespace().chain(["\n"])).collect()
    }
    let [before, table, after] = [before, table, after].map(words);
    let fits = |index: usize| {
        let [first, word, last] = [&before, &table, &after].map(|words| words[index]);
        match [first, word, last].map(str::parse::<u32>) {
            [Ok(first), Ok(number), Ok(last)] => (first..=last).contains(&number),
            _ => word == first || word == last,
        }
    };
    let are_alike = before.len() == table.len() && table.len() == after.len();
    table == before || table == after || (are_alike && (0..table.len()).all(fits))
}

#[test]
fn a_worker_sends_the_user_to_a_manager() {
    let cluster = cluster();
    let output = cluster.node(MEMBERS - 1).docker(&["service", "ls"]).unwrap().message().unwrap();
    assert!(
        output.contains("This node is not a swarm manager. Worker nodes can't be used"),
        "{output}"
    );
}

#[test]
fn a_worker_shows_the_networks_of_its_own_tasks() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("api-far", &[]);
    let options = ["--network", "api-far", "--constraint", "node.role==worker"];
    let task = scene.service("api-on-worker", 1, &options, &[]).remove(0);
    let id = cluster.network_id("api-far").unwrap();
    let inspect = ["network", "inspect", "-f", "{{.Scope}}", &id];
    assert_eq!(cluster.node(task.node).docker(&inspect).unwrap().ok().unwrap(), "swarm");
}
