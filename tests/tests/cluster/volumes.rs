//! Volumes through the real docker client, used directly and in stack files.

use crate::fixture::{SPARE, Scene, Shared, cluster};
use anyhow::{bail, ensure};
use serde_json::Value;
use shoal_tests::{RunningTask, WEB_IMAGE, patiently, wait_for};
use std::fs;

#[test]
fn docker_s_volume_commands_work_on_any_node() {
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = |args: &[&str]| node.docker(args).unwrap().ok().unwrap();
    assert_eq!(docker(&["volume", "create", "--label", "use=test", "plain"]), "plain");
    let scratch = docker(&["volume", "create"]);
    assert_eq!(scratch.len(), 64);
    let secret = "o=username=me,password=hidden";
    let options = ["--opt", "type=cifs", "--opt", "device=//nas.invalid/share", "--opt", secret];
    docker(&[&["volume", "create"], &options[..], &["share"]].concat());
    let shown: Value = serde_json::from_str(&docker(&["volume", "inspect", "share"])).unwrap();
    assert_eq!(shown[0]["Options"]["o"], "username=me,password=****");
    assert_eq!(shown[0]["Driver"], "local");
    let mountpoint = docker(&["volume", "inspect", "-f", "{{.Mountpoint}}", "plain"]);
    assert!(mountpoint.ends_with("/plain/_data"), "{mountpoint}");
    node.run(&["test", "-d", &mountpoint]).unwrap().ok().unwrap();
    assert_eq!(docker(&["volume", "ls", "-q", "-f", "label=use=test"]), "plain");
    assert_eq!(docker(&["volume", "ls", "-q", "-f", "name=^pl.*n$"]), "plain");
    assert_eq!(docker(&["volume", "ls", "-q", "-f", "dangling=false"]), "");
    for (args, words) in [
        (&["volume", "create", "a b"][..], "includes invalid characters for a local volume name"),
        (&["volume", "create", "-o", "typ=nfs", "bad"], "invalid option: \"typ\""),
        (&["volume", "create", "-d", "nosuch", "bad"], "plugin \"nosuch\" not found"),
        (&["volume", "inspect", "bad"], "no such volume"),
        (&["volume", "rm", "bad"], "no such volume"),
    ] {
        let message = node.docker(args).unwrap().message().unwrap();
        assert!(message.contains(words), "{args:?}: {message}");
    }
    let pruned = docker(&["volume", "prune", "-f"]);
    assert!(pruned.contains(&scratch) && !pruned.contains("plain"), "{pruned}");
    assert_eq!(docker(&["volume", "rm", "plain", "share"]), "plain\nshare");
    assert_eq!(docker(&["volume", "ls", "-q"]), "");
}

/// A stack whose only service has a volume, created and removed by the docker client.
struct Stack<'a>(&'a Shared);

impl Stack<'_> {
    fn deploy(&self, variable: &str) -> RunningTask {
        let file = self.0.directory().join("keeps.yml");
        let text = format!(
            "version: '3.8'\nservices:\n  db:\n    image: {WEB_IMAGE}\n    environment: [ROUND={variable}]\n    \
             volumes: ['rows:/data', '/scratch']\nvolumes:\n  rows:\n"
        );
        fs::write(&file, text).unwrap();
        let deploy = ["stack", "deploy", "--detach=true", "--resolve-image", "never", "-c"];
        let args = [&deploy[..], &[file.to_str().unwrap(), "keeps"]].concat();
        wait_for("the stack to be taken", patiently(), || self.0.node(0).docker(&args)?.ok())
            .unwrap();
        let round = format!("ROUND={variable}");
        wait_for("the task of this round", patiently(), || {
            let task = self.0.wait_for_tasks("keeps_db", 1, patiently())?.remove(0);
            let env = self.0.exec(&task, "env")?.ok()?;
            ensure!(env.lines().any(|line| line == round), "{env}");
            Ok(task)
        })
        .unwrap()
    }

    fn remove(&self) {
        wait_for("the stack to be gone", patiently(), || {
            self.0.node(0).docker(&["stack", "rm", "keeps"])?.ok()?;
            let filter = ["service", "ls", "-q", "-f", "name=keeps_db"];
            match self.0.node(0).docker(&filter)?.ok()?.as_str() {
                "" => Ok(()),
                left => bail!("{left} is left"),
            }
        })
        .unwrap();
    }
}

