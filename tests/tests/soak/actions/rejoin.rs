//! A worker is drained, leaves, is removed, and joins with a new token as a new node.

use super::{drain, promote::until_worker};
use crate::{
    history::{Harm, Path},
    plan::Dice,
    world::{PATIENCE, World, items, name, text},
};
use anyhow::ensure;
use shoal_tests::wait_for;

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let (home, mut workers) = (world.home()?, world.workers());
    workers.retain(|worker| *worker != home);
    let node = dice.pick(&workers);
    drain::empty(world, node)?;
    world.harming(&[Harm::Entrance(node)], || {
        change(world, node, ["active", "inactive"], || "swarm leave".to_owned())?;
        remove_others(world, node)?;
        let token = world.insist("swarm join-token -q --rotate worker")?;
        change(world, node, ["inactive", "active"], || {
            format!("swarm join --token {token} {}:2377", world.node(world.manager()).addr())
        })?;
        // A join that a fault has broken off may have left a node in the list.
        remove_others(world, node)?;
        until_worker(world, node)?;
        crate::ledger::rejoined(world, node)
    })
}

/// Gives a command at the node until that has gone from one state to the other.
fn change(
    world: &World,
    node: usize,
    [from, to]: [&str; 2],
    line: impl Fn() -> String,
) -> anyhow::Result<()> {
    wait_for(&format!("{} to be {to}", name(node)), PATIENCE, || {
        let info = world.get_at(node, "/info")?;
        let state = text(&info["Swarm"]["LocalNodeState"]);
        if state == from {
            world.history.request(Path::Command, node, || world.shoal_at(node, &line()))?;
        }
        ensure!(state == to, "it is {state} {}", info["Swarm"]["Error"]);
        Ok(())
    })
}

/// Removes the nodes that this host has been.
fn remove_others(world: &World, node: usize) -> anyhow::Result<()> {
    wait_for("the former node's removal", PATIENCE, || {
        let info = world.get_at(node, "/info")?;
        for listed in items(&world.get("/nodes")?) {
            let host = text(&listed["Description"]["Hostname"]);
            if (host.is_empty() || host == name(node)) && listed["ID"] != info["Swarm"]["NodeID"] {
                world.command(&format!("node rm --force {}", text(&listed["ID"])))?;
            }
        }
        Ok(())
    })
}
