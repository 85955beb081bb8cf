//! The data of a service that backups save, and where it is now.
use super::{has_at_hand, history};
use crate::{
    schedules::label,
    volumes::{anonymous, host_paths, owned_by_slot, succession::claim_for},
};
use shoal_common::clean_path;
use shoal_labels::BACKUP_EXCLUDE;
use shoal_model::{
    Node, NodeState, Service, State, Task, TaskState,
    backups::{HISTORIES, MAX_ANONYMOUS_PATH, Part, Place, volume_and_service},
    binds::is_within,
    data::AnonymousOwner,
    docker,
};
use std::collections::BTreeSet;

/// One volume or host path.
pub(super) struct Data<'a> {
    pub(super) series: String,
    pub(super) slot: u64,
    pub(super) place: Place,
    /// `None` if it is lost.
    pub(super) node: Option<&'a Node>,
}

pub(super) fn excluded(spec: &docker::ServiceSpec) -> impl Iterator<Item = &str> {
    let paths = label(spec, BACKUP_EXCLUDE).unwrap_or_default().split(',');
    paths.map(str::trim).filter(|path| !path.is_empty())
}

pub(super) fn is_excluded(service: &Service, target: &str) -> bool {
    excluded(&service.spec).any(|path| clean_path(path) == clean_path(target))
}

/// The service with only some of its mounts.
pub(super) fn with_mounts(service: &Service, keeps: impl Fn(&docker::Mount) -> bool) -> Service {
    let mut service = service.clone();
    let container = service.spec.task_template.as_mut().and_then(|it| it.container_spec.as_mut());
    if let Some(mounts) = container.and_then(|container| container.mounts.as_mut()) {
        mounts.retain(keeps);
    }
    service
}

pub(super) fn is_ready(node: &&Node) -> bool {
    node.status.state == NodeState::Ready
}

pub(super) fn node_of<'a>(state: &'a State, task: &Task) -> Option<&'a Node> {
    state.nodes.get(task.node_id.as_ref()?)
}

pub(super) fn is_on_network(node: &Node, path: &str) -> bool {
    node.description.iter().flat_map(|said| &said.network_mounts).any(|it| is_within(path, it))
}

/// The path that keeps the service's tasks with this source of a bind mount.
pub(super) fn kept_path(service: &Service, source: &str) -> Option<String> {
    let kept = host_paths::kept(service, service.spec.task_template.as_ref()?);
    kept.into_iter().map(|kept| kept.path).find(|kept| is_within(source, kept))
}

/// The sources of the service's writable bind mounts. Only an admin can choose these, whereas a
/// deployer can set the label with the kept paths.
pub(super) fn written_paths(service: &Service) -> BTreeSet<String> {
    service.spec.task_template.iter().flat_map(host_paths::written).collect()
}

/// The only task of a service may have any slot, and its data is still one set.
pub(super) fn slot_of(service: &Service, slot: u64) -> u64 {
    if service.is_single() && !super::is_stopped(service) { 1 } else { slot }
}

/// Data that several slots share is listed for each. `is_recovering`: the state was restored.
pub(super) fn of_service<'a>(
    state: &'a State,
    service: &Service,
    is_recovering: bool,
) -> Vec<Data<'a>> {
    let wanted = |mount: &docker::Mount| !mount.target.iter().any(|it| is_excluded(service, it));
    let service = &with_mounts(service, wanted);
    let slots = state.tasks_of_service(&service.id).map(|task| task.slot).chain([1]);
    let mut slots = BTreeSet::from_iter(slots);
    // A recovery stops the service, which removes its tasks.
    if is_recovering {
        slots.extend(HISTORIES.all(state).iter().filter_map(|(key, _)| match Part::of(key) {
            Part::Anonymous { service: name, slot, .. } if name == service.name() => Some(slot),
            _ => None,
        }));
    }
    let mut all = Vec::new();
    for number in slots {
        let mut slot = Slot { state, service, number, is_recovering, found: Vec::new() };
        slot.add_volumes();
        slot.add_host_paths();
        slot.add_anonymous_volumes();
        all.append(&mut slot.found);
    }
    all
}

struct Slot<'a, 'b> {
    state: &'a State,
    service: &'b Service,
    number: u64,
    /// Whether data without a claim may be gone although its task runs. Cleared by a claim, because
    /// the task then waits, and the other data is restored together with the claimed part.
    is_recovering: bool,
    found: Vec<Data<'a>>,
}

