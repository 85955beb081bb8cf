//! Waits for a scheduled backup of the running database and returns to it.

use super::restore_volume::rewind;
use crate::{
    plan::Dice,
    world::{World, until},
};
use std::fs;

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let [location, key] =
        [&format!("repository-{}", dice.number()), "key"].map(|name| world.file(name));
    fs::write(&key, "open sesame")?;
    let begin = world.history.now();
    world.insist("service update -d --label-add shoal.backup=@yearly db")?;
    world.insist(&format!("backup enable --repository {location} --password-file {key}"))?;
    until("a backup", || {
        Ok(world.get("/shoal/backups")?["Series"][0]["History"]["Backup"]["SucceededNano"]
            .is_number())
    })?;
    let restore = if dice.pick(&[true, false]) {
        format!("backup restore --node {} rows", crate::world::name(world.home()?))
    } else {
        let snapshots = world.insist("backup ls rows --format {{.ID}}")?;
        format!("volume recover -f --from {} rows", snapshots.lines().next().unwrap_or_default())
    };
    rewind(world, begin, &restore)?;
    world.insist("service update -d --label-rm shoal.backup db")?;
    world.insist("backup disable").map(drop)
}
