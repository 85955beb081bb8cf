//! Readiness checks, with tasks whose role follows a file.

use crate::{
    fixture::{own_swarm, sh, sh_until},
    status::advised,
};
use anyhow::ensure;
use serde_json::json;
use shoal_tests::{
    Access, Cluster, RunningTask, Sites, WEB_IMAGE, nslookup, patiently, wait_for, web_image,
};
use std::{
    fs,
    io::{ErrorKind, Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
};

const PAGE: &str = include_str!("../../../docs/network/readiness-checks.md");
/// Serves the task's ID on two ports, and echoes on a third.
const SERVER: &str = "mkdir /site; echo $TASK >/site/index.html; httpd -p 80 -h /site; \
    httpd -p 81 -h /site; nc -ll -p 7 -e cat & sleep 9999";

fn create(cluster: &Cluster, replicas: usize, flags: &str) -> Vec<RunningTask> {
    let script = format!(
        "shoal network create -d overlay app; shoal service create -d --name db --network app \
         --replicas {replicas} --env TASK={{{{.Task.ID}}}} -p 8080:80 -l shoal.lb.check.single=true \
         -l shoal.lb.check.interval=200ms {flags} {WEB_IMAGE} sh -c '{SERVER}'"
    );
    sh(cluster.node(0), &script);
    let mut tasks = cluster.wait_for_tasks("db", replicas, patiently()).unwrap();
    tasks.sort_by_key(|task| task.node);
    tasks
}

fn file(task: &RunningTask, name: &str) -> PathBuf {
    format!("/proc/{}/root/site/{name}", task.pid).into()
}

fn write(task: &RunningTask, name: &str, content: &str) {
    wait_for("the site", patiently(), || Ok(fs::write(file(task, name), content)?)).unwrap();
}

fn set_role(task: &RunningTask, role: &str) {
    for former in ["primary", "replica"] {
        fs::remove_file(file(task, former)).ok();
    }
    write(task, role, "");
}

/// Waits until ten requests in a row with these arguments of wget get this answer.
#[track_caller]
fn answers(cluster: &Cluster, client: &RunningTask, arguments: &str, expected: &str) {
    let script =
        format!("for i in $(seq 10); do timeout 5 wget -qO- {arguments} 2>&1 || break; done");
    wait_for(&format!("{expected} from {arguments}"), patiently(), || {
        let output = cluster.exec(client, &script)?.ok()?;
        ensure!(
            !output.is_empty() && output.lines().all(|line| line.contains(expected)),
            "{output}"
        );
        Ok(())
    })
    .unwrap();
}

#[test]
fn every_path_follows_the_check_even_without_a_manager() {
    let cluster = &own_swarm(3);
    let manager = cluster.node(0);
    sh(manager, "shoal http enable --ca own");
    let flags = "-p 7007:7 -l shoal.lb.check=http:80/primary -l shoal.lb.check.close=7 \
        -l shoal.lb.second-name=db-read -l 'shoal.lb.second-check=cmd:test -e /site/replica' \
        -l shoal.http.ports=81 -l traefik.enable=true -l traefik.http.routers.db.entrypoints=web \
        -l 'traefik.http.routers.db.rule=PathPrefix(`/`)' \
        -l traefik.http.services.db.loadbalancer.server.port=80";
    let tasks = create(cluster, 3, flags);
    let create_client =
        "shoal service create -d --name client --network app --constraint node.hostname==node3";
    sh(manager, &format!("{create_client} {WEB_IMAGE}"));
    let client = &cluster.wait_for_tasks("client", 1, patiently()).unwrap().remove(0);
    let entrance = cluster.node(1).addr();
    let vip_mesh_port_and_route =
        ["db:80".into(), "db:81".into(), format!("{entrance}:8080"), format!("{entrance}:80")];
    let leads_to = |primary: &RunningTask| {
        for host in &vip_mesh_port_and_route {
            answers(cluster, client, &format!("http://{host}/"), &primary.id);
        }
    };

    set_role(&tasks[1], "replica");
    answers(cluster, client, "http://db-read/", &tasks[1].id);
    answers(cluster, client, "http://db/", "refused");
    let published = cluster.exec(client, &format!("wget -qO- http://{entrance}:8080/")).unwrap();
    assert!(published.stderr.contains("refused"), "{published:?}");
    let members = cluster.exec(&tasks[2], "nslookup -type=a tasks.db.").unwrap().stdout;
    assert_eq!(nslookup(&members).len(), 3, "{members}");
    set_role(&tasks[0], "primary");
    leads_to(&tasks[0]);
    sh_until(manager, "shoal lb inspect db", "withdrawn");
    wait_for("the manager to relay all results", patiently(), || {
        let direct = sh(cluster.node(2), &format!("ss -Htn state established dst {entrance}:2377"));
        ensure!(direct.is_empty(), "{direct}");
        Ok(())
    })
    .unwrap();

    // The primary dies with the only manager, and never takes back its claim.
    cluster.cut(0).unwrap();
    manager.power_off().unwrap();
    set_role(&tasks[1], "primary");
    leads_to(&tasks[1]);
    answers(cluster, client, "http://db-read/", "refused");

    // A daemon's restart neither withdraws its task nor closes a connection.
    let connect = || TcpStream::connect((cluster.node(2).addr(), 7007));
    let mut open = cluster.client(0).in_network(connect).unwrap().unwrap();
    open.set_read_timeout(Some(patiently())).unwrap();
    cluster.node(1).kill_daemon().unwrap();
    leads_to(&tasks[1]);
    cluster.node(1).start_daemon().unwrap();
    leads_to(&tasks[1]);
    open.write_all(b"x").unwrap();
    open.read_exact(&mut [0]).unwrap();

    set_role(&tasks[1], "replica");
    assert_eq!(open.read_exact(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    set_role(&tasks[2], "primary");
    leads_to(&tasks[2]);
    answers(cluster, client, "http://db-read/", &tasks[1].id);
}

#[test]
fn homes_behind_nat_follow_a_switchover_without_a_leader() {
    let sites = &Sites::start(&[Access::Public, Access::Nat, Access::RandomNat]).unwrap();
    sites.form(3).unwrap();
    sites.load_image(&web_image().unwrap()).unwrap();
    let flags = "--constraint node.role==worker --replicas-max-per-node 1 \
        -l shoal.lb.check=http:80/primary";
    let tasks = create(sites, 2, flags);
    for task in &tasks {
        sh(sites.node(task.node), "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
    }
    let published = format!("http://{}:8080/", sites.node(0).addr());
    let switch_to = |primary: &RunningTask| {
        tasks.iter().for_each(|task| set_role(task, "replica"));
        // Only fresh results can withdraw a primary that has no successor.
        tasks.iter().for_each(|client| answers(sites, client, "http://db/", "refused"));
        set_role(primary, "primary");
        tasks.iter().for_each(|client| answers(sites, client, "http://db/", &primary.id));
        answers(sites, primary, &published, &primary.id);
    };
    switch_to(&tasks[0]);

    sites.node(0).kill_daemon().unwrap();
    switch_to(&tasks[1]);
    sites.node(1).restart_daemon().unwrap();
    switch_to(&tasks[0]);

    sites.node(0).start_daemon().unwrap();
    switch_to(&tasks[1]);
}

#[test]
fn the_manuals_group_of_services_has_one_primary() {
    let cluster = &own_swarm(2);
    let manager = cluster.node(0);
    let server = SERVER
        .replace("echo $TASK", "hostname")
        .replace("-p 81", "-p 8008")
        .replace("-p 7", "-p 5432");
    let member = |name: &str, node: usize| {
        let placement = json!({"constraints": [format!("node.hostname==node{node}")]});
        json!({
            "image": WEB_IMAGE,
            "hostname": name,
            "command": ["sh", "-c", server],
            "deploy": {"placement": placement},
        })
    };
    let mut stack = json!({"services": {
        "patroni1": member("patroni1", 1),
        "patroni2": member("patroni2", 2),
        "patroni3": member("patroni3", 1),
    }});
    stack["services"]["patroni1"]["ports"] = json!(["8080:80", "5000:5432"]);
    let labels = PAGE.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    fs::write(manager.data_root().join("compose.yml"), stack.to_string()).unwrap();
    fs::write(manager.data_root().join("labels.yml"), labels).unwrap();
    sh(manager, "shoal stack deploy -d -c compose.yml -c labels.yml pg");
    let [first, second, third] = ["pg_patroni1", "pg_patroni2", "pg_patroni3"]
        .map(|name| cluster.wait_for_tasks(name, 1, patiently()).unwrap().remove(0));
    let published = format!("http://{}:8080/", manager.addr());

    set_role(&second, "primary");
    set_role(&third, "replica");
    answers(cluster, &first, "http://db/", "patroni2");
    answers(cluster, &first, &published, "patroni2");
    answers(cluster, &first, "http://db-read/", "patroni3");
    answers(cluster, &second, "http://patroni1/", "patroni1");
    let trace = sh(manager, "shoal lb trace pg_patroni1 db-read:80");
    assert!(trace.contains(&third.id[..12]), "{trace}");

    let connect = || TcpStream::connect((manager.addr(), 5000));
    let mut open = cluster.client(0).in_network(connect).unwrap().unwrap();
    open.set_read_timeout(Some(patiently())).unwrap();
    open.write_all(b"x").unwrap();
    open.read_exact(&mut [0]).unwrap();
    set_role(&second, "replica");
    assert_eq!(open.read_exact(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    set_role(&third, "primary");
    answers(cluster, &second, "http://db/", "patroni3");
    answers(cluster, &second, &published, "patroni3");
}

#[test]
fn checks_that_hang_flap_or_find_two_primaries_are_reported() {
    let cluster = &own_swarm(1);
    let node = cluster.node(0);
    let tasks =
        create(cluster, 2, "-l 'shoal.lb.check=cmd:. /site/check' -l shoal.lb.check.timeout=5s");
    let finding = |fault, words| advised(node, fault, "service db").saying(words).look();
    tasks.iter().for_each(|task| write(task, "check", "exit 7"));
    finding("no-task-ready", "exit code 7");
    tasks.iter().for_each(|task| write(task, "check", "true"));
    finding("several-primaries", "none gets new connections");
    answers(cluster, &tasks[0], "http://db/", "refused");

    write(&tasks[1], "check", "sleep 777 & sleep 777");
    finding("check-unstable", "timed out");
    answers(cluster, &tasks[1], "http://db/", &tasks[0].id);
    write(&tasks[1], "check", "mkdir /flap || ! rmdir /flap");
    finding("check-unstable", "keeps changing");
    answers(cluster, &tasks[1], "http://db/", &tasks[0].id);
    let processes = cluster.exec(&tasks[1], "ps").unwrap().ok().unwrap();
    assert!(!processes.contains("sleep 777"), "{processes}");

    sh(node, "shoal service update -d --label-add shoal.lb.check=tcp:99 db");
    finding("no-task-ready", "accepts no connection");
    let listener = ["exec", "-d", &tasks[1].container, "httpd", "-f", "-p", "99"];
    node.docker(&listener).unwrap().ok().unwrap();
    answers(cluster, &tasks[0], "http://db/", &tasks[1].id);
    assert_eq!(sh(node, "shoal service ps -q db").lines().count(), 2, "no task was replaced");
}
