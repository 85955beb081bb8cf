//! Services that change under load, or whose health changes.

use crate::fixture::{MEMBERS, Scene, cluster};
use anyhow::ensure;
use shoal_tests::{
    Cluster, Load, RequestLoop, RunningTask, WEB_IMAGE, metric_sum, patiently, wait_for,
};
use std::{collections::BTreeSet, time::Duration};

/// A server that accepts no new connections after the stop signal, and finishes current ones, like
/// a well-behaved application. It has no additional delay, which would hide late table updates.
const SERVER: &str =
    "trap 'kill $server; sleep 1; exit 0' TERM; httpd -f -p 80 -h /www & server=$!; wait";

/// Returns the number of connections on all nodes that were refused and retried at another backend.
fn refused(cluster: &Cluster) -> f64 {
    let texts = cluster.nodes()[..MEMBERS].iter().map(|n| n.metrics().unwrap());
    let reason = [("reason", "syn_retried")];
    texts.map(|text| metric_sum(&text, "shoal_lb_drops_total", &reason).unwrap()).sum()
}

fn all_new(cluster: &Cluster, service: &str, before: &[RunningTask]) -> Vec<RunningTask> {
    let old: BTreeSet<&str> = before.iter().map(|task| task.id.as_str()).collect();
    wait_for("new tasks in place of all old ones", patiently(), || {
        let now = cluster.running_tasks(service)?;
        let fresh = now.iter().all(|task| !old.contains(task.id.as_str()));
        ensure!(now.len() == before.len() && fresh, "{now:?}");
        Ok(now)
    })
    .unwrap()
}

#[test]
fn no_request_is_lost_while_a_service_is_updated_and_scaled() {
    const PORT: u16 = 8141;
    const SLOW: Duration = Duration::from_millis(100);
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("upd-app", &[]);
    // Without a health check a task is a backend as soon as its process exists, ready or not.
    let check = ["--health-cmd", "wget -q -O /dev/null http://127.0.0.1/"];
    let often = ["--health-interval", "500ms", "--health-retries", "30"];
    let options = ["--network", "upd-app", "-p", &format!("{PORT}:80"), "--update-monitor", "1s"];
    let options = [&options[..], &check, &often].concat();
    scene.begin("upd-web", 3, &options, &["sh", "-c", SERVER]);
    let probe = scene.probe("upd-probe", "upd-app");
    let mut tasks = scene.tasks("upd-web", 3);
    for task in &tasks {
        let health = ["inspect", "-f", "{{.State.Health.Status}}", &task.container];
        let health = cluster.node(task.node).docker(&health).unwrap().ok().unwrap();
        assert_eq!(health, "healthy", "the container has the check of its service");
    }
    let urls: Vec<String> = cluster.nodes()[..MEMBERS]
        .iter()
        .map(|node| format!("http://{}:{PORT}/", node.addr()))
        .collect();
    for url in &urls {
        wait_for("an answer", patiently(), || cluster.client(0).http_get(url)).unwrap();
    }
    // One node receives all updates late, and the others wait for it.
    let slow = cluster.delay(2, SLOW).unwrap();
    let refused_before = refused(&cluster);
    let inside = RequestLoop::start(&cluster, &probe, "http://upd-web/").unwrap();
    let outside = Load::from_host(cluster.client(0), urls.len(), 0, &urls).unwrap();
    for order in ["start-first", "stop-first"] {
        scene.docker(&["service", "update", "-d", "--force", "--update-order", order, "upd-web"]);
        tasks = all_new(&cluster, "upd-web", &tasks);
    }
    for replicas in [1, 3] {
        scene.docker(&["service", "scale", "-d", &format!("upd-web={replicas}")]);
        cluster.wait_for_tasks("upd-web", replicas, patiently()).unwrap();
    }
    let (outside, inside) = (outside.stop().unwrap(), inside.stop().unwrap());
    drop(slow);
    assert!(outside.lost == 0, "published port: {outside:?}");
    assert!(inside.lost.is_empty(), "VIP: {inside:?}");
    // On the slow link a request takes most of a second.
    assert!(
        inside.answered > 5 && outside.answered + inside.answered > 80,
        "{inside:?} {outside:?}"
    );
    eprintln!("{} requests, none lost", outside.answered + inside.answered);
    let refused = refused(&cluster) - refused_before;
    assert!(refused == 0.0, "{refused} connections found a backend that was stopping");
}

