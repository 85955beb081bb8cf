//! A route to a service whose minimum of replicas is 0.

use super::{Proxied, SERVER, curl, own_root, served};
use crate::fixture::Scene;
use anyhow::ensure;
use shoal_tests::{Outcome, Page, patiently, wait_for};

#[test]
fn a_request_by_a_route_wakes_its_service() {
    let proxied = Proxied::on();
    let (cluster, mut scene) = (&*proxied.0, Scene::on(&proxied.0));
    scene.network("asleep", &[]);
    let sleeps = ["--label=shoal.scale.min=0", "--label=shoal.scale.down-after=1s"];
    // Without a network of its own it is reached on `ingress`.
    let services = [("asleep-a", &["--network=asleep"][..]), ("asleep-b", &[])];
    for (name, network) in services {
        let host = format!("--label=shoal.http.host={name}.internal");
        scene.begin(name, 1, &[&sleeps[..], &[host.as_str()], network].concat(), &SERVER);
    }
    let root = own_root(cluster);
    for (name, _) in services {
        served(cluster, &format!("{name}.internal"), &root);
    }
    for (name, _) in services {
        wait_for("the end of its task", patiently(), || {
            let tasks = scene.docker(&["service", "ps", "-q", name]);
            ensure!(tasks.is_empty(), "{tasks}");
            Ok(())
        })
        .unwrap();
        let explained = super::shoal(cluster, &format!("service explain {name}"));
        assert!(
            explained.contains("the service is scaled to zero: the next request"),
            "{explained}"
        );
        let mut curl = curl(cluster, cluster.node(2), &root);
        let answer = Outcome::of(curl.arg(format!("https://{name}.internal/"))).unwrap();
        Page::parse(&answer.ok().unwrap()).unwrap();
    }
}
