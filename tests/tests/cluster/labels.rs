//! Service labels set with the docker client, and their effect on connections: which tasks answer,
//! and which clients are allowed.

use crate::{
    fixture::{MEMBERS, Scene, cluster},
    vip::answers,
};
use anyhow::ensure;
use shoal_tests::{patiently, wait_for};
use std::collections::BTreeSet;

/// Number of requests in a row. The chance that all reach the same task at random is one in
/// thousands.
const COUNT: usize = 4 * MEMBERS;

#[test]
fn labels_decide_which_task_answers_as_soon_as_they_are_changed() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("lab-app", &[]);
    let on = ["--network", "lab-app"];
    scene.begin("lab-web", MEMBERS, &[&on[..], &["--replicas-max-per-node", "1"]].concat(), &[]);
    let canary = ["--label", "shoal.lb.canary-of=lab-web"];
    scene.begin("lab-next", 1, &[&on[..], &canary].concat(), &[]);
    let probe = scene.probe("lab-probe", "lab-app");
    let tasks = scene.tasks("lab-web", MEMBERS);
    let next = scene.tasks("lab-next", 1).remove(0);
    // Runs `docker service update` with these arguments and waits for the expected effect.
    let leads_to = |update: &[&str], what: &str, so: &dyn Fn(&[String]) -> bool| {
        scene.docker(&[&["service", "update", "-d"], update].concat());
        wait_for(what, patiently(), || {
            let answers = answers(&cluster, &probe, "http://lab-web/", COUNT)?;
            ensure!(answers.len() == COUNT && so(&answers), "{answers:?}");
            Ok(())
        })
        .unwrap();
    };
    let distinct = |answers: &[String]| answers.iter().collect::<BTreeSet<_>>().len();
    let algorithm = ["--label-add", "shoal.lb.algorithm=round-robin", "lab-web"];
    leads_to(&algorithm, "one task after the other", &|answers| {
        answers.windows(MEMBERS).all(|some| distinct(some) == MEMBERS)
    });
    let affinity = ["--label-add", "shoal.lb.affinity=client-ip", "lab-web"];
    leads_to(&affinity, "the same task", &|answers| distinct(answers) == 1);
    let near = ["--label-rm", "shoal.lb.affinity", "--label-add", "shoal.lb.prefer-local=true"];
    let own = &tasks.iter().find(|task| task.node == probe.node).unwrap().container;
    leads_to(&[&near[..], &["lab-web"]].concat(), "the task on the caller's node", &|answers| {
        answers.iter().all(|task| own.starts_with(task))
    });
    let weight = ["--label-add", "shoal.lb.canary-weight=50", "lab-next"];
    leads_to(&weight, "the canary and the service itself", &|answers| {
        let of_next = answers.iter().filter(|task| next.container.starts_with(*task)).count();
        (1..COUNT).contains(&of_next)
    });
    let now: BTreeSet<_> = scene.tasks("lab-web", MEMBERS).into_iter().map(|t| t.id).collect();
    assert_eq!(now, tasks.into_iter().map(|t| t.id).collect(), "a label replaces no task");
}

#[test]
fn a_service_answers_those_alone_whom_its_label_names() {
    let cluster = cluster();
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
