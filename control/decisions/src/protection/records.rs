//! Records each volume's protection, so that it outlasts the service whose labels asked for it.
use super::{kinds::Kind, wants_protection};
use crate::{
    copies,
    standby::Reports,
    volumes::{anonymous, conversion, host_paths, owned_by_slot, succession::Site, usage},
};
use shoal_labels::{BACKUP, STANDBY};
use shoal_model::{
    Change, Service, State, VolumeClaim,
    data::{AnonymousOwner, Conversion, DataId, NodeId},
    protection::{PROTECTIONS, Protection},
};
use std::collections::{BTreeMap, BTreeSet};

/// Changes in one step of the leader. The rest follow in the next steps.
const MAX_CHANGES: usize = 100;

/// Why the protection of a volume cannot be ended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnprotectError {
    /// There is nothing to end.
    #[error("volume {0} has no standby and no backups")]
    NotProtected(String),
    /// This service's labels would protect the volume again at once.
    #[error("the labels of service {0} protect it: set {STANDBY}=none or {BACKUP}=none there")]
    Labelled(String),
}

/// The records as they will be.
struct Records(BTreeMap<String, Protection>);

impl Records {
    fn of(state: &State) -> Records {
        let entries = PROTECTIONS.entries(state).into_iter();
        Records(entries.map(|(key, record)| (key.to_owned(), record)).collect())
    }

    /// A service's labels replace what its volumes had from removed services.
    fn follow(&mut self, state: &State, service: &Service) {
        for kind in Kind::ALL.into_iter().filter(|kind| kind.is_mentioned(&service.spec)) {
            for volume in data_of(state, service) {
                self.end(state, service, &volume, kind);
                if kind.is_on(&service.spec) && kind.covers(&volume) {
                    let record = self.entry(&volume, service.name());
                    record.labels.extend(kind.labels_of(&service.spec));
                    if !volume.abilities().has_cluster_wide_name
                        && let Site::On(node) = Site::of(state, service, &volume)
                    {
                        record.node = Some(node);
                    }
                }
            }
        }
    }

    /// Each service has to find the records of the others, so those with protection go first too.
    fn follow_all(&mut self, state: &State) {
        let services = state.services.values();
        let (protected, others): (Vec<_>, Vec<_>) =
            services.partition(|service| wants_protection(&service.spec));
        for service in protected.iter().chain(&protected).chain(&others) {
            self.follow(state, service);
        }
    }

    fn entry(&mut self, volume: &DataId, service: &str) -> &mut Protection {
        self.0.entry(format!("{volume}@{service}")).or_insert_with(|| Protection {
            volume: volume.clone(),
            node: None,
            service: service.to_owned(),
            labels: BTreeMap::new(),
            sharers: BTreeSet::new(),
        })
    }

    fn end(&mut self, state: &State, service: &Service, volume: &DataId, kind: Kind) {
        let from = self.0.range_mut(format!("{volume}@")..).map(|(_, record)| record);
        for record in from.take_while(|record| record.volume == *volume) {
            let is_own = record.service == service.name();
            if !is_own && !is_same_data(state, record, service) {
                continue;
            }
            let is_declined = kind.is_declined(&service.spec);
            if !is_own && !is_orphan(state, record) {
                record.sharers.extend(is_declined.then(|| service.name().to_owned()));
            } else if is_own || !(is_declined && record.sharers.contains(service.name())) {
                record.labels.retain(|name, _| !kind.has(name));
            }
        }
    }

    fn into_changes(self, state: &State) -> Vec<Change> {
        let write = |(key, record): (String, Protection)| {
            if record.labels.is_empty() {
                PROTECTIONS.remove(state, &key)
            } else {
                // This fails only in data format 6, which has neither standbys nor backups.
                PROTECTIONS.put(state, &key, &record).unwrap_or_default()
            }
        };
        self.0.into_iter().flat_map(write).collect()
    }
}

/// Brings the records up to date with the labels, and forgets volumes of which no copy is left.
pub fn plan(state: &State, reports: &Reports) -> Vec<Change> {
    let mut records = Records::of(state);
    for record in records.0.values_mut().filter(|record| is_gone(state, reports, &record.volume)) {
        record.labels.clear();
    }
    records.follow_all(state);
    let mut changes = records.into_changes(state);
    changes.extend(usage::forget_gone(state));
    changes.extend(anonymous::forget_owners(state));
    changes.extend(conversion::forget_outdated(state));
    changes.truncate(MAX_CHANGES);
    changes
}

/// Nodes do not report every host path, so only the operator ends the protection of a path.
fn is_gone(state: &State, reports: &Reports, volume: &DataId) -> bool {
    if let Some(owner) = AnonymousOwner::of_data(volume) {
        return !anonymous::exist(state, &owner);
    }
    volume.abilities().is_managed
        && state.volume_claims(volume).is_empty()
        && copies::list(state, reports, Some(volume.as_str())) == Default::default()
}

