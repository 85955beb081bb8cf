//! Changes the trusted subnet: it has all nodes, all but the first, or there is none.

use crate::{
    history::Event,
    plan::Dice,
    world::{NODES, World, text},
};
use shoal_model::ClientPrefix;
use shoal_tests::{Segment, address, wait_for};

pub(crate) const ALL_NODES: &str = "192.0.2.0/24";
pub(crate) const MOST_NODES: &str = "192.0.2.12/30";

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let next = dice.pick(&[ALL_NODES, MOST_NODES]);
    set(world, if present(world)?.is_empty() { next } else { "" })?;
    // The command does not wait for the nodes' tables, and a round may settle within a second.
    dice.sleep(3.0..5.0);
    Ok(())
}

fn present(world: &World) -> anyhow::Result<String> {
    wait_for("the cluster's labels", crate::world::PATIENCE, || {
        Ok(text(&world.get("/swarm")?["Spec"]["Labels"]["shoal.trusted.subnets"]).to_owned())
    })
}

/// Adds a subnet where there is none. An empty text removes it.
pub(crate) fn set(world: &World, subnet: &str) -> anyhow::Result<()> {
    let begin = world.history.now();
    let line = match subnet {
        "" => format!("swarm update --trusted-subnet-rm {}", present(world)?),
        _ => format!("swarm update --trusted-subnet {subnet}"),
    };
    world.unless(&line, || Ok(present(world)? == subnet))?;
    let has = |node: &usize| {
        subnet.parse().is_ok_and(|subnet: ClientPrefix| {
            ClientPrefix::containing(address(Segment::Nodes, *node).0, subnet.parts().1)
                == Some(subnet)
        })
    };
    world.history.since(begin, Event::Trust((0..NODES).filter(has).collect()));
    Ok(())
}
