//! Replaces the tasks of the open service and of the closed one, which then trade addresses.

use crate::{plan::Dice, world::World};

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let watched = world.manager();
    change_log_level(world, watched, "info,shoal_decisions=debug,shoal_http=debug");
    let release = dice.number();
    world.wanted.lock().release = release;
    world.insist(&format!("service update -d --env-add RELEASE={release} shop_web"))?;
    world.insist("service update -d --force shop_vault")?;
    // Like the log level, a bundle may fail but must not disturb traffic.
    let line = format!("support-bundle -o {}", world.file("support.tar.gz"));
    let error = world.shoal_at(watched, &line).err().map(|error| error.to_string());
    world.history.note(format!("support-bundle: {error:?}"));
    change_log_level(world, watched, "--reset");
    Ok(())
}

/// An operator who watches an update must not disturb traffic. The command itself may fail, since a
/// process may be down.
fn change_log_level(world: &World, node: usize, argument: &str) {
    let result = world.shoal_at(node, &format!("log-level {argument}"));
    world
        .history
        .note(format!("log-level {argument}: {:?}", result.err().map(|error| error.to_string())));
}
