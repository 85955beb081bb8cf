//! The data directories of all releases are opened without losses, each in a cluster of its own.

use crate::fixture::Scene;
use anyhow::ensure;
use serde_json::Value;
use shoal_tests::{Cluster, Outcome, Page, WEB_IMAGE, patiently, wait_for, web_image};
use std::{
    collections::BTreeMap,
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
};

/// API paths whose objects are compared between both versions.
const PATHS: [&str; 4] = ["/services", "/secrets", "/configs", "/networks/rel-net"];
const SECRET: &str = "kept by the release";
const CONFIG: &str = "set by the release";
/// Validity of the first node's certificate, which is in the archive. It is longer than the archive
/// will be used.
const TWENTY_YEARS: &str = "175200h";

/// Returns the path of an archive. It contains a data directory, `data`, and the API responses of the
/// daemon that wrote it, `said.json`. An archive that is missing is made by the program
/// `SHOAL_RELEASED`.
fn archive(name: &str) -> PathBuf {
    let name = format!("released/{name}.tar.gz");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    if let Some(program) = env::var_os("SHOAL_RELEASED").filter(|_| !archive.exists()) {
        record(Path::new(&program), &archive);
    }
    archive
}

/// Creates an archive with the program of a release.
fn record(program: &Path, archive: &Path) {
    let cluster = Cluster::builder().without_daemons().start().unwrap();
    let node = cluster.node(0);
    node.start_daemon_of(program).unwrap();
    let docker = |args: &[&str]| node.docker(args).unwrap().ok().unwrap();
    let file = |name: &str, content: &str| {
        let file = cluster.directory().join(name);
        fs::write(&file, content).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let addr = node.addr().to_string();
    docker(&["swarm", "init", "--advertise-addr", &addr, "--cert-expiry", TWENTY_YEARS]);
    let subnet = ["--subnet", "10.78.0.0/24", "--label", "a=b", "rel-net"];
    docker(&[&["network", "create", "-d", "overlay"][..], &subnet].concat());
    docker(&["secret", "create", "--label", "a=b", "rel-key", &file("key", SECRET)]);
    docker(&["config", "create", "rel-conf", &file("conf", CONFIG)]);
    let create = ["service", "create", "-d", "--name"];
    // No node has the label yet, so no task runs. Running tasks are not part of the data directory.
    let place = ["--constraint", "node.labels.start==yes", "--network", "rel-net", "-p", "8181:80"];
    let given = ["--secret", "rel-key", "--config", "source=rel-conf,target=/etc/rel-conf"];
    let more = ["--env", "A=1", "--limit-memory", "64m", "--health-interval", "500ms"];
    let check = ["--health-cmd", "wget -q -O /dev/null http://127.0.0.1/"];
    let web = [&create[..], &["rel-web"], &place, &given, &more, &check, &[WEB_IMAGE]].concat();
    docker(&web);
    docker(&[&create[..], &["rel-idle", "--replicas", "0", "--env", "A=1", WEB_IMAGE]].concat());
    docker(&["service", "update", "-d", "--env-add", "A=2", "rel-idle"]);
    wait_for("a task that waits for a node", patiently(), || {
        let task =
            node.docker(&["service", "ps", "--format", "{{.CurrentState}}", "rel-web"])?.ok()?;
        ensure!(task.starts_with("Pending"), "{task}");
        Ok(())
    })
    .unwrap();
    let recorded: BTreeMap<_, Value> =
        PATHS.iter().map(|path| (path, cluster.object(path).unwrap())).collect();
    file("said.json", &serde_json::to_string_pretty(&recorded).unwrap());
    node.stop_daemon().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(archive);
    tar.args(["images", "containers", "volumes", "lock"].map(|f| format!("--exclude=data/{f}")));
    tar.arg("-C").arg(node.data_root().parent().unwrap()).arg("data");
    Outcome::of(tar.arg("-C").arg(cluster.directory()).arg("said.json")).unwrap().ok().unwrap();
}

/// Lists what `now` lacks or shows differently from `before`. Additional fields in `now` are
/// ignored.
fn lost(at: &str, before: &Value, now: &Value) -> Vec<String> {
    let below = |key: &str, before: &Value, now: Option<&Value>| {
        let at = format!("{at}/{key}");
        now.map_or_else(|| vec![format!("{at} is gone")], |now| lost(&at, before, now))
    };
    match (before, now) {
        // Docker lists one address for each network, the IPv4 one. Newer versions of Shoal do the
        // same.
        (Value::Array(before), Value::Array(now)) if at.ends_with("/VirtualIPs") => {
            let missing = now.iter().filter(|vip| !before.contains(vip));
            missing.map(|vip| format!("{at} has {vip}, which is new")).collect()
        }
        (Value::Object(before), Value::Object(now)) => {
            before.iter().flat_map(|(key, value)| below(key, value, now.get(key))).collect()
        }
        (Value::Array(before), Value::Array(now)) if before.len() == now.len() => before
            .iter()
            .enumerate()
            .flat_map(|(index, value)| below(&index.to_string(), value, now.get(index)))
            .collect(),
        _ if before == now => Vec::new(),
        _ => vec![format!("{at} was {before} and is {now}")],
    }
}

#[test]
fn a_directory_of_version_1_is_opened_with_all_that_is_in_it() {
    open(&archive("version-1"));
}

#[test]
fn a_directory_of_version_3_is_opened_with_all_that_is_in_it() {
    open(&archive("version-3"));
}

#[test]
fn a_directory_of_version_4_is_opened_with_all_that_is_in_it() {
    open(&archive("version-4"));
}

#[test]
fn a_directory_of_version_5_is_opened_with_all_that_is_in_it() {
    open(&archive("version-5"));
}

#[test]
fn a_directory_of_version_6_is_opened_with_all_that_is_in_it() {
    open(&archive("version-6"));
}

#[test]
fn a_directory_of_version_7_is_opened_with_all_that_is_in_it() {
    open(&archive("version-7"));
}

/// This release added fields to format 7.
#[test]
fn a_directory_of_release_0_5_is_opened_with_all_that_is_in_it() {
    open(&archive("release-0.5.0"));
}

/// This release added fields to format 7, too.
#[test]
fn a_directory_of_release_0_6_is_opened_with_all_that_is_in_it() {
    open(&archive("release-0.6.0"));
}

/// This release starts a cluster in format 6, and the archive has that format.
#[test]
fn a_directory_of_release_0_7_is_opened_with_all_that_is_in_it() {
    open(&archive("release-0.7.0"));
}

fn open(archive: &Path) {
    let cluster = Cluster::builder().clients(1).without_daemons().start().unwrap();
    let node = cluster.node(0);
    let mut tar = Command::new("tar");
    let into = node.data_root().parent().unwrap().to_owned();
    Outcome::of(tar.arg("-xzf").arg(archive).arg("-C").arg(&into)).unwrap().ok().unwrap();
    let recorded = fs::read_to_string(into.join("said.json")).unwrap();
    let recorded: BTreeMap<String, Value> = serde_json::from_str(&recorded).unwrap();
    assert!(PATHS.iter().all(|path| recorded.contains_key(*path)), "{:?}", recorded.keys());

    node.start_daemon().unwrap();
    wait_for("it to lead again", patiently(), || node.docker(&["node", "ls"])?.ok()).unwrap();
    // Object versions must be the same too. A client that read an object before the upgrade may
    // update it afterwards.
    let lost: Vec<String> = recorded
        .iter()
        .flat_map(|(path, before)| lost(path, before, &cluster.object(path).unwrap()))
        .collect();
    assert!(lost.is_empty(), "{}", lost.join("\n"));

    // Contents that no response shows are unchanged, and waiting tasks start.
    cluster.load_image(&web_image().unwrap()).unwrap();
    let scene = Scene::on(&cluster);
    scene.docker(&["node", "update", "--label-add", "start=yes", node.name()]);
    let task = scene.tasks("rel-web", 1).remove(0);
    let files = cluster.exec(&task, "cat /run/secrets/rel-key /etc/rel-conf; echo; echo $A");
    assert_eq!(files.unwrap().ok().unwrap(), format!("{SECRET}{CONFIG}\n1"));
    let address = task.address_on(&cluster.network_id("rel-net").unwrap()).unwrap();
    assert_eq!(address.octets()[..3], Ipv4Addr::new(10, 78, 0, 0).octets()[..3]);
    wait_for("the published port", patiently(), || {
        let url = format!("http://{}:8181/", node.addr());
        Page::parse(&cluster.client(0).http_get(&url)?.body)
    })
    .unwrap();
    scene.docker(&["service", "rollback", "-d", "rel-idle"]);
    let env = "{{.Spec.TaskTemplate.ContainerSpec.Env}}";
    assert_eq!(scene.docker(&["service", "inspect", "-f", env, "rel-idle"]), "[A=1]");
    assert_eq!(node.shoal(&["swarm", "format"]).unwrap().ok().unwrap(), "7");
}
