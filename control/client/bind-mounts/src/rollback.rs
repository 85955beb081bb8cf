//! Gives a revision's services the data that their mounts have today.
use crate::{
    Note, Plan, Service, ServiceChange, Weight,
    groups::Homes,
    past::Former,
    plan::project_volume,
    rules::{self, lineage::Lineage},
    stack::{joined, relative, target_of},
    storage::Facts,
};
use shoal_files::ROOT;
use shoal_labels::{ANONYMOUS, ANONYMOUS_OF, BIND_PATHS, BINDS_IN_PLACE, FIRST_NODE};
use shoal_model::{
    binds::NO_SEED,
    data::{DataId, project_files},
    docker::{self, MountType},
};
use std::collections::{BTreeSet, HashSet};

pub(crate) fn plan(facts: &Facts<'_>) -> Plan {
    let mut plan = Plan::default();
    let uses = rules::uses(facts, &Homes::new(), &plan);
    let unnamed = rules::unnamed_uses(facts, &plan);
    let mut lineage = Lineage::of(facts, &uses);
    for used in &uses {
        let Some(today) = lineage.predecessor(used) else { continue };
        let old = &used.record;
        let is_same = today.record.data == old.data
            && (!matches!(old.data, DataId::ProjectFiles(_)) || today.record.source == old.source);
        // A host path that is only read has configuration, which does roll back.
        let is_data = today.record.is_writable
            || today.record.data.host_path().is_none()
            || facts.is_gone(old);
        if !is_same && is_data {
            keep(facts, &mut plan, used.service, &used.mount, today);
        }
    }
    // The revision may lack a mount altogether, or have an anonymous volume in its place.
    for used in &unnamed {
        if let Some(today) = lineage.named_predecessor(used) {
            keep(facts, &mut plan, used.service, &used.mount, today);
        }
    }
    for today in lineage.ended() {
        if let Some((service, mount)) = facts.services.get(&*today.record.service).zip(today.mount)
        {
            keep(facts, &mut plan, service, mount, today);
        }
    }
    let owning: HashSet<&str> = facts.survey.owners.iter().map(|owner| &*owner.service).collect();
    for service in &facts.stack.services {
        let change = plan.services.entry(service.name.clone()).or_default();
        label_paths(facts, service, change);
        change.removed_labels = vec![ANONYMOUS_OF, BIND_PATHS, BINDS_IN_PLACE];
        let keeping = owning.contains(&*service.name).then_some(ANONYMOUS);
        for name in [ANONYMOUS_OF, BINDS_IN_PLACE, FIRST_NODE].into_iter().chain(keeping) {
            change.labels.extend(service.deployed_label(name).map(|value| (name, value.clone())));
        }
    }
    plan
}

fn keep(
    facts: &Facts<'_>,
    plan: &mut Plan,
    service: &Service,
    then: &docker::Mount,
    today: &Former<'_>,
) {
    let data = &today.record.data;
    let exists_still =
        DataId::of_mount(then).is_some_and(|old| !facts.survey.is_missing_everywhere(&old));
    if exists_still && facts.content_of(&today.record).is_configuration() {
        return;
    }
    if facts.allowed.leave.covers(data) || matches!(data, DataId::Anonymous(_)) {
        return;
    }
    let target = target_of(then).to_owned();
    let text = format!("{}: {target} keeps its present data in {data}", service.name);
    plan.notes.push(Note { weight: Weight::Action, text });
    let mount = docker::Mount {
        target: then.target.clone(),
        read_only: then.read_only,
        ..today.mount.cloned().unwrap_or_else(|| recorded_mount(&facts.stack.name, today))
    };
    plan.services.entry(service.name.clone()).or_default().mounts.insert(target, vec![mount]);
}

/// After `stack rm`, only the history says what was mounted last.
fn recorded_mount(stack: &str, today: &Former<'_>) -> docker::Mount {
    let data = &today.record.data;
    if let Some(root) = project_files::path(stack, data) {
        let source = &today.record.source;
        let path = if source.starts_with('.') { joined("/", source) } else { joined("/", &root) };
        let subpath = joined(ROOT, &relative(&path, &joined("/", &root)));
        return project_volume(stack, data.to_string(), subpath, NO_SEED.to_owned());
    }
    let kind = if data.host_path().is_some() { MountType::BIND } else { MountType::VOLUME };
    docker::Mount { typ: Some(kind), source: Some(data.to_string()), ..docker::Mount::default() }
}

/// The tasks stay with the host paths that they end up with.
fn label_paths(facts: &Facts<'_>, service: &Service, change: &mut ServiceChange) {
    let lists =
        service.labels.get(BIND_PATHS).into_iter().chain(service.deployed_label(BIND_PATHS));
    let listed = lists.filter_map(|list| serde_json::from_str::<Vec<String>>(list).ok()).flatten();
    let listed = crate::PathMap::from_iter(listed.map(|path| (path.clone(), path)));
    let mut paths = BTreeSet::new();
    let unchanged =
        service.mounts().iter().filter(|mount| !change.mounts.contains_key(target_of(mount)));
    for data in unchanged.filter_map(DataId::of_mount) {
        paths.extend(listed.overlapping(&data).cloned());
    }
    for data in change.mounts.values().flatten().filter_map(DataId::of_mount) {
        let claim = data.host_path().and_then(|path| facts.claims.distinct.containing(path).next());
        paths.extend(claim.map(|claim| claim.name.clone()));
    }
    if !paths.is_empty() {
        change.labels.insert(BIND_PATHS, serde_json::json!(paths).to_string());
    }
}
