//! The named volumes that a task mounts, as far as their content may be on one node only.
use super::{anonymous, host_paths, one_copy};
use crate::constraints::Constraint;
use shoal_labels::VolumeCopies;
use shoal_model::{
    Mode, Service, State, Task, binds,
    data::{DataId, Naming, StorageKind},
    docker,
};
use std::collections::BTreeMap;

/// A named volume of the driver `local`, a written anonymous volume, or a host path.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Mounted {
    pub(super) writable: bool,
    /// Whether each slot has another one.
    per_slot: bool,
    /// Whether it is labelled as disposable, or its options put it on a server or into memory.
    exempt: bool,
    /// Whether all replicas share one copy of it, as they would on one host.
    together: bool,
}

impl Mounted {
    pub(super) const OF_ONE_SLOT: Mounted =
        Mounted { writable: true, per_slot: true, exempt: false, together: false };

    /// Whether the tasks of this service claim it.
    pub(super) fn is_owned_by(self, service: &Service) -> bool {
        self.together || self.is_exclusive_to(service)
    }

    pub(super) fn is_per_slot(self) -> bool {
        self.per_slot
    }

    /// Whether only one task of this service writes it.
    pub(super) fn is_exclusive_to(self, service: &Service) -> bool {
        self.writable && (self.per_slot || service.is_single())
    }
}

fn local_mounts(template: &docker::TaskSpec) -> impl Iterator<Item = &docker::Mount> {
    binds::mounts_of(template).iter().filter(|mount| match StorageKind::of(mount) {
        StorageKind::Volume | StorageKind::BoundVolume(_) | StorageKind::Device => true,
        StorageKind::FileServer | StorageKind::Disposable => {
            mount.source.as_deref().is_some_and(|name| !name.is_empty())
        }
        StorageKind::Plugin
        | StorageKind::Anonymous
        | StorageKind::HostPath
        | StorageKind::Transient => false,
    })
}

/// Whether tasks of this template write a volume that other nodes can mount as well.
pub(crate) fn writes_remote_storage(template: &docker::TaskSpec) -> bool {
    let mut written = binds::mounts_of(template).iter().filter(|it| it.read_only != Some(true));
    written.any(|mount| StorageKind::of(mount).is_shared())
}

/// Whether tasks of this template mount a named local volume.
pub(crate) fn mounts_volumes(template: &docker::TaskSpec) -> bool {
    local_mounts(template).next().is_some()
}

/// Whether tasks of this template mount a named local volume or a host path.
pub(crate) fn mounts_data(template: &docker::TaskSpec) -> bool {
    mounts_volumes(template)
        || binds::mounts_of(template).iter().any(|it| binds::bind_source(it).is_some())
}

/// The names of the volumes that a global service has on every node.
pub(super) fn on_every_node(service: &Service) -> Vec<DataId> {
    let template = service.spec.task_template.iter().filter(|_| service.mode().is_global());
    template.flat_map(|template| all(service, template, 0).into_keys()).collect()
}

/// The volumes of a slot by name, with templates expanded. Names that depend on the task or its
/// node are left out: no other task will look for them elsewhere.
fn all(service: &Service, template: &docker::TaskSpec, slot: u64) -> BTreeMap<DataId, Mounted> {
    let mut volumes: BTreeMap<DataId, Mounted> = BTreeMap::new();
    for mount in local_mounts(template) {
        let Some(written) = DataId::of_mount(mount) else { continue };
        let (data, per_slot) = match Naming::of(written, service, slot) {
            Naming::Common(data) => (data, false),
            Naming::OfSlot(data) => (data, true),
            Naming::Open => continue,
        };
        let volume = volumes.entry(data).or_default();
        volume.writable |= mount.read_only != Some(true);
        volume.per_slot |= per_slot;
        let kind = StorageKind::of(mount);
        volume.exempt |= kind.is_shared() || !kind.holds_data();
        volume.together |= binds::seed_of(mount).is_some();
    }
    if !volumes.is_empty() {
        let copies = one_copy::asked(&service.spec);
        let is_pinned = copies == Ok(None) && !service.is_single() && names_one_node(template);
        for volume in volumes.values_mut().filter(|volume| !volume.per_slot) {
            volume.together |=
                copies == Ok(Some(VolumeCopies::One)) || is_pinned && volume.writable;
        }
    }
    for kept in host_paths::kept(service, template) {
        let mounted = Mounted { writable: kept.is_written, together: true, ..Mounted::default() };
        volumes.insert(DataId::HostPath(kept.path), mounted);
    }
    volumes
}

/// Replicas that a constraint keeps on one node have one copy, with or without the label.
pub(super) fn names_one_node(template: &docker::TaskSpec) -> bool {
    let texts = template.placement.iter().flat_map(|placement| &placement.constraints).flatten();
    texts.filter_map(|text| Constraint::parse(text).ok()).any(|constraint| constraint.names_node())
}

