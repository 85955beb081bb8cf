//! Replicas of gunicorn in trouble, and what the status advises.

use super::{GUNICORN, HTTP, PYTHON, caller, service};
use crate::{
    fixture::{Scene, cluster},
    status::advised,
};
use anyhow::ensure;
use shoal_tests::{Cluster, RunningTask, patiently, wait_for};

/// Lets a task open so many connections a second, until it is removed.
fn crowd(cluster: &Cluster, task: &RunningTask, arguments: &str) {
    let command = format!("{PYTHON} crowd {arguments}");
    let detached = ["exec", "-d", &task.container, "sh", "-c", &command];
    cluster.node(task.node).docker(&detached).unwrap().ok().unwrap();
}

/// Waits until a node has a series with this beginning and these labels above a value.
fn wait_for_metric(cluster: &Cluster, node: usize, name: &str, labels: &[&str], above: f64) {
    wait_for(&format!("{name} with {labels:?}"), patiently(), || {
        let metrics = cluster.node(node).metrics()?;
        let series = metrics.lines().filter(|line| line.starts_with(name));
        let wanted = series.filter(|line| labels.iter().all(|label| line.contains(label)));
        let sum: f64 = wanted.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
        ensure!(sum > above, "{sum}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_replica_that_hangs_is_avoided_counted_and_named() {
    let cluster = &cluster();
    let mut scene = Scene::on(cluster);
    scene.network("hung", &[]);
    let options = ["--network=hung", "--update-monitor=100ms", "--update-parallelism=0"];
    let tasks = service(&mut scene, "hung-api", 2, &options, &GUNICORN);
    let client = caller(&mut scene, "hung-client", "hung");
    crowd(cluster, &client, "hung-api 8000 60 /");
    let of_service = r#"service="hung-api""#;
    wait_for_metric(cluster, client.node, "shoal_lb_response_seconds_count", &[of_service], 60.0);
    cluster.exec(&tasks[0], "touch /tmp/hang").unwrap().ok().unwrap();
    let abandoned = [of_service, r#"reason="abandoned""#];
    wait_for_metric(cluster, client.node, "shoal_lb_broken_connections_total", &abandoned, 0.0);
    wait_for_metric(cluster, client.node, "shoal_lb_ejections_total", &[of_service], 0.0);
    advised(cluster.node(0), "backend-ejected", "service hung-api")
        .saying("does not respond to it")
        .look()
        .follow("shoal service update --force *", &[]);
}

#[test]
fn an_overloaded_service_is_named_behind_a_vip_and_behind_the_mesh() {
    let cluster = &cluster();
    let mut scene = Scene::on(cluster);
    scene.network("busy", &[]);
    service(&mut scene, "busy-plain", 1, &["--network=busy"], &GUNICORN);
    let limited = ["--network=busy", HTTP, "--label=shoal.http.max-requests=1"];
    service(&mut scene, "busy-mesh", 1, &limited, &GUNICORN);
    let client = caller(&mut scene, "busy-client", "busy");
    // Eight threads serve 40 of these requests a second.
    crowd(cluster, &client, "busy-plain 8000 25 /?0.2");
    let plain = [r#"service="busy-plain""#];
    wait_for_metric(cluster, client.node, "shoal_lb_response_seconds_count", &plain, 60.0);
    crowd(cluster, &client, "busy-plain 8000 40 /?0.2");
    crowd(cluster, &client, "busy-mesh 8000 20 /?0.2");
    let one = cluster.node(0);
    let behind_vip = advised(one, "service-overloaded", "service busy-plain")
        .saying("give up before port 8000 responds")
        .advising("shoal.http.ports=8000");
    let behind_mesh = advised(one, "service-overloaded", "service busy-mesh").saying("rejected");
    cluster.exec(&client, "touch /tmp/stop").unwrap().ok().unwrap();
    behind_vip.follow("shoal service scale *=*", &[]);
    behind_mesh.follow("shoal service scale *=*", &[]);
}
