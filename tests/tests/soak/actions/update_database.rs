//! Replaces the databases' tasks. Their services ask for `start-first`, which would make two writers.

use crate::{history::Harm, plan::Dice, world::World};

pub(super) fn run(world: &World, _: &mut Dice) -> anyhow::Result<()> {
    world.insist("service update -d --force primary")?;
    world.insist("service update -d --force ledger_db")?;
    world.harming(&[Harm::Database], || world.insist("service update -d --force db").map(drop))
}
