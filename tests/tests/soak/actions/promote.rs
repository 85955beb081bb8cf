//! Promotes a worker, and then demotes a manager, which may be the leader.

use crate::{
    history::Harm,
    plan::Dice,
    world::{HOME_NODE, World, name, until},
};

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let mut candidates = world.workers();
    candidates.retain(|node| *node != HOME_NODE);
    let new = dice.pick(&candidates);
    let old = dice.pick(&world.managers());
    world.history.note(format!("{} manages instead of {}", name(new), name(old)));
    promote(world, new)?;
    world.harming(&[Harm::Control], || {
        world.wanted.lock().managers.retain(|manager| *manager != old);
        world.insist(&format!("node demote {}", name(old)))?;
        until_worker(world, old)
    })
}

pub(super) fn promote(world: &World, node: usize) -> anyhow::Result<()> {
    world.insist(&format!("node promote {}", name(node)))?;
    until(&format!("{} to manage", name(node)), || {
        let itself = world.get_at(node, &format!("/nodes/{}", name(node)))?;
        Ok(itself["ManagerStatus"]["Reachability"] == "reachable")
    })?;
    world.wanted.lock().managers.push(node);
    Ok(())
}

pub(super) fn until_worker(world: &World, node: usize) -> anyhow::Result<()> {
    until(&format!("{} to be a worker", name(node)), || {
        let listed = world.get(&format!("/nodes/{}", name(node)))?;
        let info = world.get_at(node, "/info")?;
        Ok(listed["ManagerStatus"].is_null()
            && listed["Status"]["State"] == "ready"
            && info["Swarm"]["LocalNodeState"] == "active"
            && info["Swarm"]["ControlAvailable"] == false)
    })
}
