//! Checks the final mounts against the data that exists, and against its other writers.
//!
//! | module | question |
//! |---|---|
//! | `lineage` | which earlier mount does a mount continue? |
//! | `relatives` | or which mount of the stack's former name? |
//! | `left` | would it leave that mount's data behind? |
//! | `compose` | or the data that the project had under Compose? |
//! | `leftovers` | or may have had, in a directory that nothing points to? |
//! | `anonymous` | which service gets the anonymous volumes of a former one? |
//! | `writers` | does something outside the files write its data? |
//! | `external` | does an external volume exist? |
//! | `dangers` | what do the managers' rules say, and has the user consented? |
mod anonymous;
mod compose;
mod dangers;
mod external;
mod left;
mod leftovers;
pub(crate) mod lineage;
mod relatives;
mod writers;

use crate::{
    Note, Objection, Plan, PlannedMount, Project, Remedy, Rule, Service, Weight,
    consents::Names,
    groups::Homes,
    past::records_of,
    stack::{joined, target_of},
    storage::Facts,
};
use shoal_common::clean_path;
use shoal_files::PathKind;
use shoal_labels::BIND_PATHS;
use shoal_model::{
    data::DataId,
    docker::{self, MountType},
    stacks::MountRecord,
};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// A mount as it will be after the deployment.
pub(crate) struct Use<'a> {
    pub(crate) service: &'a Service,
    pub(crate) mount: docker::Mount,
    pub(crate) record: MountRecord,
}

impl Use<'_> {
    fn is_of_project(&self) -> bool {
        self.record.source.starts_with('.')
    }
}

struct Guard<'a> {
    facts: &'a Facts<'a>,
    project: &'a dyn Project,
    plan: &'a mut Plan,
}

/// Adds the data behind each mount to the plan, and the reasons to stop.
pub(crate) fn check(facts: &Facts<'_>, project: &dyn Project, homes: &Homes<'_>, plan: &mut Plan) {
    let uses = uses(facts, homes, plan);
    let mut guard = Guard { facts, project, plan };
    let owners = guard.pass_anonymous_volumes();
    guard.check_writers(&uses);
    guard.check_dangers(&uses);
    let first = guard.check_left_data(&uses, &owners);
    guard.check_compose(&first, &uses);
    guard.check_external(&uses);
    for Use { record, .. } in uses {
        let is_new = guard.is_new(&record);
        guard.plan.mounts.push(PlannedMount { record, is_new });
    }
}

/// The services' mounts with the plan's changes.
pub(crate) fn uses<'a>(facts: &Facts<'a>, homes: &Homes<'_>, plan: &Plan) -> Vec<Use<'a>> {
    let stack = facts.stack;
    let mut uses = Vec::new();
    let unchanged = BTreeMap::new();
    for service in &stack.services {
        let change = plan.services.get(&service.name);
        let changed = change.map_or(&unchanged, |change| &change.mounts);
        let is_pinned = change.is_some_and(|change| change.labels.contains_key(BIND_PATHS));
        let home = homes.get(&*service.name);
        let targets: HashSet<&str> = service.mounts().iter().map(target_of).collect();
        let added = changed.iter().filter(|(target, _)| !targets.contains(target.as_str()));
        for written in service.mounts().iter().chain(added.flat_map(|(_, mounts)| mounts)) {
            let planned = changed
                .get(target_of(written))
                .map_or(std::slice::from_ref(written), Vec::as_slice);
            for (mut record, mount) in records_of(&stack.name, &service.name, planned) {
                let given = written.source.as_deref().unwrap_or_default();
                if record.data.host_path().is_none() {
                    record.nodes = facts.volume_nodes(&record.data);
                    if let Some(volume) = stack.volumes.get(given) {
                        record.source.clone_from(&volume.key);
                    }
                } else if stack.sources.get(given).is_some_and(|source| source.is_relative) {
                    record.source = stack.shown(&clean_path(given));
                } else if stack.is_rollback && is_pinned {
                    record.nodes = facts.nodes_of(&record);
                }
                if stack.is_rollback
                    && let Some(source) = facts.past.spellings.get(record.source.as_str())
                {
                    record.source.clone_from(source);
                }
                if record.nodes.is_empty() {
                    record.nodes.extend(home.cloned());
                }
                uses.push(Use { service, mount: mount.clone(), record });
            }
        }
    }
    uses
}

