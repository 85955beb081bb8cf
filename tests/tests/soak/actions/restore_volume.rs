//! Backs up the running database and returns to that backup, which must have all rows from before it.

use crate::{
    history::{Event, Harm, Millis},
    plan::Dice,
    workload::remove_volumes,
    world::{World, items, until},
};

pub(super) fn run(world: &World, _: &mut Dice) -> anyhow::Result<()> {
    let (begin, file) = (world.history.now(), world.file("rows.tar"));
    world.insist(&format!("volume backup -o {file} rows"))?;
    rewind(world, begin, &format!("volume restore -i {file} rows"))
}

/// Stops the database for a command that restores a backup from after `begin`.
pub(super) fn rewind(world: &World, begin: Millis, restore: &str) -> anyhow::Result<()> {
    let home = world.home()?;
    world.harming(&[Harm::Database], || {
        world.insist("service scale -d db=0")?;
        until("the database to stop", || {
            let running = world.get_at(home, "/containers/json")?;
            Ok(items(&running)
                .iter()
                .all(|one| one["Labels"]["com.docker.swarm.service.name"] != "db"))
        })?;
        world.insist(restore)?;
        world.history.since(begin, Event::Rewound);
        world.insist("service scale -d db=1").map(drop)
    })?;
    remove_volumes(world, home, "rows.replaced")
}
