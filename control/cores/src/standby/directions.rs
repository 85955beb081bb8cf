//! What the leader tells a node.
use super::{Reports, has_at_hand, is_done, report_of, round_of};
use crate::protection::newest_task;
use shoal_model::{
    AssignedTask, Node, State,
    bugs::{self, Bug},
    standby::{Directions, Duty, PAIRS, Pair},
};
use std::collections::BTreeSet;

fn live_pairs(state: &State) -> Vec<Pair> {
    PAIRS.values(state).into_iter().filter(|pair| !is_done(pair)).collect()
}

/// Ids of the nodes that the leader calls: those of pairs, and those with the remains of one.
pub fn directed_nodes(state: &State) -> BTreeSet<String> {
    let has_duties = |node: &&Node| node.description.iter().any(|said| said.has_standby_duties);
    let with_duties = state.nodes.values().filter(has_duties).map(|node| node.id.clone());
    let paired = live_pairs(state).into_iter().flat_map(|pair| [pair.writer, pair.standby]);
    with_duties.chain(paired).collect()
}

/// The response to a node's last report. The leader must have confirmed its quorum since that report.
pub fn directions(state: &State, reports: &Reports, id: &str) -> Directions {
    let (Some(node), Some(report)) = (state.nodes.get(id), report_of(reports, id)) else {
        return Directions::default();
    };
    let mut out = Directions { ticket: Some(report.ticket), ..Directions::default() };
    let pairs = live_pairs(state);
    for pair in &pairs {
        let duty = |peer: &str| {
            let peer = state.nodes.get(peer).and_then(|n| n.description.as_ref()?.control_addr);
            Duty { pair: pair.clone(), peer }
        };
        if pair.standby == id {
            out.duties.keeps.insert(pair.id, duty(&pair.writer));
            let service = state.service_named(&pair.service);
            out.tasks.extend(service.and_then(|service| {
                Some(AssignedTask::for_image(service, newest_task(state, service)?))
            }));
        } else if pair.writer == id {
            out.duties.writes.insert(pair.id, duty(&pair.standby));
            for name in pair.volumes.iter().filter(|_| pair.lease.is_some()) {
                out.duties.leased.insert(name.clone());
                out.granted.extend(pair.takeover.is_none().then(|| name.clone()));
            }
        }
    }
    for name in &report.leased - &out.duties.leased {
        match may_write_freely(state, node, &name) {
            // The grant is for a node whose disk is too full to forget the lease.
            true => out.granted.insert(name),
            false => out.duties.leased.insert(name),
        };
    }
    for (former, copy) in report.copies.iter().filter(|it| !out.duties.keeps.contains_key(it.0)) {
        let is_awaited = |volumes: &[String]| {
            let mut next =
                pairs.iter().filter(|pair| pair.volumes == volumes && pair.standby != id);
            next.any(|pair| round_of(reports, pair).is_none())
        };
        match copy.round.as_ref().filter(|_| !copy.installed) {
            Some(round) if !has_at_hand(state, &round.writer, &round.volumes) => {
                out.retire.push(*former);
            }
            Some(round) if is_awaited(&round.volumes) => {}
            _ => out.discard.push(*former),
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
