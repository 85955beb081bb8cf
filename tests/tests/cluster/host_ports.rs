//! Ports published in mode `host`: a port of a node leads to the task on that node.

use crate::fixture::{MEMBERS, Scene, cluster, sh_until};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::{
    Page, RunningTask, Segment, WEB_IMAGE, address, in_network_of, patiently, wait_for,
};
use std::{net::UdpSocket, time::Duration};

/// Returns the published ports in a task's status.
fn ports(scene: &Scene<'_>, task: &RunningTask) -> anyhow::Result<Vec<Value>> {
    let task = scene.cluster.object(&format!("/tasks/{}", task.id))?;
    let ports = task.pointer("/Status/PortStatus/Ports").and_then(Value::as_array);
    ports.cloned().context("the task shows no ports")
}

#[test]
fn a_host_port_answers_on_its_tasks_node_alone_and_the_task_sees_the_client() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let publish = ["--publish", "mode=host,target=80,published=8106", "--endpoint-mode", "dnsrr"];
    let task = scene.service("host-one", 1, &publish, &[]).remove(0);
    let shown = scene.docker(&["service", "ps", "--format", "{{.Ports}}", "host-one"]);
    assert_eq!(shown.trim(), "*:8106->80/tcp");
    let list = ["ps", "-f", &format!("id={}", task.container), "--format", "{{.Ports}}"];
    let shown = cluster.node(task.node).docker(&list).unwrap().ok().unwrap();
    // Once more for IPv6.
    assert!(shown.starts_with("0.0.0.0:8106->80/tcp, "), "{shown}");
    let url = |node: usize| format!("http://{}:8106/", cluster.node(node).addr());
    let page = wait_for("a page", patiently(), || {
        Page::parse(&cluster.client(0).http_get(&url(task.node))?.body)
    });
    assert_eq!(page.unwrap().client, address(Segment::Clients, 0).0);
    for other in (0..MEMBERS).filter(|node| *node != task.node) {
        assert!(cluster.client(0).http_get(&url(other)).is_err(), "node {other} answers, too");
    }
}

#[test]
fn a_port_the_node_chooses_is_shown_and_leads_to_the_task() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let publish =
        ["--publish", "mode=host,target=80", "--publish", "mode=host,target=7,protocol=udp"];
    scene.service("host-any", 2, &publish, &[]);
    for task in cluster.running_tasks("host-any").unwrap() {
        let ports = ports(&scene, &task).unwrap();
        let port = |target: u16| {
            let port = ports.iter().find(|p| p["TargetPort"] == target).unwrap();
            assert_eq!(port["PublishMode"], "host");
            u16::try_from(port["PublishedPort"].as_u64().unwrap()).unwrap()
        };
        let (web, echo) = (port(80), port(7));
        assert!((32_768..=60_999).contains(&web) && (32_768..=60_999).contains(&echo), "{ports:?}");
        let node = cluster.node(task.node).addr();
        let page = wait_for("a page", patiently(), || {
            Page::parse(&cluster.client(0).http_get(&format!("http://{node}:{web}/"))?.body)
        });
        assert!(task.container.starts_with(&page.unwrap().task), "another task answers");

        let server = in_network_of(task.pid, || UdpSocket::bind("[::]:7").unwrap()).unwrap();
        server.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let client =
            cluster.client(0).in_network(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
        client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        wait_for("an echo", patiently(), || {
            client.send_to(b"over-udp", (node, echo))?;
            let mut packet = [0; 16];
            let (length, from) = server.recv_from(&mut packet)?;
            ensure!(from.ip().to_canonical() == address(Segment::Clients, 0).0, "from {from}");
            server.send_to(&packet[..length], from)?;
            let (length, from) = client.recv_from(&mut packet)?;
            ensure!(&packet[..length] == b"over-udp" && from == (node, echo).into());
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn a_host_port_that_is_taken_on_every_node_leaves_the_next_task_waiting() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let publish = ["-d", "--publish", "mode=host,target=80,published=8107"];
    scene.remove_at_end("host-all");
    let create = ["service", "create", "--name", "host-all", "--mode", "global"];
    scene.docker(&[&create, &publish[..], &[WEB_IMAGE]].concat());
    cluster.wait_for_tasks("host-all", MEMBERS, patiently()).unwrap();
    scene.remove_at_end("host-late");
    let create = ["service", "create", "--name", "host-late"];
    scene.docker(&[&create, &publish[..], &[WEB_IMAGE]].concat());
    let expected = format!("no suitable node (host-mode port already in use on {MEMBERS} nodes)");
    wait_for("the reason", patiently(), || {
        let args = ["service", "ps", "--no-trunc", "--format", "{{.Error}}", "host-late"];
        let output = cluster.node(0).docker(&args)?.ok()?;
        ensure!(output.contains(&expected), "{output:?}");
        Ok(())
    })
    .unwrap();
    scene.docker(&["service", "rm", "host-all"]);
    cluster.wait_for_tasks("host-late", 1, patiently()).unwrap();
}

#[test]
fn a_task_keeps_its_port_through_a_mistyped_tag_and_then_passes_it_on() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let node = cluster.node(0);
    let constraint = format!("node.hostname=={}", node.name());
    let options = ["-p", "mode=host,published=8377,target=80", "--constraint", &constraint];
    scene.begin("hp-typo", 1, &options, &[]);
    let old = scene.tasks("hp-typo", 1).remove(0);
    let update = ["service", "update", "-d", "--no-resolve-image", "--force", "hp-typo", "--image"];
    let url = format!("http://{}:8377/", node.addr());
    let responds = || wait_for("a response", patiently(), || cluster.client(0).http_get(&url));

    scene.docker(&[&update[..], &["127.0.0.1:9/mistyped:1"]].concat());
    sh_until(node, "shoal service inspect -f '{{.UpdateStatus.State}}' hp-typo", "paused");
    assert_eq!(cluster.running_tasks("hp-typo").unwrap()[0].id, old.id);
    responds().unwrap();

    scene.docker(&[&update[..], &[WEB_IMAGE, "--update-monitor", "100ms"]].concat());
    sh_until(node, "shoal service inspect -f '{{.UpdateStatus.State}}' hp-typo", "completed");
    assert_ne!(scene.tasks("hp-typo", 1)[0].id, old.id);
    responds().unwrap();
}
