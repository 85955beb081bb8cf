//! The faults that are injected into the cluster of [`managers`].

use super::{healthy, named};
use crate::{
    fixture::sh,
    managers::{self, WORKER, whole},
};
use shoal_tests::{Clock, WEB_IMAGE, patiently};

#[test]
fn paused_and_stopped_nodes_and_wrong_clocks_are_named() {
    let cluster = managers::cluster();
    let (asked, worker) = (cluster.node(0), cluster.node(WORKER));
    let object = format!("node {}", worker.name());
    let docker = |args: &[&str]| asked.docker(args).unwrap().ok().unwrap();
    let place = format!("node.hostname=={}", worker.name());
    docker(&["service", "create", "-d", "--name", "mgr-st", "--constraint", &place, WEB_IMAGE]);
    cluster.wait_for_tasks("mgr-st", 1, patiently()).unwrap();
    // Unlike Docker's client, this one tries again if the leader changes the node meanwhile.
    let set =
        |to: &str| sh(asked, &format!("shoal node update --availability {to} {}", worker.name()));
    set("pause");
    let paused = named(asked, &[], "node-inactive", &object);
    set("active");
    docker(&["service", "rm", "mgr-st"]);

    worker.stop_daemon().unwrap();
    let down = named(cluster.node(1), &[], "node-down", &object);
    let clock = Clock::new(cluster.directory(), "status").unwrap();
    clock.start_daemon(worker).unwrap();
    whole(&cluster);
    clock.set(600).unwrap();
    let wrong = named(asked, &[], "clock-wrong", &object);
    clock.set(0).unwrap();
    worker.restart_daemon().unwrap();
    whole(&cluster);
    paused.unwrap();
    down.unwrap();
    let wrong = wrong.unwrap();
    assert!(wrong["What"].as_str().unwrap().contains("ahead of the other nodes'"), "{wrong}");
    healthy(&cluster);
}

#[test]
fn a_certificate_that_is_not_renewed_is_named_before_it_ends() {
    /// Certificates are valid for 90 days, and renewed after at most 72.
    const LATE: i64 = 85 * 24 * 3_600;
    let cluster = managers::cluster();
    let worker = cluster.node(WORKER);
    let clock = Clock::new(cluster.directory(), "certificate").unwrap();
    clock.set(LATE).unwrap();
    worker.stop_daemon().unwrap();
    cluster.cut(WORKER).unwrap();
    let started = clock.start_daemon(worker);
    let ending = named(worker, &[], "certificate-expires", &format!("node {}", worker.name()));
    let stopped = worker.stop_daemon();
    cluster.heal(WORKER).unwrap();
    started.and(stopped).unwrap();
    worker.start_daemon().unwrap();
    whole(&cluster);
    let ending = ending.unwrap();
    assert!(ending["What"].as_str().unwrap().contains("was not renewed"), "{ending}");
    healthy(&cluster);
}
