//! Changes a secret's file and deploys the stack again.

use crate::{plan::Dice, workload::DEPLOY_SHOP, world::World};
use std::fs;

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let password = dice.number();
    world.wanted.lock().password = password;
    fs::write(world.file("password"), password.to_string())?;
    world.insist(DEPLOY_SHOP).map(drop)
}
