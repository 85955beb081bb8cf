//! The copies that other findings point to.
use super::{
    kept,
    listing::{list, located, of_kept},
};
use crate::{
    standby::{Reports, live_pairs},
    utc,
};
use shoal_common::kept_volumes::Reason;
use shoal_model::{
    NodeState, State, Timestamp, VolumeClaim,
    backups::{HISTORIES, volume_and_service},
    copies::{CopyKind, ListedCopy},
    data::DataId,
};

/// The way out for a task whose volume is out of reach. `volume recover` chooses among standbys,
/// backups and old copies, so their own commands are not named. `None` if there is no other copy.
pub(crate) fn advice(state: &State, volume: &str) -> Option<String> {
    let data = DataId::parse(volume);
    if !data.abilities().can_be_copied {
        return from_backup(state, &data);
    }
    let copies = list(state, &Reports::new(), Some(volume)).copies;
    if copies.iter().all(|copy| copy.kind == CopyKind::Current) {
        return None;
    }
    Some(format!("list its copies and recover from the newest: `shoal volume recover {volume}`"))
}

/// The whole remedy for a task whose volumes are on a node that is down or removed, if they have another
/// copy. `None` during a takeover, which has its own.
pub(crate) fn during_outage(state: &State, volumes: &[String]) -> Option<String> {
    if during_takeover(state, volumes).is_some() {
        return None;
    }
    let mut copied = volumes.iter().filter(|name| DataId::parse(name).abilities().can_be_copied);
    copied.find_map(|volume| {
        let holder = state
            .nodes
            .values()
            .find_map(|node| Some((node, VolumeClaim::on(&node.volume_claims, volume).first()?)));
        let (node, claim) = holder?;
        if !claim.removed_node.is_empty() {
            advice(state, volume)
        } else if node.status.state == NodeState::Down {
            let recovery = advice(state, volume)?;
            Some(format!(
                "{recovery}; if {} can return, start it instead to lose no writes",
                node.hostname()
            ))
        } else {
            None
        }
    })
}

/// A backup is the only other copy of a host path. It is named after the mounted part.
fn from_backup(state: &State, path: &DataId) -> Option<String> {
    HISTORIES.entries(state).into_iter().find_map(|(series, history)| {
        let (part, service) = volume_and_service(series);
        let part = DataId::parse(part);
        let time = utc(history.backup.succeeded?);
        (path.contains(&part) && state.service_named(service).is_some())
            .then(|| format!("use the backup of {time}: `shoal backup restore {}`", part.quoted()))
    })
}

/// The advice while a working standby is taking over all of these volumes.
pub(crate) fn during_takeover(state: &State, volumes: &[String]) -> Option<String> {
    let volume = volumes.first()?;
    let pair = live_pairs(state).into_iter().find(|pair| {
        pair.takeover.is_some() && volumes.iter().all(|name| pair.volumes.contains(name))
    })?;
    let standby = state.nodes.get(&pair.standby).filter(|node| node.is_alive())?.hostname();
    Some(format!(
        "wait for the takeover by {standby}; if it does not complete, recover from the newest \
         copy: `shoal volume recover {volume}`"
    ))
}

/// Where the content is now that a node had when it stopped being the writer at this time.
pub(crate) fn left_behind(
    state: &State,
    volume: &str,
    node: &str,
    since: Timestamp,
) -> Option<ListedCopy> {
    let node = state.nodes.get(node)?;
    let mut all = kept::of_volume(node, volume).into_iter();
    if let Some(kept) = all.find(|kept| kept.reason == Reason::Replaced && kept.time >= since) {
        return Some(of_kept(node, &kept));
    }
    let is_old = node.has_volume(volume) && VolumeClaim::on(&node.volume_claims, volume).is_empty();
    is_old.then(|| located(node, volume, CopyKind::Old))
}
