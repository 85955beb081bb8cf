//! Restarts a daemon without the lane for short packets, and some seconds later with it.

use crate::{
    history::Harm,
    plan::Dice,
    world::{World, name},
};

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let node = dice.node();
    let restart = |flags: &[&str]| {
        let _host = world.claim(node);
        let program = world.installed.lock()[node].clone();
        world.history.note(format!("{} is restarted with {flags:?}", name(node)));
        world.harming(&[Harm::Control], || world.node(node).upgrade_daemon_with(&program, flags))
    };
    restart(&["--overlay-without-lane"])?;
    dice.sleep(4.0..10.0);
    restart(&[])
}
