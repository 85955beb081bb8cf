//! What the leader tells a node.
use super::{
    Reports,
    former::{Fate, fate, inquiries},
    live_pairs,
    pairs::has_restarted,
    report_of,
};
use crate::{protection::newest_task, volumes::sharing::Sharing};
use shoal_model::{
    AssignedTask, Node, State,
    bugs::{self, Bug},
    protection::PROTECTIONS,
    standby::{Directions, Duty, Pair, Report, STORAGE_LEASES},
};
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

/// Ids of the nodes that the leader calls: all with a protected volume, a pair or the remains of one.
pub fn directed_nodes(state: &State, reports: &Reports) -> BTreeSet<String> {
    let has_duties = |node: &&Node| node.description.iter().any(|said| said.has_standby_duties);
    let with_duties = state.nodes.values().filter(has_duties).map(|node| node.id.clone());
    let pairs = live_pairs(state);
    let mut all = BTreeSet::from_iter(with_duties);
    all.extend(protected_by_node(state).into_keys().map(str::to_owned));
    all.extend(inquiries(reports, &pairs).into_keys().filter(|id| state.nodes.contains_key(id)));
    for pair in STORAGE_LEASES.values(state) {
        all.extend([pair.writer, pair.standby]);
    }
    for pair in pairs {
        // Their reports tell a power cut from a restart of the standby alone.
        if pair.takeover.is_some() && has_restarted(reports, &pair, &pair.standby) {
            all.extend(state.managers().map(|manager| manager.id.clone()));
        }
        all.extend([pair.writer, pair.standby]);
    }
    all
}

/// Whether the nodes only have volumes to protect from pruning. Unlike leases and copies, that
/// duty needs no regular calls.
pub fn is_settled(state: &State, reports: &Reports) -> bool {
    let is_quiet = |it: &Report| {
        it.leased.is_empty()
            && it.with_standby.is_empty()
            && it.copies.is_empty()
            && it.shared.is_empty()
            && it.error.is_empty()
    };
    reports.values().flatten().all(is_quiet)
        && live_pairs(state).is_empty()
        && STORAGE_LEASES.all(state).is_empty()
}

fn protected_by_node(state: &State) -> BTreeMap<&str, BTreeSet<String>> {
    let mut all: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for record in
        PROTECTIONS.values(state).iter().filter(|record| record.volume.abilities().is_managed)
    {
        for node in state.volume_claims(&record.volume).into_iter().filter_map(|(_, node)| node) {
            all.entry(&node.id).or_default().insert(record.volume.to_string());
        }
    }
    all
}

/// The response to a node's last report. The leader must have confirmed its quorum since that report.
pub fn directions(state: &State, reports: &Reports, id: &str) -> Directions {
    let (Some(node), Some(report)) = (state.nodes.get(id), report_of(reports, id)) else {
        return Directions::default();
    };
    let mut out = Directions { ticket: Some(report.ticket), ..Directions::default() };
    let pairs = live_pairs(state);
    let sharing = LazyCell::new(|| Sharing::of(state));
    out.inquired = inquiries(reports, &pairs).remove(id).unwrap_or_default();
    out.duties.protected = protected_by_node(state).remove(id).unwrap_or_default();
    let duty = |pair: &Pair, peer: &str| {
        let peer = state.nodes.get(peer).and_then(|n| n.description.as_ref()?.control_addr);
        Duty { pair: pair.clone(), peer }
    };
    for pair in pairs.iter().chain(&STORAGE_LEASES.values(state)) {
        if pair.standby == id {
            out.duties.keeps.insert(pair.id, duty(pair, &pair.writer));
            if pair.shared.is_some() {
                continue;
            }
            let together = sharing.together(state.nodes.get(&pair.writer), pair.volumes.clone());
            out.tasks.extend(together.services.into_values().filter_map(|service| {
                Some(AssignedTask::for_image(service, newest_task(state, service)?))
            }));
        } else if pair.writer == id {
            out.duties.writes.insert(pair.id, duty(pair, &pair.standby));
            if pair.shared.is_none() {
                out.duties.protected.extend(pair.volumes.iter().cloned());
            }
            for name in pair.volumes.iter().filter(|_| pair.lease.is_some()) {
                out.duties.leased.insert(name.clone());
                out.granted.extend(pair.takeover.is_none().then(|| name.clone()));
            }
        }
    }
    if !out.duties.writes.is_empty() {
        out.duties.sequence = Some(crate::backups::known_sequence(state));
    }
    for name in &report.leased - &out.duties.leased {
        match may_write_freely(state, node, &name) {
            // The grant is for a node whose disk is too full to forget the lease.
            true => out.granted.insert(name),
            false => out.duties.leased.insert(name),
        };
    }
    // These directions may arrive before the assignment that ends the old task. If the line fails in
    // between, the node must not start that task again.
    let unpaired = &report.with_standby - &out.duties.with_standby();
    out.duties
        .replaced
        .extend(unpaired.into_iter().filter(|it| !may_write_freely(state, node, it)));
    for (former, copy) in report.copies.iter().filter(|it| !out.duties.keeps.contains_key(it.0)) {
        match fate(state, reports, id, copy) {
            Fate::Retired => out.retire.push(*former),
            Fate::Discarded => out.discard.push(*former),
            Fate::Undecided | Fate::Stays => {}
        }
    }
    out
}

/// A node that comes back after a takeover still has its old task. Its lease has to hold that back
/// until its copy is marked as superseded.
fn may_write_freely(state: &State, node: &Node, volume: &str) -> bool {
    let claims = state.volume_claims(volume);
    claims.is_empty()
        || claims.iter().any(|(_, at)| at.is_some_and(|at| at.id == node.id))
        || node.mark_of(volume).superseded
        || !node.has_volume(volume)
        || bugs::active(Bug::ReleaseOldWriter)
}
