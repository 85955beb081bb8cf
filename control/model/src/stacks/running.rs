//! Describes a running stack as a revision, for stacks that have no history yet.
use super::{MountRecord, RevisionContent, RevisionService};
use crate::{
    DependencyKind, Service, State,
    binds::mounts_of,
    data::{DataId, NodeId},
    file_references, stack_in,
};
use std::collections::BTreeSet;

/// The names of the stacks that have services.
pub fn running_stacks(state: &State) -> BTreeSet<&str> {
    state.services.values().filter_map(|service| stack_in(service.spec.labels.as_ref())).collect()
}

/// The services of a stack.
pub fn services_of<'a>(state: &'a State, stack: &str) -> impl Iterator<Item = &'a Service> {
    let services = state.services.values();
    services.filter(move |service| stack_in(service.spec.labels.as_ref()) == Some(stack))
}

/// What a stack runs now. The cluster does not know its `depends_on`.
pub fn running_content(state: &State, stack: &str) -> RevisionContent {
    let mut content = RevisionContent::default();
    let mut services = Vec::from_iter(services_of(state, stack));
    services.retain(|service| service.run_of().is_none());
    services.sort_by_key(|service| (service.meta.created, service.name()));
    for service in services {
        for file in service.spec.task_template.iter().flat_map(file_references) {
            match file.kind {
                DependencyKind::Secret => content.secrets.insert(file.name.to_owned()),
                DependencyKind::Config => content.configs.insert(file.name.to_owned()),
            };
        }
        content.mounts.extend(mount_records(state, service));
        content.services.push(describe(state, stack, service));
    }
    let networks = state.networks.values().map(|network| &network.spec);
    let own = networks.filter(|network| stack_in(network.labels.as_ref()) == Some(stack));
    content.networks = own.cloned().collect();
    content.networks.sort_by(|one, other| one.name.cmp(&other.name));
    content
}

fn describe(state: &State, stack: &str, service: &Service) -> RevisionService {
    let mut spec = service.spec.clone();
    let of_tasks = spec.task_template.iter_mut().flat_map(|template| &mut template.networks);
    for attachment in of_tasks.chain(&mut spec.networks).flatten() {
        if let Some(network) = attachment.target.as_ref().and_then(|id| state.networks.get(id)) {
            attachment.target = Some(network.name().to_owned());
        }
    }
    let short = service.name().strip_prefix(stack).and_then(|rest| rest.strip_prefix('_'));
    RevisionService {
        name: short.unwrap_or(service.name()).to_owned(),
        spec,
        needs: Vec::new(),
        image_id: service.image_id.clone(),
    }
}

fn mount_records(state: &State, service: &Service) -> Vec<MountRecord> {
    let mounts = service.spec.task_template.iter().flat_map(mounts_of);
    let records = mounts.filter_map(|mount| {
        let data = DataId::of_mount(mount)?;
        let holders = state.nodes.values().filter(|node| {
            node.volume_claims.iter().any(|claim| claim.volume.as_str() == data.as_str())
        });
        Some(MountRecord {
            service: service.name().to_owned(),
            target: mount.target.clone()?,
            source: mount.source.clone()?,
            nodes: holders.map(|node| NodeId(node.id.clone())).collect(),
            data,
            is_writable: mount.read_only != Some(true),
        })
    });
    records.collect()
}
