//! The copies that the state and the standbys' reports know of.
use super::kept::{self, Kept};
use crate::{
    generations::{Copies, claimed_volumes},
    standby::{Reports, is_leaving, live_pairs, round_of},
    volumes::{current_claims, local_volumes},
};
use shoal_common::kept_volumes::Reason;
use shoal_model::{
    Node, NodeState, State,
    backups::{HISTORIES, volume_and_service},
    copies::{CopyKind, CopyList, ListedCopy},
    data::DataId,
    standby::{Pair, StandbyCopy},
};
use std::{cmp::Reverse, collections::BTreeSet};

/// The copies of one volume, or of all that belong to a task or have kept content. Of the snapshots
/// this has only the time of the last one.
pub fn list(state: &State, reports: &Reports, volume: Option<&str>) -> CopyList {
    let names = volume.map_or_else(|| all_names(state), |name| BTreeSet::from([name]));
    let pairs = live_pairs(state);
    let mut copies = Vec::from_iter(names.iter().flat_map(|name| on_nodes(state, name)));
    copies.extend(pairs.iter().flat_map(|pair| of_pair(state, reports, pair)));
    copies.extend(last_backups(state));
    copies.retain(|copy| names.contains(copy.name.as_str()));
    sort(&mut copies);
    let awaited =
        state.nodes.values().filter(|node| is_awaited(state, reports, &pairs, node, &names));
    CopyList { copies, awaited: awaited.map(|node| node.hostname().to_owned()).collect() }
}

pub(super) fn sort(copies: &mut [ListedCopy]) {
    copies.sort_by_cached_key(|copy| (copy.name.clone(), Reverse((copy.generation, copy.time))));
}

fn all_names(state: &State) -> BTreeSet<&str> {
    let stranded = state.cluster.iter().flat_map(|cluster| &cluster.stranded_volumes);
    let mut names = claimed_volumes(state);
    names.extend(stranded.map(|claim| claim.volume.as_str()));
    names.extend(state.nodes.values().flat_map(kept::all_on).map(|kept| kept.volume));
    names
}

pub(super) fn located(node: &Node, volume: &str, kind: CopyKind) -> ListedCopy {
    let is_away = node.status.state != NodeState::Ready;
    ListedCopy {
        name: volume.to_owned(),
        id: node.hostname().to_owned(),
        kind,
        node: node.hostname().to_owned(),
        node_id: node.id.clone(),
        stored_as: volume.to_owned(),
        unavailable: is_away.then(|| "its node is not ready".to_owned()),
        ..ListedCopy::default()
    }
}

fn on_nodes(state: &State, volume: &str) -> Vec<ListedCopy> {
    let mut copies = current(state, volume);
    let claimed = copies.iter().map(|copy| copy.generation).max();
    if Copies::of(state, volume).dispute().is_some() {
        copies.iter_mut().for_each(|copy| copy.generation = 0);
    }
    // The same path on another host usually has unrelated data.
    if !DataId::parse(volume).abilities().has_cluster_wide_name {
        return copies;
    }
    for node in state.nodes.values() {
        if node.has_volume(volume) && !copies.iter().any(|copy| copy.node_id == node.id) {
            copies.push(unclaimed(state, node, volume, claimed));
        }
        copies.extend(kept::of_volume(node, volume).iter().map(|kept| of_kept(node, kept)));
    }
    copies
}

fn current(state: &State, volume: &str) -> Vec<ListedCopy> {
    let mut copies: Vec<ListedCopy> = Vec::new();
    for (claim, node) in current_claims(state, volume) {
        let mut copy = match node {
            Some(node) => located(node, volume, CopyKind::Current),
            None => ListedCopy {
                name: volume.to_owned(),
                kind: CopyKind::Current,
                node: claim.removed_node.clone(),
                unavailable: Some("its node was removed".to_owned()),
                ..ListedCopy::default()
            },
        };
        if node.is_some_and(|node| !node.has_volume(volume) && !node.has_unreported_volumes()) {
            copy.unavailable = Some("it is gone from its node".to_owned());
        }
        // The mark is ahead of a claim that was restored.
        let mark = node.map(|node| node.mark_of(volume)).filter(|mark| !mark.superseded);
        copy.generation = claim.generation.max(mark.unwrap_or_default().generation).max(1);
        copy.services.extend(state.service_named(&claim.service).map(|it| it.name().to_owned()));
        match copies.iter_mut().find(|it| it.node_id == copy.node_id && it.node == copy.node) {
            Some(same) => same.services.extend(copy.services),
            None => copies.push(copy),
        }
    }
    copies
}

