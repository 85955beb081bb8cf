//! A host loses its power, and with it all that it has not synced. Half of the time it has the database.

use crate::{
    disk,
    history::Harm,
    plan::Dice,
    report::keep_logs,
    world::{World, name},
};

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let any = dice.node();
    let node = dice.pick(&[any, world.home()?]);
    let _host = world.claim(node);
    world.harming(&[Harm::Host(node)], || {
        switch_off(world, node)?;
        dice.last();
        Ok(())
    })?;
    world.harming(&[Harm::Host(node)], || switch_on(world, node))
}

pub(crate) fn switch_off(world: &World, node: usize) -> anyhow::Result<()> {
    world.history.note(format!("{} loses its power", name(node)));
    // Otherwise the kernel would close the connections, and the eBPF programs would go on.
    world.cluster().cut(node)?;
    world.node(node).power_off()?;
    disk::lose_power(&world.node(node))?;
    keep_logs(world, node)
}

pub(crate) fn switch_on(world: &World, node: usize) -> anyhow::Result<()> {
    world.cluster.write().boot(&[node])?;
    disk::mount(&world.node(node))?;
    world.start_daemon(node)
}
