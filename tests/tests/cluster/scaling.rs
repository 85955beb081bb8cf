//! Replicas that follow the load.

use crate::fixture::{Scene, cluster};
use anyhow::ensure;
use serde_json::Value;
use shoal_tests::{Cluster, Load, Page, RunningTask, WEB_IMAGE, patiently, wait_for};
use std::{fs, thread::sleep, time::Duration};

/// A server that takes a while to listen. Its page `slow` takes 300 ms.
const SERVER: &str = "cd /www/cgi-bin; printf '#!/bin/sh\\nusleep 300000\\nexec ./index.cgi\\n' >slow; \
    chmod +x slow; trap 'exit 0' TERM; usleep 200000; httpd -f -p 80 -h /www & wait";

fn service(cluster: &Cluster, name: &str) -> Value {
    cluster.object(&format!("/services/{name}")).unwrap()
}

fn replicas(cluster: &Cluster, name: &str) -> u64 {
    service(cluster, name)["Spec"]["Mode"]["Replicated"]["Replicas"].as_u64().unwrap()
}

#[track_caller]
fn wait_for_replicas(cluster: &Cluster, name: &str, wanted: u64) {
    wait_for(&format!("{wanted} replicas of {name}"), patiently(), || {
        let present = replicas(cluster, name);
        ensure!(present == wanted, "it has {present}");
        Ok(())
    })
    .unwrap();
}

fn ids(tasks: Vec<RunningTask>) -> Vec<String> {
    let mut ids = Vec::from_iter(tasks.into_iter().map(|task| task.id));
    ids.sort();
    ids
}

/// Writes the file of a stack with the service `web`, and returns the arguments that deploy it.
fn stack(scene: &mut Scene<'_>, name: &str, labels: &[&str]) -> [String; 6] {
    scene.network(name, &[]);
    scene.remove_at_end(&format!("{name}_web"));
    let labels = [&["shoal.http.ports=80"], labels].concat();
    let web = serde_json::json!({
        "image": WEB_IMAGE,
        "command": ["sh", "-c", SERVER],
        "networks": [name],
        "deploy": { "labels": labels },
    });
    let all = serde_json::json!({
        "version": "3.8", "services": { "web": web }, "networks": { name: { "external": true } },
    });
    let file = scene.cluster.directory().join(format!("{name}.yml"));
    fs::write(&file, all.to_string()).unwrap();
    ["stack", "deploy", "--resolve-image=never", "-c", file.to_str().unwrap(), name]
        .map(String::from)
}