#[test]
fn a_stack_finds_its_data_after_an_update_and_after_it_was_removed() {
    let cluster = cluster();
    let stack = Stack(&cluster);
    let first = stack.deploy("1");
    cluster.exec(&first, "echo kept >/data/row; touch /scratch/x").unwrap().ok().unwrap();
    let mounts = ["inspect", "-f", "{{json .Mounts}}", &first.container];
    let mounts = cluster.node(first.node).docker(&mounts).unwrap().ok().unwrap();
    let mounts: Vec<Value> = serde_json::from_str(&mounts).unwrap();
    let rows = mounts.iter().find(|m| m["Destination"] == "/data").unwrap();
    assert_eq!((&rows["Name"], &rows["Type"]), (&"keeps_rows".into(), &"volume".into()));
    assert!(rows["Source"].as_str().unwrap().ends_with("/volumes/keeps_rows/_data"), "{rows}");
    let anonymous = mounts.iter().find(|m| m["Destination"] == "/scratch").unwrap();
    // The other nodes have less load, but the volume's data determines the node.
    let mut scene = Scene::on(&cluster);
    let host = cluster.node(first.node).name().to_owned();
    let here = format!("node.hostname=={host}");
    scene.service("keeps-busy", 3, &["--constraint", &here], &[]);
    let second = stack.deploy("2");
    assert_eq!(second.node, first.node);
    assert_eq!(cluster.exec(&second, "cat /data/row; ls /scratch").unwrap().ok().unwrap(), "kept");
    stack.remove();
    let third = stack.deploy("3");
    assert_eq!(third.node, first.node);
    assert_eq!(cluster.exec(&third, "cat /data/row").unwrap().ok().unwrap(), "kept");
    stack.remove();
    let node = cluster.node(first.node);
    wait_for("volumes without a name to go with their tasks", patiently(), || {
        let left = node.docker(&["volume", "ls", "-q"])?.ok()?;
        ensure!(!left.contains(anonymous["Name"].as_str().unwrap_or("?")), "{left}");
        ensure!(left.contains("keeps_rows"), "{left}");
        node.docker(&["volume", "rm", "keeps_rows"])?.ok()
    })
    .unwrap();
}

#[test]
fn what_a_node_cannot_mount_is_said_by_the_task() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    for (name, mount, words) in [
        (
            "odd-option",
            "type=volume,src=odd,dst=/data,volume-opt=type=tmpfs,volume-opt=device=tmpfs,volume-opt=o=colour=red",
            "colour",
        ),
        ("no-source", "type=bind,src=/no/such/place,dst=/data", "bind source path does not exist"),
    ] {
        scene.remove_at_end(name);
        let create = ["service", "create", "-d", "--restart-condition", "none", "--name", name];
        scene.docker(&[&create[..], &["--mount", mount, WEB_IMAGE]].concat());
        let ps = ["service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", name];
        wait_for("the cause", patiently(), || {
            let output = cluster.node(0).docker(&ps)?.ok()?;
            ensure!(output.contains(words), "{output}");
            Ok(())
        })
        .unwrap();
    }
    let refused = ["service", "create", "-d", "--name", "odd-kind", "--mount"];
    let refused = [&refused[..], &["type=npipe,src=//./pipe/x,dst=/data", WEB_IMAGE]].concat();
    let message = cluster.node(0).docker(&refused).unwrap().message().unwrap();
    assert!(message.contains("npipe"), "{message}");
    for node in cluster.nodes() {
        node.docker(&["volume", "rm", "-f", "odd"]).unwrap(); // made where the task was
    }
}

#[test]
fn a_new_writer_starts_only_when_the_removed_one_has_left_the_volume() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    // It needs three seconds to stop, as a database that writes a checkpoint.
    let script = "trap 'sleep 3; echo stop >>/data/log; exit' TERM; echo start >>/data/log; \
                  while :; do sleep 0.2; done";
    let (options, command) = (["--mount=src=one-writer,dst=/data"], ["sh", "-c", script]);
    let first = scene.service("writer-old", 1, &options, &command).remove(0);
    scene.docker(&["service", "rm", "writer-old"]);
    let second = scene.service("writer-new", 1, &options, &command).remove(0);
    let log = wait_for("three lines", patiently(), || {
        let log = cluster.exec(&second, "cat /data/log")?.ok()?;
        ensure!(log.lines().count() == 3, "{log}");
        Ok(log)
    });
    assert_eq!((second.node, log.unwrap().as_str()), (first.node, "start\nstop\nstart"));
    drop(scene);
    let remove = || cluster.node(first.node).docker(&["volume", "rm", "one-writer"])?.ok();
    wait_for("the volume to be free", patiently(), remove).unwrap();
}