/// The anonymous volumes and tmpfs mounts. Their records have a name that no data has.
pub(crate) fn unnamed_uses<'a>(facts: &Facts<'a>, plan: &Plan) -> Vec<Use<'a>> {
    let mut uses = Vec::new();
    for service in &facts.stack.services {
        let change = plan.services.get(&service.name);
        for mount in service.mounts().iter().chain(&uncovered_volumes(facts, service)) {
            let target = target_of(mount);
            let is_replaced = change.is_some_and(|change| change.mounts.contains_key(target));
            if !is_replaced
                && DataId::of_mount(mount).is_none()
                && mount.typ != Some(MountType::IMAGE)
            {
                let name = format!("{}:{target}", service.name);
                let record = MountRecord {
                    service: service.name.clone(),
                    target: target.to_owned(),
                    data: DataId::parse(&name),
                    source: name,
                    nodes: BTreeSet::new(),
                    is_writable: true,
                };
                uses.push(Use { service, mount: mount.clone(), record });
            }
        }
    }
    uses
}

/// The paths that the image declares, and at which the service mounts nothing. `None` if no node has it.
fn open_volumes(facts: &Facts<'_>, service: &Service) -> Option<BTreeSet<String>> {
    let mut open = facts.survey.image_volumes(&service.image_names())?.clone();
    for mount in service.mounts() {
        open.remove(&clean_path(target_of(mount)));
    }
    Some(open)
}

/// The image's volumes that a mount of the service used to replace, and no longer does. They also
/// hide the data of a mount that has moved to a parent directory.
fn uncovered_volumes(facts: &Facts<'_>, service: &Service) -> Vec<docker::Mount> {
    let Some(mut open) = open_volumes(facts, service).filter(|open| !open.is_empty()) else {
        return Vec::new();
    };
    let records = facts.past.mounts.iter().map(|former| &former.record);
    let own = records.filter(|record| record.service == service.name);
    let uncovered = own.filter(|record| open.remove(&clean_path(&record.target)));
    let mounts = uncovered.map(|record| docker::Mount {
        typ: Some(MountType::VOLUME),
        target: Some(record.target.clone()),
        ..docker::Mount::default()
    });
    mounts.collect()
}

impl Guard<'_> {
    fn is_new(&self, record: &MountRecord) -> bool {
        let facts = self.facts;
        match &record.data {
            DataId::HostPath(path) if record.nodes.is_empty() => {
                facts.survey.is_missing_everywhere(path)
            }
            DataId::HostPath(path) => record.nodes.is_subset(&facts.survey.lacking(path)),
            volume => {
                let mut reports = facts
                    .survey
                    .nodes
                    .values()
                    .filter_map(|node| node.volumes.get(volume.as_str()));
                facts.volume_nodes(volume).is_empty()
                    && reports.all(|report| report.kind == PathKind::Missing)
                    && !facts.claims.all.has(volume)
                    && !facts.past.in_use.contains(volume.as_str())
            }
        }
    }

    /// Whether a flag names the data, or its source as the files have it.
    fn is_named(&self, names: &Names, record: &MountRecord) -> bool {
        let source = &record.source;
        names.covers(&record.data)
            || names.covers(source)
            || source.starts_with('.') && names.covers(&joined(&self.facts.stack.directory, source))
    }

    fn object(&mut self, rule: Rule, danger: String, remedies: Vec<Remedy>) {
        self.plan.objections.push(Objection::new(rule, danger, remedies));
    }

    fn note(&mut self, weight: Weight, text: String) {
        self.plan.notes.push(Note { weight, text });
    }
}
