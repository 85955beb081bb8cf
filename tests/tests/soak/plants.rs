//! For each check something that it must find, done to the real cluster behind the history's back.

use crate::{
    actions::trust,
    clients::{register, rows, wire},
    disk,
    history::{Answer, Event, Harm},
    settle::settle,
    workload::DEPLOY_SHOP,
    world::World,
};
use anyhow::{Context as _, ensure};
use shoal_tests::WEB_IMAGE;
use std::{fs, io::Write as _, net::UdpSocket, thread, time::Duration};

/// The name of a check, and its fault.
pub(crate) type Plant = (&'static str, fn(&World) -> anyhow::Result<()>);

const ALL: &[Plant] = &[
    ("rows", delete_a_row),
    ("register", undo_a_write),
    ("writers", start_a_second_writer),
    ("requests", close_the_port),
    ("closed", open_the_vault),
    ("closed", let_the_fetcher_out),
    ("nonces", repeat_a_message),
    ("plain", trust_unasked),
    ("status", claim_a_dead_host),
    ("logs", log_a_panic),
    ("leftovers", leave_a_link),
    ("growth", leak_files),
    ("convergence", lose_a_task),
];

pub(crate) fn named(names: &[String]) -> anyhow::Result<Vec<Plant>> {
    let known = Vec::from_iter(ALL.iter().map(|plant| plant.0));
    for name in names {
        ensure!(
            name == "all" || known.contains(&name.as_str()),
            "{name} is none of all, {}",
            known.join(", ")
        );
    }
    let is_named = |plant: &Plant| names.iter().any(|name| name == "all" || name == plant.0);
    Ok(ALL.iter().copied().filter(is_named).collect())
}

fn sleep(seconds: u64) {
    thread::sleep(Duration::from_secs(seconds));
}

fn delete_a_row(world: &World) -> anyhow::Result<()> {
    rows::execute(world, "delete from t where n = (select max(n) from t)")?;
    sleep(1);
    rows::read_all(world)
}

fn undo_a_write(world: &World) -> anyhow::Result<()> {
    let _paused = world.api_clients.write();
    let node = world.manager();
    let (version, _) = register::read(world, node)?;
    ensure!(register::write(world, node, version, 0).0 == Answer::Done, "it was not written");
    Ok(())
}

fn start_a_second_writer(world: &World) -> anyhow::Result<()> {
    let run = format!("run --rm --network none -v rows:/data -w /data {WEB_IMAGE} sleep 2");
    world.shoal_at(world.home()?, &run).map(drop)
}

/// Changes a service for some seconds.
fn change(world: &World, how: &str) -> anyhow::Result<()> {
    world.insist(&format!("service update -d {how}"))?;
    sleep(6);
    world.insist(DEPLOY_SHOP)?;
    settle(world)
}

fn close_the_port(world: &World) -> anyhow::Result<()> {
    change(world, "--label-add shoal.policy.allow-clients=203.0.113.1 shop_web")
}

fn open_the_vault(world: &World) -> anyhow::Result<()> {
    world.insist(
        "service update -d --label-rm traefik.http.routers.vault.middlewares shop_caller",
    )?;
    change(
        world,
        "--label-rm shoal.policy.allow-clients --label-rm shoal.policy.allow-from shop_vault",
    )
}

fn let_the_fetcher_out(world: &World) -> anyhow::Result<()> {
    world.insist("service update -d --label-add shoal.policy.watch=true fetcher")?;
    sleep(8);
    world.insist("service update -d --label-add shoal.policy.watch=false fetcher")?;
    settle(world)
}

fn repeat_a_message(world: &World) -> anyhow::Result<()> {
    let (from, to, message) = world.last_message.lock().clone().context("nothing was encrypted")?;
    let socket = world.node(from).in_network(|| UdpSocket::bind("0.0.0.0:0"))??;
    // After restarts, a few sessions may have this index.
    for _ in 0..4 {
        socket.send_to(&message, (world.node(to).addr(), wire::TUNNEL_PORT))?;
    }
    sleep(3);
    Ok(())
}

fn trust_unasked(world: &World) -> anyhow::Result<()> {
    trust::set(world, "")?;
    settle(world)?;
    world.insist(&format!("swarm update --trusted-subnet {}", trust::ALL_NODES))?;
    sleep(8);
    trust::set(world, "")
}

/// To the check, a status that overlooks a dead host is the same as this.
fn claim_a_dead_host(world: &World) -> anyhow::Result<()> {
    world.harming(&[Harm::Host(0)], || {
        sleep(20);
        Ok(())
    })?;
    settle(world)
}

fn log_a_panic(world: &World) -> anyhow::Result<()> {
    let path = world.node(0).exec_root().join("net.log");
    let mut log = fs::File::options().append(true).open(path)?;
    Ok(writeln!(log, "thread 'planted' panicked at nowhere")?)
}

fn leave_a_link(world: &World) -> anyhow::Result<()> {
    world.node(0).run(&["ip", "link", "add", "planted", "type", "veth"])?.ok().map(drop)
}

fn leak_files(world: &World) -> anyhow::Result<()> {
    let directory = disk::root(&world.node(0)).join("planted");
    fs::create_dir(&directory)?;
    // The leak has to last for more than a third of the run.
    for number in 0..(world.history.now() / 50).max(1_600) {
        fs::write(directory.join(number.to_string()), "")?;
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn lose_a_task(world: &World) -> anyhow::Result<()> {
    world.insist("service scale -d shop_vault=1")?;
    // The run goes on, so that the other planted faults are found too.
    if let Err(error) = settle(world) {
        world.history.add(Event::Stuck(format!("{error:#}")));
    }
    Ok(())
}

#[test]
fn every_check_has_a_planted_fault() {
    for (check, _) in crate::checks::ALL {
        assert!(ALL.iter().any(|plant| plant.0 == *check), "{check}");
    }
}