/// The changes that go with an update, whose specification has been through [`carry`](super::carry).
/// A label that is still missing was therefore removed on purpose.
pub fn after_update(state: &State, present: &Service, updated: &Service) -> Vec<Change> {
    if !wants_protection(&present.spec) {
        return Vec::new();
    }
    let mut records = Records::of(state);
    records.follow(state, present);
    let data = data_of(state, updated);
    for kind in Kind::ALL {
        let has_dropped_its_data = !data.iter().any(|data| kind.covers(data));
        let is_removed = kind.is_on(&present.spec) && !kind.is_mentioned(&updated.spec);
        if kind.is_declined(&updated.spec) || is_removed && !has_dropped_its_data {
            for record in records.0.values_mut().filter(|it| it.service == present.name()) {
                record.labels.retain(|name, _| !kind.has(name));
            }
        }
    }
    records.follow(state, updated);
    records.into_changes(state)
}

/// The changes that go with a service's removal, in case [`plan`] has not seen its labels yet.
pub fn before_removal(state: &State, service: &Service) -> Vec<Change> {
    let mut records = Records::of(state);
    if Kind::ALL.iter().any(|kind| kind.is_mentioned(&service.spec)) {
        records.follow_all(state);
    }
    records.follow(state, service);
    [records.into_changes(state), anonymous::before_removal(state, service)].concat()
}

/// Passes the protection of a conversion's source to its volume.
pub(crate) fn after_conversion(state: &State, conversion: &Conversion) -> Vec<Change> {
    let mut records = Records::of(state);
    for record in PROTECTIONS.values(state) {
        let is_left_there = is_orphan(state, &record)
            && (record.volume.abilities().has_cluster_wide_name
                || node_of(state, &record).is_none_or(|node| node == conversion.node));
        let is_affected = is_left_there || conversion.services.contains(&record.service);
        if is_affected && conversion.source.overlaps(&record.volume) {
            if conversion.source.contains(&record.volume) {
                records.entry(&record.volume, &record.service).labels.clear();
            }
            records.entry(&conversion.volume, &record.service).labels.extend(record.labels);
        }
    }
    records.into_changes(state)
}

/// Ends the protection that a volume has kept although no service's labels ask for it.
///
/// # Errors
/// If there is no such protection.
pub fn unprotect(state: &State, volume: &str) -> Result<Vec<Change>, UnprotectError> {
    let mut records = Records::of(state);
    records.0.retain(|_, record| record.volume.as_str() == volume);
    let mut refusal = UnprotectError::NotProtected(volume.to_owned());
    for record in records.0.values_mut() {
        refusal = UnprotectError::Labelled(record.service.clone());
        let owner = owner(state, record);
        for kind in
            Kind::ALL.into_iter().filter(|kind| !owner.is_some_and(|it| kind.is_on(&it.spec)))
        {
            record.labels.retain(|name, _| !kind.has(name));
        }
    }
    let changes = records.into_changes(state);
    if changes.is_empty() { Err(refusal) } else { Ok(changes) }
}

/// The data that a service's labels apply to.
pub(crate) fn data_of(state: &State, service: &Service) -> BTreeSet<DataId> {
    let tasks = state.tasks_of_service(&service.id);
    let slots: BTreeSet<u64> = tasks.map(|task| task.slot).chain([1]).collect();
    let volumes = slots.into_iter().flat_map(|slot| owned_by_slot(service, slot));
    let paths = service.spec.task_template.iter().flat_map(host_paths::written);
    volumes.chain(paths).map(DataId::from).chain(anonymous::of_service(state, service)).collect()
}

/// Whether a service that mounts data with the record's name has the record's data.
pub(super) fn is_same_data(state: &State, record: &Protection, service: &Service) -> bool {
    record.volume.abilities().has_cluster_wide_name
        || node_of(state, record)
            .is_some_and(|node| Site::of(state, service, &record.volume).is(state, &node))
}

/// The node of a host path. For a record of 0.5.0, only the claim of its service tells.
pub(super) fn node_of(state: &State, record: &Protection) -> Option<NodeId> {
    record.node.clone().or_else(|| {
        let is_its = |claim: &VolumeClaim| {
            claim.service == record.service && claim.data().contains(&record.volume)
        };
        let node = state.nodes.values().find(|node| node.volume_claims.iter().any(is_its))?;
        Some(NodeId(node.id.clone()))
    })
}

fn owner<'a>(state: &'a State, record: &Protection) -> Option<&'a Service> {
    state.service_named(&record.service).filter(|it| data_of(state, it).contains(&record.volume))
}

/// Whether the record's service was removed, or no longer has the volume.
pub(super) fn is_orphan(state: &State, record: &Protection) -> bool {
    owner(state, record).is_none()
}
