//! Waits until a healed cluster is as asked for, by its own account and by that of its hosts and clients.

use crate::{
    clients::{rows, status},
    history::{Event, Millis, Path},
    workload::FLOATING,
    world::{NODES, PATIENCE, World, index, items, name, text},
};
use anyhow::{bail, ensure};
use serde_json::json;
use shoal_tests::{scrape_all, wait_for};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, thread,
    time::Duration,
};

/// For so long every client must have been served through every node.
const CALM: Millis = 3_000;

pub(crate) fn settle(world: &World) -> anyhow::Result<()> {
    let begin = world.history.now();
    let mut last = String::new();
    wait_for("the cluster to settle", PATIENCE, || {
        thread::sleep(Duration::from_millis(700));
        let result = is_settled(world);
        if let Err(error) = &result {
            last = format!("{error:#}");
            world.history.add(Event::Note(format!("not settled: {last}")));
        }
        result
    })?;
    world.history.since(begin, Event::Settled);
    let seconds = (world.history.now() - begin) / 1_000;
    world.history.note(format!("settled after {seconds} s; last waited for: {last:.200}"));
    crate::ledger::check(world)?;
    rows::read_all(world)
}

fn is_settled(world: &World) -> anyhow::Result<()> {
    nodes(world)?;
    // Before the status, because only a successful scrape ends the finding about failed ones.
    scrapes(world)?;
    let findings = status::findings(world, world.manager())?;
    ensure!(findings.is_empty(), "the status has {findings:?}");
    containers(world, &tasks(world)?)?;
    clients(world)?;
    if world.wanted.lock().has_address { address(world) } else { Ok(()) }
}

fn scrapes(world: &World) -> anyhow::Result<()> {
    let socket = world.node(world.manager()).api_socket();
    let pages = scrape_all(&socket)?;
    let count = |metric: &str| pages.values().filter(|page| page.contains(metric)).count();
    let found = [count("shoal_build_info{"), count("served{by=\"web\"} 1")];
    let expected = [NODES, world.wanted.lock().replicas];
    ensure!(found == expected, "{found:?} nodes and tasks are scraped, not {expected:?}");
    Ok(())
}

fn address(world: &World) -> anyhow::Result<()> {
    let holders = world.cluster().holders(FLOATING.parse()?)?;
    ensure!(holders.len() == 1, "{holders:?} have the floating address");
    world.cluster().client(0).http_get(&format!("http://{FLOATING}:8080/")).map(drop)
}

fn nodes(world: &World) -> anyhow::Result<()> {
    let nodes = world.get("/nodes")?;
    ensure!(items(&nodes).len() == NODES, "there are {} nodes", items(&nodes).len());
    for node in items(&nodes) {
        let host = text(&node["Description"]["Hostname"]);
        let role = if world.managers().contains(&index(host)?) { "reachable" } else { "" };
        let is = [
            &node["Status"]["State"],
            &node["Spec"]["Availability"],
            &node["ManagerStatus"]["Reachability"],
        ]
        .map(text);
        ensure!(is == ["ready", "active", role], "{host} is {is:?}");
    }
    ensure!(world.get("/swarm")?["RootRotationInProgress"] != true, "the root CA still rotates");
    Ok(())
}

/// Returns the containers of the running tasks.
fn tasks(world: &World) -> anyhow::Result<BTreeSet<String>> {
    let wanted = world.wanted.lock().clone();
    let (services, tasks) = (world.get("/services")?, world.get("/tasks")?);
    let (mut counts, mut containers) = (BTreeMap::new(), BTreeSet::new());
    for service in items(&services) {
        let called = text(&service["Spec"]["Name"]);
        let update = text(&service["UpdateStatus"]["State"]);
        ensure!(update.is_empty() || update.ends_with("completed"), "{called} is {update}");
        let count = counts.entry(called.to_owned()).or_insert(0_usize);
        for task in items(&tasks) {
            if task["ServiceID"] == service["ID"] && task["Status"]["State"] == "running" {
                ensure!(task["DesiredState"] == "running", "a task of {called} has not stopped");
                let has = &task["Spec"]["ContainerSpec"]["Env"];
                let release = json!([format!("RELEASE={}", wanted.release)]);
                ensure!(called != "shop_web" || *has == release, "a task has {has}, not {release}");
                containers
                    .insert(text(&task["Status"]["ContainerStatus"]["ContainerID"]).to_owned());
                *count += 1;
            }
        }
    }
    ensure!(counts == wanted.tasks(), "{counts:?} run, not {:?}", wanted.tasks());
    Ok(containers)
}

fn containers(world: &World, of_tasks: &BTreeSet<String>) -> anyhow::Result<()> {
    let password = world.wanted.lock().password.to_string();
    let mut running = BTreeSet::new();
    for node in 0..NODES {
        for container in items(&world.get_at(node, "/containers/json")?) {
            let id = text(&container["Id"]);
            if container["Labels"]["com.docker.swarm.service.name"] == "shop_web" {
                let details = world.get_at(node, &format!("/containers/{id}/json"))?;
                let pid = &details["State"]["Pid"];
                let has = fs::read_to_string(format!("/proc/{pid}/root/run/secrets/password"))?;
                ensure!(has == password, "{id} has the password {has}, not {password}");
            }
            running.insert(id.to_owned());
        }
    }
    let odd = Vec::from_iter(running.symmetric_difference(of_tasks));
    ensure!(odd.is_empty(), "tasks and containers differ in {odd:?}");
    Ok(())
}

fn clients(world: &World) -> anyhow::Result<()> {
    let mut served = BTreeSet::new();
    for entry in world.history.recent(world.history.now().saturating_sub(CALM)) {
        if let Event::Request { path, node, error } = entry.event
            && path != Path::Closed
        {
            if let Some(error) = error {
                bail!("{path:?} fails at {}: {error}", name(node));
            }
            served.insert((path, node));
        }
    }
    let paths = [Path::Database, Path::Published, Path::Route, Path::Vip, Path::Mesh, Path::Name];
    let paths = paths.into_iter().chain(world.wanted.lock().has_fetcher.then_some(Path::Outside));
    let all = paths.flat_map(|path| (0..NODES).map(move |node| (path, node)));
    for (path, node) in all.chain(world.managers().into_iter().map(|node| (Path::Api, node))) {
        ensure!(served.contains(&(path, node)), "{path:?} has no answer at {}", name(node));
    }
    Ok(())
}
