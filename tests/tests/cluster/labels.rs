//! Policies that are set with the docker client, and which clients they allow.

use crate::fixture::{Scene, cluster};
use shoal_tests::{LbDrop, patiently, wait_for};

#[test]
fn a_service_answers_those_alone_whom_its_label_names() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Denied);
    let mut scene = Scene::on(&cluster);
    scene.network("pol-app", &[]);
    let label = ["--network", "pol-app", "--label", "shoal.policy.allow-from=pol-friend"];
    scene.begin("pol-shut", 1, &label, &[]);
    scene.begin("pol-friend", 1, &["--network", "pol-app"], &[]);
    let denied = scene.probe("pol-stranger", "pol-app");
    let allowed = scene.tasks("pol-friend", 1).remove(0);
    let shut = scene.tasks("pol-shut", 1).remove(0);
    let address = shut.address_on(&cluster.network_id("pol-app").unwrap()).unwrap().to_string();
    let ask = |from, to: &str| {
        let script = format!("timeout 2 wget -q -O - http://{to}/");
        cluster.exec(from, &script)
    };
    for to in ["pol-shut", &address] {
        wait_for("the allowed client's page", patiently(), || ask(&allowed, to)?.ok()).unwrap();
        // The client on the other network can reach services there.
        wait_for("the denied client's page", patiently(), || ask(&denied, "pol-friend")?.ok())
            .unwrap();
        let refused = ask(&denied, to).unwrap().message().unwrap();
        assert!(refused.contains("Permission denied"), "{to}: {refused}");
    }
    let open = ["service", "update", "-d", "--label-rm", "shoal.policy.allow-from", "pol-shut"];
    scene.docker(&open);
    wait_for("a page for all", patiently(), || ask(&denied, "pol-shut")?.ok()).unwrap();
}

#[test]
fn a_policy_closes_the_host_mode_port_of_a_service_without_a_network() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Denied);
    let mut scene = Scene::on(&cluster);
    let flags = ["-p", "mode=host,published=8392,target=80", "--label", "shoal.policy.allow-from="];
    scene.begin("pol-host", 1, &flags, &[]);
    let task = scene.tasks("pol-host", 1).remove(0);
    let own = || cluster.exec(&task, "wget -q -O - http://127.0.0.1/")?.ok();
    wait_for("its server", patiently(), own).unwrap();
    let node = cluster.node(task.node);
    let ask = || node.run(&["curl", "-sSf", "-m", "1", "http://127.0.0.1:8392/"])?.ok();
    assert!(ask().is_err());
    let open = "shoal.policy.allow-from=outside";
    scene.docker(&["service", "update", "-d", "--label-add", open, "pol-host"]);
    wait_for("a page for the host", patiently(), ask).unwrap();
}
