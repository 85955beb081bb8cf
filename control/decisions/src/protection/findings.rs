//! Volumes in use that have lost their protection.
use super::{
    kinds::{Kind, shown},
    records::{data_of, is_orphan, is_same_data},
};
use crate::{diagnosis::finding, volumes::written_volumes};
use shoal_labels::STANDBY_TAKEOVER;
use shoal_model::{
    Fault, Finding, Service, Severity, State,
    data::DataId,
    protection::{PROTECTIONS, Protection},
    standby::PAIRS,
};
use std::collections::BTreeSet;

/// A warning for each volume that is written without the protection that it had.
pub fn findings(state: &State) -> Vec<Finding> {
    let mut records = PROTECTIONS.values(state);
    let copied = BTreeSet::from_iter(
        PAIRS.values(state).into_iter().flat_map(|pair| pair.volumes).map(DataId::from),
    );
    for kind in Kind::ALL {
        let labelled = state.services.values().filter(|service| kind.is_on(&service.spec));
        let covered = BTreeSet::from_iter(labelled.flat_map(|service| data_of(state, service)));
        for record in &mut records {
            // Without a labelled service the rounds continue, but no takeover is automatic.
            let continues = kind == Kind::Standby
                && copied.contains(&record.volume)
                && !record.labels.contains_key(STANDBY_TAKEOVER);
            if continues || !kind.covers(&record.volume) || covered.contains(&record.volume) {
                record.labels.retain(|name, _| !kind.has(name));
            }
        }
    }
    records.retain(|record| !record.labels.is_empty());
    records.dedup_by(|a, b| a.volume == b.volume);
    records.iter().filter_map(|record| lost(state, record)).collect()
}

fn lost(state: &State, record: &Protection) -> Option<Finding> {
    let Protection { volume, service, labels, .. } = record;
    let writes = |other: &Service| match volume {
        DataId::Volume(name) | DataId::ProjectFiles(name) => written_volumes(other).contains(name),
        DataId::HostPath(_) | DataId::Anonymous(_) => {
            data_of(state, other).contains(volume)
                && is_orphan(state, record)
                && is_same_data(state, record, other)
        }
    };
    let writer = state.services.values().find(|other| writes(other))?.name();
    let what = format!(
        "{writer} writes to the volume without the protection that it had from {service}: {}",
        shown(labels)
    );
    let remedy = format!(
        "give these labels to {writer}, or remove the protection: \
         `shoal volume unprotect {}`",
        volume.quoted()
    );
    Some(finding(
        Severity::Warning,
        Fault::ProtectionLost,
        &format!("volume {volume}"),
        what,
        remedy,
    ))
}
