//! Debug logs show each step of a task, a request, a volume move and a build, and no secrets.
//! The harness starts each daemon with `--debug`.

use crate::fixture::{Scene, own_swarm, sh, sh_until};
use anyhow::ensure;
use shoal_tests::{Node, Outcome, WEB_IMAGE, patiently, wait_for, web_image};
use std::fs;

/// The start of every secret in these tests: as text, in base64 and as a list of bytes.
const SECRETS: [&str; 3] = ["classified-", "Y2xhc3NpZmll", "99, 108, 97, 115, 115"];

/// The logs of the daemon, and of the overlay and the proxy if they have started.
fn logs(node: &Node) -> String {
    let read = |name: &str| fs::read_to_string(node.exec_root().join(name)).unwrap_or_default();
    [node.logs(), read("net.log"), read("http.log")].join("\n")
}

fn is_logged(node: &Node, parts: &[&str]) -> bool {
    logs(node).lines().any(|line| parts.iter().all(|part| line.contains(part)))
}

#[track_caller]
fn wait_for_line(node: &Node, parts: &[&str]) {
    wait_for("a log line", patiently(), || {
        ensure!(is_logged(node, parts), "no line has {parts:?}:\n{}", logs(node));
        Ok(())
    })
    .unwrap();
}

#[track_caller]
fn assert_not_logged(node: &Node, secrets: &[&str]) {
    for line in logs(node).lines() {
        assert!(!secrets.iter().any(|secret| line.contains(secret)), "a secret is logged: {line}");
    }
}

#[test]
fn debug_logs_follow_a_task_to_its_first_connection_without_its_secrets() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let mut scene = Scene::on(&cluster);
    sh(node, "shoal log-level info");
    scene.network("traced", &[]);
    let client = scene.probe("client", "traced");
    assert!(!is_logged(node, &["creating a task", &client.id]));

    sh(node, "shoal log-level debug");
    sh(node, "printf classified-secret | shoal secret create password -");
    let options = ["--network", "traced", "--secret", "password", "--env", "KEY=classified-value"];
    let task = scene.service("web", 1, &options, &[]).remove(0);
    let address = task.address_on(&cluster.network_id("traced").unwrap()).unwrap().to_string();
    wait_for_line(node, &["created a service", "service=\"web\""]);
    for step in [
        "creating a task",
        "allocated a task's addresses",
        "assigning a task to a node",
        "received a task",
        "created the task's container",
        "a node reported a task's state",
        "added a backend",
    ] {
        wait_for_line(node, &[step, &task.id]);
    }
    wait_for_line(node, &["received a task", "task{task="]);
    wait_for_line(node, &["added a backend", &address]);
    wait_for_line(node, &["set a DNS record", &address]);

    assert!(!is_logged(node, &["first connection", &task.id]));
    let request = "timeout 5 wget -q -O /dev/null http://web/";
    wait_for("a response", patiently(), || cluster.exec(&client, request)?.ok()).unwrap();
    wait_for_line(node, &["first connection", &task.id]);

    sh(node, "shoal log-level --reset");
    assert_not_logged(node, &SECRETS);
}

#[test]
fn debug_logs_follow_a_request_and_a_volume_to_another_node_without_contents_or_keys() {
    let cluster = own_swarm(2);
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    let token = sh(manager, "shoal swarm join-token -q worker");
    sh(manager, "shoal http enable --ca own");
    cluster.load_image(&web_image().unwrap()).unwrap();
    let mut scene = Scene::on(&cluster);
    let options = ["--label=shoal.http.host=shop.internal", "--constraint=node.role==worker"];
    let task = scene.service("shop", 1, &options, &[]).remove(0);

    let request = |arguments: &[&str]| {
        wait_for("a response", patiently(), || {
            let mut curl = cluster.client(0).command("curl");
            curl.args(["-q", "-sS", "--insecure", "--noproxy", "*", "--max-time", "30"]);
            curl.args(["--connect-to", &format!("::{}:", manager.addr())]);
            curl.args(["-H", "Authorization: Bearer classified-token"]);
            curl.args(["-H", "Cookie: session=classified-cookie"]);
            Outcome::of(curl.args(arguments))?.ok()
        })
        .unwrap();
    };
    for version in ["--http1.1", "--http2"] {
        request(&[version, "--fail", "https://shop.internal/cgi-bin/index.cgi?classified-query"]);
        request(&[version, "https://shop.internal/classified-path"]);
    }
    request(&["http://other.internal/classified-path?classified-query"]);

    let span = "connection{client=";
    wait_for_line(manager, &[span, "matched a route", "shop"]);
    wait_for_line(manager, &[span, "chose a backend", &task.id, "attempt=1"]);
    wait_for_line(manager, &[span, "no route matches", "tls=false"]);
    wait_for_line(manager, &["added a peer", worker.name()]);
    wait_for_line(manager, &["measured the path to a peer", "address="]);
    for node in cluster.nodes() {
        let key = fs::read_to_string(node.data_root().join("swarm/net/wireguard.key")).unwrap();
        assert_not_logged(node, &[key.trim(), &token, "PRIVATE KEY"]);
        assert_not_logged(node, &SECRETS);
    }

    follow_a_volume_move(&mut scene, manager, worker);
}

fn follow_a_volume_move(scene: &mut Scene<'_>, source: &Node, target: &Node) {
    let copies =
        "shoal volume ls --cluster --format '{{.Name}} {{.Node}} {{.State}} {{.Services}};'";
    sh(source, "shoal volume create data; echo classified-row >volumes/data/_data/rows");
    sh_until(source, copies, "data node1");
    // The target receives the service's settings with the volume.
    let options = ["--mount", "src=data,dst=/data", "--env", "KEY=classified-value"];
    scene.service("app", 1, &options, &[]);
    sh_until(source, copies, "data node1 current app;");
    sh(source, "shoal volume move data node2");
    sh_until(target, "cat volumes/data/_data/rows", "classified-row");

    wait_for_line(source, &["volume_move{from=", "starting to move volumes", "\"data\""]);
    wait_for_line(source, &["move_source{volume=data", "sending a volume"]);
    wait_for_line(target, &["move_target{volume=data", "receiving a volume"]);
    wait_for_line(source, &["volume_move{from=", "finished a copy pass", "last=true"]);
    assert_not_logged(source, &SECRETS);
    assert_not_logged(target, &SECRETS);
}

#[test]
fn debug_logs_follow_a_build_without_its_arguments_or_secrets() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    sh(node, "mkdir context; printf classified-secret >build-secret");
    let write_step = |step: &str| {
        let dockerfile = format!("FROM {WEB_IMAGE}\nARG TOKEN\n{step}\n");
        fs::write(node.data_root().join("context/Dockerfile"), dockerfile).unwrap();
    };
    let build = "shoal build --build-arg TOKEN=classified-argument \
                 --secret id=key,src=build-secret context";

    write_step("RUN --mount=type=secret,id=key echo $TOKEN && cat /run/secrets/key");
    sh(node, build);
    wait_for_line(node, &["build{build=", "starting a build"]);
    wait_for_line(node, &["build{build=", "a stage is built"]);
    wait_for_line(node, &["a build ended", "succeeded=true"]);

    write_step("RUN echo $TOKEN classified-step && false");
    node.shell(build).unwrap().ok().unwrap_err();
    wait_for_line(node, &["a build ended", "succeeded=false"]);
    assert_not_logged(node, &SECRETS);
}
