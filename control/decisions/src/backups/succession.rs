//! Passes the series of a removed service to the service that has its data now.
//!
//! Snapshots keep their names in the repository. Retention leaves the inherited ones alone, because
//! it was not set for them.
use super::{history, sets::owner};
use crate::{
    protection::data_of,
    volumes::{current_claims, succession::Site},
};
use shoal_model::{
    Change, Service, State,
    backups::{FormerSeries, HISTORIES, History, Part, Snapshot, volume_and_service},
    data::{AnonymousOwner, DataId, FORMER_OWNERS, NodeId},
};
use std::collections::BTreeMap;

/// Earlier names of one series. Beyond this the oldest is dropped.
const MAX_FORMER_NAMES: usize = 32;

/// The histories that pass on.
#[derive(Default)]
struct Successions<'a> {
    ended: Vec<&'a str>,
    /// By the new name.
    continued: BTreeMap<String, History>,
}

impl Successions<'_> {
    fn of(state: &State) -> Successions<'_> {
        let mut found = Successions::default();
        for (series, left) in HISTORIES.entries(state) {
            let (part, service) = volume_and_service(series);
            if part.is_empty() || state.service_named(service).is_some() {
                continue;
            }
            let Some(heir) = heir(state, series, &left) else { continue };
            let name = renamed(series, heir.name());
            let own = found.continued.remove(&name).unwrap_or_else(|| history(state, &name));
            found.continued.insert(name, merged(own, series, left));
            found.ended.push(series);
        }
        found
    }
}

/// Moves the histories of removed services to their heirs.
pub(super) fn pass_on(state: &State) -> Vec<Change> {
    let Successions { ended, continued } = Successions::of(state);
    let mut changes = Vec::new();
    for (series, history) in &continued {
        tracing::debug!(series, former = ?history.former, "a series continues under a new name");
        // Data format 6 has no histories, and their size is bounded.
        changes.extend(HISTORIES.put(state, series, history).unwrap_or_default());
    }
    changes.extend(ended.into_iter().flat_map(|series| HISTORIES.remove(state, series)));
    changes
}

/// Gives this cluster's snapshots the names that their series have now. A set stays together.
pub fn under_present_names(state: &State, mut all: Vec<Snapshot>, cluster: &str) -> Vec<Snapshot> {
    let Successions { ended, mut continued } = Successions::of(state);
    for (series, history) in HISTORIES.entries(state) {
        if !history.former.is_empty() && !ended.contains(&series) {
            continued.entry(series.to_owned()).or_insert(history);
        }
    }
    let heir_of = |snapshot: &Snapshot| {
        let names = continued.iter().flat_map(|(series, history)| {
            history.former.iter().map(move |former| (former, owner(series)))
        });
        let matching = names.filter(|(former, _)| {
            former.name == snapshot.series && snapshot.order() <= former.until
        });
        matching.min_by_key(|(former, _)| former.until).map(|(_, heir)| heir)
    };
    let set_of = |snapshot: &Snapshot| (snapshot.time, owner(&snapshot.series).to_owned());
    let own = all.iter().filter(|snapshot| snapshot.cluster == cluster);
    let by_set = BTreeMap::from_iter(
        own.filter_map(|snapshot| Some((set_of(snapshot), heir_of(snapshot)?))),
    );
    for snapshot in all.iter_mut().filter(|snapshot| snapshot.cluster == cluster) {
        if let Some(heir) = heir_of(snapshot).or_else(|| by_set.get(&set_of(snapshot)).copied()) {
            let series = renamed(&snapshot.series, heir);
            snapshot.saved_as = Some(std::mem::replace(&mut snapshot.series, series));
        }
    }
    all
}

/// A service that merely shared the data has its own series. It
/// inherits only if it has everything, so that a restore touches no data that it does not mount.
fn heir<'a>(state: &'a State, series: &str, left: &History) -> Option<&'a Service> {
    let has_everything = |service: &Service| {
        let histories = HISTORIES.entries(state);
        let mut of_set = histories.iter().filter(|(other, _)| owner(other) == owner(series));
        of_set.all(|(other, history)| has_data(state, service, other, history))
    };
    let services = state.services.values().filter(|service| {
        super::has_backups(service)
            && has_data(state, service, series, left)
            && (HISTORIES.bytes(state, &renamed(series, service.name())).is_none()
                || has_everything(service))
    });
    let newest: &Service = services.max_by_key(|service| service.meta.created)?;
    Some(newest)
}

fn has_data(state: &State, service: &Service, series: &str, left: &History) -> bool {
    let data = match Part::of(series) {
        Part::Volume(name) | Part::HostPath(name) => DataId::parse(name),
        Part::Anonymous { service: former, .. } => {
            let record = FORMER_OWNERS.get(state, AnonymousOwner::of(service).as_str());
            return matches!(record, Ok(Some(record)) if record.service == former);
        }
    };
    if !data_of(state, service).contains(&data) {
        return false;
    }
    let site = Site::of(state, service, &data);
    if !data.abilities().has_cluster_wide_name {
        return site.is(state, &NodeId(left.saved.node.clone()));
    }
    // The members of a database cluster often have one volume name on different nodes.
    let mut claims = current_claims(state, &data).into_iter();
    match claims.find(|(claim, _)| claim.service == owner(series)) {
        Some((_, Some(node))) => site.is(state, &NodeId(node.id.clone())),
        Some((_, None)) => site == Site::Stranded,
        None => {
            site.is(state, &NodeId(left.saved.node.clone()))
                || Some(service.meta.created) > left.backup.succeeded
        }
    }
}

fn renamed(series: &str, service: &str) -> String {
    let part = match Part::of(series) {
        Part::Anonymous { slot, target, .. } => Part::Anonymous { service, slot, target },
        named => named,
    };
    format!("{part}@{service}")
}

fn merged(own: History, series: &str, left: History) -> History {
    let mut former = [&left.former[..], &own.former[..]].concat();
    let until = left.saved.sequence.max(left.backup.succeeded.map(|time| time.0));
    former.extend(until.map(|until| FormerSeries { name: series.to_owned(), until }));
    former.drain(..former.len().saturating_sub(MAX_FORMER_NAMES));
    let latest = if own.backup.succeeded > left.backup.succeeded { own } else { left };
    History { former, ..latest }
}
