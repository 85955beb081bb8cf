//! A route to a service whose minimum of replicas is 0.

use super::{LABEL, NAME, Proxied, SERVER, curl, own_root, served, shoal};
use crate::fixture::Scene;
use anyhow::ensure;
use shoal_tests::{Outcome, Page, patiently, wait_for};

#[test]
fn a_request_by_a_route_wakes_its_service() {
    let proxied = Proxied::on();
    let (cluster, mut scene) = (&*proxied.0, Scene::on(&proxied.0));
    scene.network("asleep", &[]);
    let sleeps = ["--label=shoal.scale.min=0", "--label=shoal.scale.down-after=1s", LABEL];
    // Without a network of its own it is reached on `ingress`.
    for (name, network) in [("asleep-a", &["--network=asleep"][..]), ("asleep-b", &[])] {
        scene.begin(name, 1, &[&sleeps, network].concat(), &SERVER);
        let root = own_root(cluster);
        served(cluster, NAME, &root);
        wait_for("the end of its task", patiently(), || {
            let tasks = scene.docker(&["service", "ps", "-q", name]);
            ensure!(tasks.is_empty(), "{tasks}");
            Ok(())
        })
        .unwrap();
        let mut curl = curl(cluster, cluster.node(2), &root);
        let answer = Outcome::of(curl.arg(format!("https://{NAME}/"))).unwrap();
        Page::parse(&answer.ok().unwrap()).unwrap();
        shoal(cluster, &format!("service rm {name}"));
    }
}