/// `claimed` is the generation of the current copy, if there is one.
fn unclaimed(state: &State, node: &Node, volume: &str, claimed: Option<u64>) -> ListedCopy {
    let tasks = state.tasks_of_node(&node.id).filter(|task| task.is_wanted());
    let users = tasks.filter(|task| local_volumes(state, task).iter().any(|name| name == volume));
    let services = users.filter_map(|task| Some(state.services.get(&task.service_id)?.name()));
    let services = Vec::from_iter(BTreeSet::from_iter(services).into_iter().map(str::to_owned));
    let mark = node.mark_of(volume);
    if claimed.is_none() && !mark.superseded {
        return ListedCopy { services, ..located(node, volume, CopyKind::Local) };
    }
    // Its host has joined again as a new node, or the state was restored from before a move.
    let was_used_last = !mark.superseded && Some(mark.generation) >= claimed;
    let generation = if was_used_last { mark.generation } else { 0 };
    ListedCopy {
        generation,
        sequence: sequence_of(node, volume),
        ..located(node, volume, CopyKind::Old)
    }
}

pub(super) fn of_kept(node: &Node, kept: &Kept<'_>) -> ListedCopy {
    ListedCopy {
        id: kept.stored_as[kept.volume.len() + 1..].to_owned(),
        stored_as: kept.stored_as.to_owned(),
        // Replaced content may have been unused for long, so only its files tell its age.
        time: (kept.reason == Reason::Standby).then_some(kept.time),
        sequence: sequence_of(node, kept.stored_as),
        ..located(node, kept.volume, CopyKind::Kept)
    }
}

fn sequence_of(node: &Node, stored_as: &str) -> Option<i64> {
    node.description.as_ref()?.copy_sequences.get(stored_as).copied()
}

fn of_pair(state: &State, reports: &Reports, pair: &Pair) -> Vec<ListedCopy> {
    let Some(node) = state.nodes.get(&pair.standby) else { return Vec::new() };
    let round = round_of(reports, pair);
    let copies = pair.volumes.iter().enumerate().map(|(index, volume)| {
        let mut copy = located(node, volume, CopyKind::Standby);
        copy.id = "standby".to_owned();
        copy.stored_as.clear();
        copy.services.push(pair.service.clone());
        copy.time = round.map(|round| round.time);
        copy.sequence = round.and_then(|round| round.sequence);
        copy.size = round.and_then(|round| round.sizes.get(index).copied());
        if round.is_none() {
            copy.unavailable.get_or_insert_with(|| "its node reports no complete copy".to_owned());
        }
        copy
    });
    copies.collect()
}

pub(super) fn of_series(series: &str) -> ListedCopy {
    let (volume, service) = volume_and_service(series);
    ListedCopy {
        name: volume.to_owned(),
        kind: CopyKind::Snapshot,
        stored_as: series.to_owned(),
        services: vec![service.to_owned()],
        ..ListedCopy::default()
    }
}

fn last_backups(state: &State) -> impl Iterator<Item = ListedCopy> {
    HISTORIES.entries(state).into_iter().filter_map(|(series, history)| {
        let size = (history.saved.size > 0).then_some(history.saved.size);
        Some(ListedCopy {
            time: Some(history.backup.succeeded?),
            size,
            sequence: history.saved.sequence,
            ..of_series(series)
        })
    })
}

fn is_awaited(
    state: &State,
    reports: &Reports,
    pairs: &[Pair],
    node: &Node,
    names: &BTreeSet<&str>,
) -> bool {
    let has_duties = node.description.iter().any(|said| said.has_standby_duties);
    let is_relevant = |copy: &StandbyCopy| {
        copy.round.iter().all(|round| round.volumes.iter().any(|it| names.contains(it.as_str())))
    };
    match reports.get(&node.id) {
        _ if node.status.state != NodeState::Ready => false,
        Some(Ok(report)) => report.copies.iter().any(|(id, copy)| {
            pairs.iter().all(|pair| pair.id != *id)
                && is_relevant(copy)
                && is_leaving(state, reports, &node.id, copy)
        }),
        None | Some(Err(_)) => has_duties,
    }
}
