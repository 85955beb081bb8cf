//! A node whose supervisor stands in for its daemon.
use super::{LABEL, NAME, Proxied, own_root, served, shoal, start_daemon, whole};
use crate::fixture::{Scene, sh, sh_until};
use anyhow::ensure;
use shoal_tests::{Page, Repaired, patiently, wait_for};

#[test]
fn a_node_without_a_daemon_follows_releases_and_routes_and_restarts_its_processes() {
    let Proxied(cluster) = &Proxied::on();
    cluster.expect_repair(Repaired::Process);
    cluster.expect_error("the HTTP proxy does not work; trying again: its process was lost");
    cluster.expect_error("no shoal net process");
    cluster.expect_error("cannot update the data plane");
    let (mut scene, manager, away) = (Scene::on(cluster), cluster.node(0), cluster.node(2));
    scene.network("away", &[]);
    let here = ["--network=away", "--constraint=node.hostname==node1"];
    let web = [LABEL, "--label=shoal.http.port=80", "--publish=8177:80", "--update-monitor=1ms"];
    scene.begin("away-web", 1, &[&here[..], &web].concat(), &[]);
    scene.service("away-db", 1, &[here[0], "--constraint=node.hostname==node3"], &[]);
    let root = own_root(cluster);
    let answers = |name: &str| {
        served(cluster, name, &root);
        let url = format!("http://{}:8177/", away.addr());
        let ask = || Page::parse(&cluster.client(0).http_get(&url)?.body);
        wait_for("the published port", patiently(), ask).unwrap();
    };
    answers(NAME);
    let processes = || ["net", "http"].map(|command| away.pid_of(command).unwrap());
    let ([net, proxy], old) = (processes(), scene.tasks("away-web", 1).remove(0));

    away.stop_daemon().unwrap();
    sh_until(manager, "shoal node inspect -f '{{.Status.State}}' node3", "down");
    shoal(cluster, "service update -d --force --label-add shoal.http.host=next.internal away-web");
    scene.remove_at_end("away-job");
    let job = "--name away-job --mode replicated-job --restart-condition none shoal-web:1";
    shoal(cluster, &format!("service create -d {} {job} wget -qO- away-db", here.join(" ")));
    sh_until(manager, "shoal service ps --format '{{.CurrentState}}' away-job", "Complete");
    wait_for("the new release", patiently(), || {
        ensure!(cluster.running_tasks("away-web")?.iter().any(|task| task.id != old.id));
        Ok(())
    })
    .unwrap();
    answers("next.internal");
    assert_eq!(processes(), [net, proxy], "they are adopted");

    sh(away, &format!("kill -KILL {net} {proxy}"));
    answers("next.internal");

    let (restarted, logged) = (processes(), away.logs().len());
    start_daemon(away);
    whole(cluster);
    answers("next.internal");
    assert_eq!(processes(), restarted);
    assert!(!away.logs()[logged..].contains("older than the current one"));
    let status = manager.shoal(&["status"]).unwrap().stdout;
    assert!(!status.contains("away-"), "{status}");
}
