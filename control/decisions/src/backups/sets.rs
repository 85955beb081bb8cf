//! A *set* is the snapshots of one task's data at one moment. They have the same cluster, service and
//! time, to the nanosecond.
use super::{Series, series};
use shoal_model::{
    State, Timestamp,
    backups::{Settings, Snapshot, Stored, volume_and_service},
};
use std::collections::BTreeMap;

/// The service of a series. The state and each image stand alone.
pub(super) fn owner(series: &str) -> &str {
    match volume_and_service(series) {
        ("", _) => series,
        (_, service) => service,
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SetId<'a> {
    time: Timestamp,
    owner: &'a str,
    cluster: &'a str,
}

impl SetId<'_> {
    fn of(snapshot: &Snapshot) -> SetId<'_> {
        SetId { time: snapshot.time, owner: owner(&snapshot.series), cluster: &snapshot.cluster }
    }
}

/// The number of snapshots that the repository has of each set.
pub(super) struct Sets<'a>(BTreeMap<SetId<'a>, usize>);

impl<'a> Sets<'a> {
    pub(super) fn of(all: &'a [Stored]) -> Sets<'a> {
        let mut counts = BTreeMap::new();
        for one in all {
            *counts.entry(SetId::of(&one.snapshot)).or_default() += 1;
        }
        Sets(counts)
    }

    pub(super) fn is_complete(&self, one: &'a Stored) -> bool {
        self.0.get(&SetId::of(&one.snapshot)).is_some_and(|count| *count >= one.set_size)
    }
}

/// The snapshots that users see. A set that broke off or is still being written is hidden if it would
/// count as the newest instead of a complete one.
pub fn restorable(all: &[Stored]) -> Vec<Snapshot> {
    let sets = Sets::of(all);
    let mut newest = BTreeMap::new();
    for Stored { snapshot, .. } in all.iter().filter(|one| sets.is_complete(one)) {
        let order = newest.entry([&snapshot.cluster, &snapshot.series]).or_insert(i64::MIN);
        *order = snapshot.order().max(*order);
    }
    let is_shown = |one: &&Snapshot| {
        newest.get(&[&one.cluster, &one.series]).is_none_or(|order| one.order() <= *order)
    };
    let mut shown = Vec::from_iter(all.iter().map(|one| &one.snapshot).filter(is_shown).cloned());
    shown.sort_by_key(Snapshot::order);
    shown
}

/// The snapshot, and then the others of its set.
pub fn with_siblings(all: &[Snapshot], chosen: &Snapshot) -> Vec<Snapshot> {
    let is_sibling =
        |one: &&Snapshot| one.series != chosen.series && SetId::of(one) == SetId::of(chosen);
    [chosen].into_iter().chain(all.iter().filter(is_sibling)).cloned().collect()
}

/// The series that a backup of this one saves. A volume that has started empty is saved only on request.
pub fn saved_with(state: &State, settings: &Settings, asked: &Series) -> Vec<Series> {
    let mut others = series(state, settings);
    others.retain(|one| one.name != asked.name && one.set() == asked.set() && !one.history.held);
    [asked.clone()].into_iter().chain(others).collect()
}
