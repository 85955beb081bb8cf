//! A worker that reaches no manager. Each test has its own cluster.

use crate::fixture::{sh, sh_until};
use anyhow::ensure;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};

const RUNNING: &str = "echo running: $(shoal ps --format '{{.Names}}' | cut -d. -f1 | sort).";
/// The site calls the database by its name.
const CALLS: &str = "shoal exec $(shoal ps -qf name=site[.]) timeout 3 wget -qO /dev/null http://db/ && echo called";

#[test]
fn a_worker_without_a_manager_restarts_its_tasks_after_a_crash_and_after_a_power_cut() {
    let mut cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let create = "shoal service create -d --network app --restart-delay 0s --stop-grace-period 1s";
    let pinned = format!("{create} --constraint node.hostname==node2");
    let script = format!(
        "shoal network create -d overlay app; echo word | shoal secret create word -
         {pinned} --name site -p 8080:80 {WEB_IMAGE}
         {pinned} --name vault --secret word {WEB_IMAGE}
         {create} --constraint node.role==worker --name db --mount src=rows,dst=/rows {WEB_IMAGE}
         {create} --constraint node.role==worker --name free --mount dst=/scratch {WEB_IMAGE}"
    );
    sh(cluster.node(0), &script);
    for service in ["site", "vault", "db", "free"] {
        cluster.wait_for_tasks(service, 1, patiently()).unwrap();
    }
    let worker = cluster.node(1);
    sh(worker, "shoal exec $(shoal ps -qf name=db[.]) sh -c 'echo kept >/rows/row'");
    sh(worker, "shoal exec $(shoal ps -qf name=free[.]) sh -c 'echo unnamed >/scratch/note'");
    let serves = |cluster: &Cluster, running: &str| {
        let worker = cluster.node(1);
        sh_until(worker, RUNNING, running);
        sh_until(worker, CALLS, "called");
        let url = format!("http://{}:8080/", worker.addr());
        wait_for("the published port", patiently(), || worker.http_get(&url)).unwrap();
        assert_eq!(sh(worker, "shoal exec $(shoal ps -qf name=db[.]) cat /rows/row"), "kept");
    };

    let earlier = worker.logs().len();
    cluster.node(0).power_off().unwrap();
    wait_for("the end of the session", patiently(), || {
        ensure!(worker.logs()[earlier..].contains("no session with the manager"));
        Ok(())
    })
    .unwrap();
    sh(worker, "shoal kill $(shoal ps -q)");
    serves(&cluster, "running: db free site vault.");
    assert_eq!(
        sh(worker, "shoal exec $(shoal ps -qf name=vault[.]) cat /run/secrets/word"),
        "word"
    );
    assert_eq!(sh(worker, "cat volumes/*/_data/note"), "unnamed");

    cluster.reboot(&[1]).unwrap();
    serves(&cluster, "running: db site.");

    let database = sh(cluster.node(1), "shoal ps -q --no-trunc -f name=db[.]");
    cluster.reboot(&[0]).unwrap();
    serves(&cluster, "running: db free site vault.");
    wait_for("the manager to know the new container", patiently(), || {
        let tasks = cluster.running_tasks("db")?;
        ensure!(tasks.iter().map(|task| &task.container).eq([&database]), "{tasks:?}");
        Ok(())
    })
    .unwrap();

    let saved = "grep -rls $(echo word | base64) swarm || echo nowhere";
    assert_eq!(sh(cluster.node(1), saved), "nowhere");
    cluster.node(1).restart_daemon_with(&["--secrets-on-disk"]).unwrap();
    sh_until(cluster.node(1), saved, "swarm/secrets.json");
    cluster.node(0).power_off().unwrap();
    cluster.boot(&[1]).unwrap();
    cluster.node(1).start_daemon_with_arguments(&["--secrets-on-disk"]).unwrap();
    serves(&cluster, "running: db site vault.");
    let read = "shoal exec $(shoal ps -qf name=vault[.]) cat /run/secrets/word";
    assert_eq!(sh(cluster.node(1), read), "word");
}

#[test]
fn tasks_that_nothing_has_replaced_keep_running_when_the_line_returns() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    let create = "shoal service create -d --network app --restart-delay 0s --stop-grace-period 1s";
    let script = format!(
        "shoal network create -d overlay app; shoal node update --availability pause node1
         {create} --constraint node.hostname==node2 --name site {WEB_IMAGE}
         {create} --name db --mount src=rows,dst=/rows {WEB_IMAGE}
         {create} --name free {WEB_IMAGE}"
    );
    sh(manager, &script);
    for service in ["site", "db", "free"] {
        cluster.wait_for_tasks(service, 1, patiently()).unwrap();
    }
    sh(manager, "shoal node update --availability active node1");
    let tasks = || sh(manager, "shoal service ps -q site db | sort");
    let first_tasks = tasks();
    let container = |name: &str| sh(worker, &format!("shoal ps -q --no-trunc -f name={name}[.]"));
    let first_database = container("db");
    let first_site = container("site");

    cluster.cut(1).unwrap();
    // The node has not noticed the outage yet.
    sh(worker, &format!("shoal kill {first_site}"));
    sh_until(manager, RUNNING, "running: free.");
    sh_until(worker, RUNNING, "running: db free site.");
    cluster.heal(1).unwrap();

    sh_until(worker, RUNNING, "running: db site.");
    sh_until(worker, CALLS, "called");
    wait_for("only the first tasks", patiently(), || {
        ensure!(tasks() == first_tasks);
        Ok(())
    })
    .unwrap();
    assert_eq!(container("db"), first_database);
    assert_ne!(container("site"), first_site);
}
