//! Deploys a second stack, or removes it.

use crate::{plan::Dice, workload::remove_stack, world::World};

pub(super) fn run(world: &World, _: &mut Dice) -> anyhow::Result<()> {
    let is_there = world.wanted.lock().has_extra;
    world.wanted.lock().has_extra = !is_there;
    if is_there {
        return remove_stack(world, "extra");
    }
    // The same server reports to the same directory in both stacks.
    let reports = world.file("reports");
    let options = format!("-d --resolve-image never --share-data {reports}");
    world.insist(&format!("stack deploy {options} -c soak/extra.yml extra")).map(drop)
}
