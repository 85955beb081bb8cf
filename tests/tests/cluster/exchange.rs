//! Distribution of images between nodes: loaded on one manager, or pulled once.

use crate::{
    fixture::{MEMBERS, Scene, Shared, cluster},
    images::registry,
};
use shoal_images::testimage;
use shoal_registry::testregistry::Options;
use shoal_tests::{busybox, patiently};
use std::{fs, time::Instant};

const SLEEP: &[&str] = &["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 1000 & wait"];

/// Runs `docker load` on the first node only. Images differ by their content.
fn load(cluster: &Shared, name: &str, content: &[u8]) {
    let files: &[(&str, &[u8], u32)] = &[("etc/version", content, 0o644)];
    let archive = testimage::busybox_archive(busybox().unwrap(), name, SLEEP, files).unwrap();
    let path = cluster.directory().join("exchanged.tar");
    fs::write(&path, archive).unwrap();
    cluster.node(0).docker(&["load", "-i", path.to_str().unwrap()]).unwrap().ok().unwrap();
}

/// Removes an image from all nodes.
fn forget(cluster: &Shared, name: &str) {
    for node in &cluster.nodes()[..MEMBERS] {
        node.docker(&["rmi", "-f", name]).unwrap();
    }
}

/// Creates a service with a running task on each node.
fn everywhere(cluster: &Shared, scene: &mut Scene<'_>, name: &str, image: &str) {
    scene.remove_at_end(name);
    let create = ["service", "create", "-d", "--mode", "global", "--restart-delay", "1s", "--name"];
    scene.docker(&[&create[..], &[name, image]].concat());
    let tasks = cluster.wait_for_tasks(name, MEMBERS, patiently()).unwrap();
    assert_eq!(tasks.len(), MEMBERS);
}

#[test]
fn an_image_loaded_on_one_manager_runs_on_all_nodes() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    load(&cluster, "exchanged:1", b"one");
    let began = Instant::now();
    everywhere(&cluster, &mut scene, "exchange-loaded", "exchanged:1");
    eprintln!("on {MEMBERS} nodes after {:?}", began.elapsed());
    let ids = |image: &str| {
        let of = |node: &shoal_tests::Node| {
            node.docker(&["image", "inspect", "-f", "{{.Id}}", image]).unwrap().ok().unwrap()
        };
        cluster.nodes()[..MEMBERS].iter().map(of).collect::<Vec<_>>()
    };
    let all = ids("exchanged:1");
    assert!(all.iter().all(|id| *id == all[0]), "{all:?}");
    drop(scene);
    forget(&cluster, "exchanged:1");
}

#[test]
fn a_registry_that_is_gone_stops_nobody_whose_image_is_in_the_cluster() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    // The registry listens on the first node's loopback. Other nodes cannot reach it.
    let mut registry = registry(&cluster, "shared:1", Options::default());
    let image = format!("{}/shared:1", registry.name());
    cluster.node(0).docker(&["pull", &image]).unwrap().ok().unwrap();
    everywhere(&cluster, &mut scene, "exchange-pinned", &image);
    let pinned = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let pinned = scene.docker(&["service", "inspect", "-f", pinned, "exchange-pinned"]);
    assert!(pinned.contains("@sha256:"), "{pinned}");
    registry.stop().unwrap();
    everywhere(&cluster, &mut scene, "exchange-gone", &image);
    drop(scene);
    forget(&cluster, &image);
}

#[test]
fn a_digest_for_the_image_that_the_tasks_run_replaces_none() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let registry = registry(&cluster, "unpinned:1", Options::default());
    let (name, image) = ("exchange-unpinned", format!("{}/unpinned:1", registry.name()));
    cluster.node(0).docker(&["pull", &image]).unwrap().ok().unwrap();
    scene.remove_at_end(name);
    let create = ["service", "create", "-d", "--no-resolve-image", "--mode", "global", "--name"];
    scene.docker(&[&create[..], &[name, &image]].concat());
    cluster.wait_for_tasks(name, MEMBERS, patiently()).unwrap();
    let after = |more: &[&str]| {
        let update = ["service", "update", "-d", "--image", &image, name];
        cluster.node(0).shoal(&[&update[..], more].concat()).unwrap().ok().unwrap();
        scene.docker(&[
            "service",
            "inspect",
            "-f",
            "{{.Spec.TaskTemplate.ContainerSpec.Image}}",
            name,
        ])
    };
    let tasks = |filter: &str| {
        let ids = scene.docker(&["service", "ps", "-q", "--filter", filter, name]);
        std::collections::BTreeSet::from_iter(ids.lines().map(str::to_owned))
    };
    let before = tasks("desired-state=running");
    assert!(after(&[]).contains("@sha256:"), "the digest is recorded");
    assert_eq!(tasks("_up-to-date=true"), before);
    assert!(after(&["--env-add", "A=b"]).contains("@sha256:"), "new tasks get the digest");
    drop(scene);
    forget(&cluster, &image);
}
