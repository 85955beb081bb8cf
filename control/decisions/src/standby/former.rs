//! When a standby's copy may be overwritten or deleted: only while the writer still has the content
//! that the copy was made from. A volume of the same name may be empty, or restored from an older backup.
use super::{Reports, copy_of, groups::groups, has_at_hand, live_pairs, report_of, round_of};
use crate::volumes::current_claims;
use shoal_model::{
    State,
    bugs::{self, Bug},
    standby::{ContentId, Pair, Round, StandbyCopy},
};
use std::collections::{BTreeMap, BTreeSet};

/// What happens to the copy of a pair that has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// The writer has to report first.
    Undecided,
    /// It stays until another copy is complete.
    Stays,
    /// It may be the newest copy, and becomes an ordinary volume.
    Retired,
    Discarded,
}

/// Whether the writer's volumes, in the round's order, have other content than the round copied.
pub fn is_replaced(round: &Round, present: &[ContentId]) -> bool {
    if bugs::active(Bug::FollowReplacedContent) {
        false
    } else if round.contents.is_empty() {
        present.iter().any(|content| content.created > round.time)
    } else {
        !ContentId::are_same(&round.contents, present)
            || present[0].sent < round.contents[0].sent.max(Some(round.time))
    }
}

pub(super) fn fate(state: &State, reports: &Reports, holder: &str, copy: &StandbyCopy) -> Fate {
    let (Some(round), false) = (&copy.round, copy.installed) else { return Fate::Discarded };
    if !has_at_hand(state, &round.writer, &round.volumes) {
        return Fate::Retired;
    }
    // The state alone proves nothing: it may be restored from before the writer lost its disk.
    let Some(report) = report_of(reports, &round.writer) else { return Fate::Undecided };
    let contents = &report.contents;
    if !round.volumes.iter().all(|name| contents.contains_key(name)) {
        return Fate::Undecided;
    }
    let present: Option<Vec<ContentId>> = round.volumes.iter().map(|name| contents[name]).collect();
    if present.is_none_or(|present| is_replaced(round, &present)) {
        return Fate::Retired;
    }
    if awaits_successor(state, reports, holder, round) { Fate::Stays } else { Fate::Discarded }
}

fn awaits_successor(state: &State, reports: &Reports, holder: &str, round: &Round) -> bool {
    let is_settled = |pair: &Pair| {
        // The former copy may be what fills the disk.
        let fails_here =
            pair.standby == holder && copy_of(reports, pair).is_some_and(|it| !it.error.is_empty());
        round_of(reports, pair).is_some() || fails_here
    };
    let is_current_here = |name: &String| {
        current_claims(state, name).iter().any(|(_, at)| at.is_some_and(|at| at.id == holder))
    };
    let pairs = live_pairs(state);
    groups(state).iter().any(|group| {
        group.volumes.iter().any(|name| round.volumes.contains(name) && !is_current_here(name))
            && !pairs.iter().any(|pair| group.is_of(state, pair) && is_settled(pair))
    })
}

/// Whether a copy without a pair may be about to appear among its node's volumes.
pub(crate) fn is_leaving(
    state: &State,
    reports: &Reports,
    holder: &str,
    copy: &StandbyCopy,
) -> bool {
    copy.round.is_none()
        || matches!(fate(state, reports, holder, copy), Fate::Undecided | Fate::Retired)
}

/// By the id of a writer, its volumes that have a copy from an ended pair.
pub(super) fn inquiries(reports: &Reports, pairs: &[Pair]) -> BTreeMap<String, BTreeSet<String>> {
    let live = BTreeSet::from_iter(pairs.iter().map(|pair| pair.id));
    let copies = reports.values().flatten().flat_map(|report| &report.copies);
    let former = copies.filter(|(id, _)| !live.contains(*id));
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for round in former.filter_map(|(_, copy)| copy.round.as_ref()) {
        all.entry(round.writer.clone()).or_default().extend(round.volumes.iter().cloned());
    }
    all
}
