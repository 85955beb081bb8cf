//! A database on a bind mount. Every node has an empty directory at its path, so a task that left its
//! node would start, and would lack the rows.

use crate::{
    disk,
    workload::remove_stack,
    world::{NODES, PATIENCE, World, name},
};
use anyhow::ensure;
use shoal_tests::{Postgres, wait_for};
use std::fs;

/// The node that has the project.
const HOME: usize = 0;

fn project(world: &World) -> String {
    world.node(HOME).data_root().join("ledger").display().to_string()
}

/// All nodes must have this version.
pub(crate) fn deploy(world: &World) -> anyhow::Result<()> {
    // Only the first node has its disk mounted there. The others see this directory.
    fs::create_dir_all(format!("{}/data", project(world)))?;
    let on_disk = disk::root(&world.node(HOME)).join("ledger");
    fs::create_dir_all(on_disk.join("data"))?;
    fs::copy("soak/ledger.yml", on_disk.join("compose.yml"))?;
    fs::write(on_disk.join("start.sh"), Postgres::script("/ledger"))?;
    let deploy = "LIB64=/lib; [ ! -e /lib64 ] || LIB64=/lib64; export LIB64
                  shoal stack deploy -d --resolve-image never -c ledger/compose.yml ledger";
    world.node(HOME).shell(deploy)?.ok()?;
    query(world, "create table if not exists t (n int primary key)")?;
    // The database is made without syncs.
    rustix::fs::syncfs(disk::open(&world.node(HOME))?)?;
    world.wanted.lock().ledger_rows = Some(0);
    check(world)
}

/// Adds a row, and checks that all earlier ones are there.
pub(crate) fn check(world: &World) -> anyhow::Result<()> {
    let Some(before) = world.wanted.lock().ledger_rows else { return Ok(()) };
    query(world, &format!("insert into t values ({before}) on conflict do nothing"))?;
    let count: u32 = query(world, "select count(*) from t")?.parse()?;
    ensure!(count == before + 1, "the database on a bind mount has {count} of {} rows", before + 1);
    world.wanted.lock().ledger_rows = Some(count);
    Ok(())
}

/// A host that joins again is a new node, so the operator has to choose its copy.
pub(crate) fn rejoined(world: &World, node: usize) -> anyhow::Result<()> {
    if node == HOME {
        world.insist(&format!("volume use {}/data {}", project(world), name(HOME)))?;
    }
    Ok(())
}

fn query(world: &World, sql: &str) -> anyhow::Result<String> {
    let script = format!(
        "shoal service exec ledger_db /bin/sh -c \
         '/pg/usr/lib/postgresql/*/bin/psql -h 127.0.0.1 -U postgres -Atqc \"{sql}\"'"
    );
    wait_for("the database on a bind mount", PATIENCE, || {
        world.node(world.manager()).shell(&script)?.ok()
    })
}

pub(crate) fn remove(world: &World) -> anyhow::Result<()> {
    remove_stack(world, "ledger")?;
    let forget = format!("volume rm --force {}/data", project(world));
    (0..NODES).try_for_each(|node| world.shoal_at(node, &forget).map(drop))
}