impl<'a> Slot<'a, '_> {
    fn series(&self, part: Part<'_>) -> String {
        format!("{part}@{}", self.service.name())
    }

    fn add(&mut self, series: String, place: Place, node: Option<&'a Node>) {
        self.found.push(Data { series, slot: slot_of(self.service, self.number), place, node });
    }

    fn is_known(&self, series: &str) -> bool {
        HISTORIES.bytes(self.state, series).is_some()
    }

    /// The running task, else the last one that had a container.
    fn task(&self) -> Option<&'a Task> {
        let tasks = self.state.tasks_of_service(&self.service.id);
        let started = tasks.filter(|it| it.slot == self.number && it.status.container.is_some());
        started.max_by_key(|task| (task.status.state == TaskState::Running, task.meta.created))
    }

    fn saved_on(&self, series: &str) -> Option<&'a Node> {
        self.state.nodes.get(&history(self.state, series).saved.node).filter(is_ready)
    }

    fn awaits_recovery(&self, series: &str) -> bool {
        self.is_recovering
            && history(self.state, series).backup.succeeded.is_some()
            && self.saved_on(series).is_none()
    }

    fn add_volumes(&mut self) {
        for volume in owned_by_slot(self.service, self.number) {
            let series = self.series(Part::Volume(&volume));
            let claim = claim_for(self.state, self.service, &volume);
            // The claim of a service without tasks lapses with its volume, which its backups outlast.
            if claim.is_some() || self.number == 1 && self.is_known(&series) {
                let node = claim.and_then(|(_, node)| node).filter(|it| has_at_hand(it, &volume));
                self.is_recovering = false;
                self.add(series, Place::Volume(volume), node);
            }
        }
    }

    fn add_host_paths(&mut self) {
        let all = written_paths(self.service);
        for path in &all {
            let kept = kept_path(self.service, path);
            let is_nested = all.iter().any(|other| other != path && is_within(path, other));
            if is_nested || kept.is_none() && !self.service.is_single() {
                continue;
            }
            let series = self.series(Part::HostPath(path));
            let claim = kept.as_ref().and_then(|it| claim_for(self.state, self.service, it));
            self.is_recovering &= claim.is_none_or(|(claim, _)| claim.volume != *path);
            let last_used = self.task().and_then(|task| node_of(self.state, task));
            let node = match (claim, last_used) {
                _ if self.awaits_recovery(&series) => None,
                (Some((claim, node)), _) => node.filter(|it| has_at_hand(it, &claim.volume)),
                (None, Some(_)) => last_used.filter(is_ready),
                (None, None) => self.saved_on(&series),
            };
            let can_save = |node| !is_on_network(node, path);
            if node.map_or_else(|| self.is_known(&series), can_save) {
                self.add(series, Place::HostPath { path: path.clone(), kept }, node);
            }
        }
    }

    fn add_anonymous_volumes(&mut self) {
        let running = self.task().filter(|task| task.status.state == TaskState::Running);
        let container = running.and_then(|task| task.status.container.as_ref());
        let node = match running {
            Some(task) => node_of(self.state, task),
            None if anonymous::are_kept(self.service) => {
                anonymous::holder(self.state, self.service, self.number)
            }
            None => None,
        };
        let node = node.filter(is_ready);
        let last = self.task().and_then(|task| task.status.container.as_ref());
        let mut targets = last.map(|it| it.anonymous_volumes.clone()).unwrap_or_default();
        if running.is_none() && targets.is_empty() {
            targets = self.last_saved_targets();
        }
        targets.retain(|it| it.len() < MAX_ANONYMOUS_PATH && !is_excluded(self.service, it));
        for target in targets {
            let service = self.service.name();
            let series =
                self.series(Part::Anonymous { service, slot: self.number, target: &target });
            let prefix = AnonymousOwner::of(self.service).slot_prefix(self.number);
            let container = container.map(|container| container.id.clone());
            let place = Place::Anonymous { container, prefix, target };
            if self.awaits_recovery(&series) {
                self.add(series, place, None);
            } else if node.is_some() {
                self.add(series, place, node);
            }
        }
    }

    /// The anonymous volumes in the slot's last backup. Earlier ones may be of another image.
    fn last_saved_targets(&self) -> Vec<String> {
        let time = |series: &str| history(self.state, series).backup.succeeded;
        let target = |series: &str| match Part::of(series) {
            Part::Anonymous { slot, target, .. } if slot == self.number => Some(target.to_owned()),
            _ => None,
        };
        let mut own = Vec::from_iter(HISTORIES.all(self.state).into_iter().map(|(key, _)| key));
        own.retain(|it| volume_and_service(it).1 == self.service.name() && target(it).is_some());
        let others = self.found.iter().map(|data| data.series.as_str());
        let last = own.iter().copied().chain(others).filter_map(time).max();
        own.into_iter().filter(|series| time(series) == last).filter_map(target).collect()
    }
}