#[test]
fn a_task_serves_while_it_is_healthy_and_is_replaced_when_it_is_not() {
    let cluster = cluster();
    let scene = &mut Scene::on(&cluster);
    scene.network("upd-well", &[]);
    let probe = scene.probe("upd-well-probe", "upd-well");
    let node = cluster.node(1);
    let health = ["--health-cmd", "test -e /tmp/well", "--health-interval", "200ms"];
    let place = ["--constraint", "node.hostname==node2", "--restart-delay", "0s"];
    let fixed = ["service", "create", "-d", "--name", "upd-well-web", "--network", "upd-well"];
    let retries = ["--health-retries", "3", "--health-start-period", "60s"];
    let start = ["--health-start-interval", "100ms", WEB_IMAGE];
    scene.docker(&[&fixed[..], &health, &place, &retries, &start].concat());
    scene.remove_at_end("upd-well-web");
    let listed = || {
        let format = ["ps", "--filter", "name=upd-well-web", "--format", "{{.ID}} {{.Status}}"];
        node.docker(&format)?.ok()
    };
    let line = wait_for("a container that starts", patiently(), || {
        let listed = listed()?;
        ensure!(listed.contains("(health: starting)"), "{listed}");
        Ok(listed)
    })
    .unwrap();
    let container = line.split(' ').next().unwrap().to_owned();
    let id = scene.docker(&["service", "ps", "-q", "upd-well-web"]);
    let format = "{{.Status.State}} {{with .Status.ContainerStatus}}{{.ContainerID}}{{end}}";
    let status = ["inspect", "--type", "task", "--format", format, id.trim()];
    wait_for("the container in the status of a task that starts", patiently(), || {
        let status = cluster.node(0).docker(&status)?.ok()?;
        ensure!(status.starts_with(&format!("starting {container}")), "{status}");
        Ok(())
    })
    .unwrap();
    let ask = "timeout 2 wget -q -O - http://upd-well-web/";
    cluster.exec(&probe, ask).unwrap().message().unwrap();
    assert_eq!(cluster.running_tasks("upd-well-web").unwrap(), []);

    node.docker(&["exec", &container, "touch", "/tmp/well"]).unwrap().ok().unwrap();
    let task = cluster.wait_for_tasks("upd-well-web", 1, patiently()).unwrap().remove(0);
    assert!(task.container.starts_with(&container), "{task:?}");
    wait_for("an answer", patiently(), || cluster.exec(&probe, ask)?.ok()).unwrap();
    assert!(listed().unwrap().contains("(healthy)"), "{}", listed().unwrap());
    let format =
        "{{.State.Health.Status}} {{.State.Health.FailingStreak}} {{len .State.Health.Log}}";
    let health = node.docker(&["inspect", "-f", format, &container]).unwrap().ok().unwrap();
    assert!(health.starts_with("healthy 0 "), "{health}");

    node.docker(&["exec", &container, "rm", "/tmp/well"]).unwrap().ok().unwrap();
    wait_for("a replacement that starts", patiently(), || {
        let listed = listed()?;
        ensure!(!listed.contains(&container) && listed.contains("(health: starting)"), "{listed}");
        Ok(())
    })
    .unwrap();
    cluster.exec(&probe, ask).unwrap().message().unwrap();
    let format = "{{.CurrentState}} {{.Error}}";
    let ps = ["service", "ps", "--no-trunc", "--format", format, "upd-well-web"];
    let history = scene.docker(&ps);
    let unhealthy = |l: &str| l.starts_with("Failed") && l.contains("unhealthy container");
    assert!(history.lines().any(unhealthy), "{history}");
}