#[test]
fn replicas_follow_the_requests_and_a_deployment_does_not_undo_it() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let labels = ["shoal.scale.max=3", "shoal.scale.requests=1", "shoal.scale.down-after=2s"];
    let (deploy, web, manager) = (stack(&mut scene, "busy", &labels), "busy_web", cluster.node(0));
    let deploy = deploy.each_ref().map(String::as_str);
    scene.docker(&deploy);
    let (probe, first) = (scene.probe("busy-probe", "busy"), scene.tasks(web, 1).remove(0));
    scene.wait_for_paths(&probe, std::slice::from_ref(&first), "busy");
    let before = service(&cluster, web);
    let url = format!("http://{}/cgi-bin/slow", cluster.vip(web, "busy").unwrap());
    let load = Load::from_task(&probe, 6, 6, &[url]).unwrap();
    let tasks = ids(scene.tasks(web, 3));
    assert!(tasks.contains(&first.id));
    assert_eq!(service(&cluster, web)["PreviousSpec"], Value::Null);
    let listed = ["service", "ls", "--filter=name=busy_web", "--format={{.Replicas}}"];
    assert_eq!(scene.docker(&listed), "3/3");

    let path = format!("/services/{web}/update?version={}", before["Version"]["Index"]);
    let late = manager.api("POST", &path, &before["Spec"].to_string()).unwrap();
    assert_eq!((late.status, replicas(&cluster, web)), (200, 3), "{}", late.body);
    for by_shoal in [false, true] {
        let run = |args: &[&str]| if by_shoal { manager.shoal(args) } else { manager.docker(args) };
        for args in [&deploy[..], &["service", "rollback", "-d", web]] {
            run(args).unwrap().ok().unwrap();
            assert_eq!(replicas(&cluster, web), 3, "{args:?}");
        }
        let scaled = run(&["service", "scale", "-d", "busy_web=2"]).unwrap();
        assert!(format!("{scaled:?}").contains("follow its load"), "{scaled:?}");
    }
    wait_for("a finding", patiently(), || {
        let status = manager.shoal(&["status"])?;
        ensure!(status.stdout.contains("its maximum is 3"), "{status:?}");
        Ok(())
    })
    .unwrap();
    assert_eq!(ids(scene.tasks(web, 3)), tasks);
    let requests = load.stop().unwrap();
    assert_eq!(requests.lost, 0, "{requests:?}");
    wait_for_replicas(&cluster, web, 1);
    let events = ["events", "--since=5m", "--until=0s", "--filter=service=busy_web"];
    wait_for("events with the numbers", patiently(), || {
        let seen = scene.docker(&events);
        ensure!(seen.contains("replicas.new=3") && seen.contains("replicas.new=1"), "{seen}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_service_at_0_answers_also_at_the_moment_of_its_last_tasks_end() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let deploy = stack(&mut scene, "idle", &["shoal.scale.min=0", "shoal.scale.down-after=2s"]);
    scene.docker(&deploy.each_ref().map(String::as_str));
    let probe = scene.probe("idle-probe", "idle");
    // By its alias, which no task has at that time.
    let ask = || cluster.exec(&probe, "timeout 30 wget -q -O- http://web/").unwrap().ok().unwrap();
    wait_for_replicas(&cluster, "idle_web", 0);
    wait_for("the end of its task", patiently(), || {
        let tasks = scene.docker(&["service", "ps", "-q", "idle_web"]);
        ensure!(tasks.is_empty(), "{tasks}");
        Ok(())
    })
    .unwrap();
    Page::parse(&ask()).unwrap();
    assert_eq!(replicas(&cluster, "idle_web"), 1);
    // A request that is under way keeps the task, however long it is.
    let task = scene.tasks("idle_web", 1).remove(0);
    cluster.exec(&task, "sed -i s/300000/4500000/ /www/cgi-bin/slow").unwrap().ok().unwrap();
    let slow = cluster.exec(&probe, "timeout 30 wget -q -O- http://web/cgi-bin/slow").unwrap();
    Page::parse(&slow.ok().unwrap()).unwrap();
    assert_eq!(ids(cluster.running_tasks("idle_web").unwrap()), [task.id]);
    let nodes: &Cluster = &cluster;
    for _ in 0..2 {
        // The shell is ready, so that the request comes within milliseconds of the decision.
        let go = format!("/proc/{}/root/tmp/go", probe.pid);
        let script = "timeout 60 sh -c 'until rm /tmp/go; do usleep 5000; done' 2>/dev/null; \
                      timeout 30 wget -q -O- http://web/";
        std::thread::scope(|scope| {
            let asking = scope.spawn(|| nodes.exec(&probe, script).unwrap().ok().unwrap());
            while replicas(&cluster, "idle_web") > 0 && !asking.is_finished() {
                sleep(Duration::from_millis(10));
            }
            fs::write(go, "").unwrap();
            Page::parse(&asking.join().unwrap()).unwrap();
        });
        scene.tasks("idle_web", 1);
    }
}

#[test]
fn replicas_follow_the_use_of_cpu() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = [
        "--limit-cpu=0.1",
        "--label=shoal.scale.max=2",
        "--label=shoal.scale.cpu=3%",
        "--label=shoal.scale.down-after=2s",
    ];
    let work = "trap 'exit 0' TERM; until [ -e /tmp/rest ]; do :; done; sleep 600 & wait";
    scene.begin("worker", 1, &options, &["sh", "-c", work]);
    for task in scene.tasks("worker", 2) {
        cluster.exec(&task, "touch /tmp/rest").unwrap().ok().unwrap();
    }
    wait_for_replicas(&cluster, "worker", 1);
    let sleeping = ["service", "update", "-d", "--label-add=shoal.scale.min=0", "worker"];
    let refusal = cluster.node(0).docker(&sleeping).unwrap().message().unwrap();
    assert!(refusal.contains("label shoal.scale.min: with 0"), "{refusal}");
}