/// The named volumes of the first slot whose content is on nodes, also those of a global service.
pub(super) fn with_data(service: &Service) -> BTreeMap<DataId, Mounted> {
    let slot = u64::from(!service.mode().is_global());
    let volumes =
        service.spec.task_template.iter().flat_map(|template| all(service, template, slot));
    volumes.filter(|(data, volume)| !volume.exempt && data.host_path().is_none()).collect()
}

/// The named volumes that all replicas mount under one name.
pub(super) fn common_volumes(service: &Service) -> Vec<DataId> {
    let volumes = of_service(service).into_iter();
    let common =
        volumes.filter(|(data, volume)| matches!(data, DataId::Volume(_)) && !volume.per_slot);
    common.map(|(data, _)| data).collect()
}

/// The volumes of a slot whose copies matter. A global service has none: it wants one on each node.
pub(super) fn of_slot(
    service: &Service,
    template: &docker::TaskSpec,
    slot: u64,
) -> BTreeMap<DataId, Mounted> {
    if service.mode().is_global() {
        return BTreeMap::new();
    }
    let mut volumes = all(service, template, slot);
    volumes.retain(|_, volume| !volume.exempt);
    volumes
}

/// The same for a task, with its anonymous volumes that have data.
pub(super) fn of_task(state: &State, service: &Service, task: &Task) -> BTreeMap<DataId, Mounted> {
    let mut volumes = of_slot(service, &task.spec, task.slot);
    volumes.extend(anonymous_of(state, service, task));
    volumes
}

fn anonymous_of(state: &State, service: &Service, task: &Task) -> BTreeMap<DataId, Mounted> {
    if service.mode().is_global() {
        return BTreeMap::new();
    }
    let claimed = anonymous::claimed(state, service, &task.spec, task.slot);
    let names = claimed.into_iter().chain(anonymous::written(service, task));
    names.map(|name| (name, Mounted::OF_ONE_SLOT)).collect()
}

/// Whether a task of this template can have any volume whose copies matter.
pub(crate) fn may_have_data(service: &Service, template: &docker::TaskSpec) -> bool {
    mounts_data(template) || anonymous::are_kept(service)
}

/// Those of the first slot, by the service's present specification.
pub(super) fn of_service(service: &Service) -> BTreeMap<DataId, Mounted> {
    let template = service.spec.task_template.as_ref();
    template.map(|template| of_slot(service, template, 1)).unwrap_or_default()
}

/// Names of all local volumes that a task mounts, the disposable ones too.
pub(crate) fn local_volumes(state: &State, task: &Task) -> Vec<String> {
    let Some(service) = state.services.get(&task.service_id) else { return Vec::new() };
    let mut volumes = anonymous_of(state, service, task);
    if mounts_data(&task.spec) {
        volumes.extend(all(service, &task.spec, task.slot));
    }
    volumes.into_keys().map(String::from).collect()
}

/// Names of the volumes that the service's first task writes, alone or with others.
pub(crate) fn written_volumes(service: &Service) -> Vec<String> {
    let volumes = service.spec.task_template.iter().flat_map(|it| all(service, it, 1));
    let written =
        volumes.filter(|(name, volume)| volume.writable && name.abilities().can_be_copied);
    written.map(|(name, _)| name.into()).collect()
}

/// Names of the volumes that belong to the task.
pub(crate) fn own_volumes(state: &State, service: &Service, task: &Task) -> Vec<String> {
    owned(service, of_task(state, service, task))
}

/// The task's own volumes that its specification names. They do not depend on the rest of the state.
pub(crate) fn own_named_volumes(service: &Service, task: &Task) -> Vec<String> {
    owned(service, of_slot(service, &task.spec, task.slot))
}

fn owned(service: &Service, mut volumes: BTreeMap<DataId, Mounted>) -> Vec<String> {
    volumes.retain(|_, volume| volume.is_owned_by(service));
    volumes.into_keys().map(String::from).collect()
}

/// The volumes of a slot that can get a standby and backups, by the service's present specification.
pub(crate) fn owned_by_slot(service: &Service, slot: u64) -> Vec<String> {
    let volumes = service.spec.task_template.iter().flat_map(|it| of_slot(service, it, slot));
    let volumes =
        volumes.filter(|(name, volume)| volume.writable && name.abilities().can_be_copied);
    volumes.filter(|(_, volume)| volume.is_owned_by(service)).map(|(name, _)| name.into()).collect()
}

/// Whether the service is scaled to zero.
pub(super) fn is_stopped(service: &Service) -> bool {
    matches!(service.mode(), Mode::Replicated { replicas: 0 })
}
