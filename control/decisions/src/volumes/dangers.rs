//! What a new specification would do to the data that exists.
//!
//! The leader rejects a change that leaves all copies behind, and the API returns the other dangers as
//! warnings, because Docker's client cannot consent. `shoal stack deploy` gets the same dangers in
//! advance, and stops unless the operator consents.
use super::{
    Constraints, Wait, anonymous, claims, host_paths,
    mounts::{self, Mounted},
    one_copy,
    other_stacks::OtherStacks,
    suitable_nodes, usage,
};
use crate::{
    diagnosis::{list, nodes::selector},
    protection::Omission,
};
use shoal_labels::{Anonymous, VOLUME_COPIES, VolumeCopies};
use shoal_model::{
    Node, RecordError, Service, State, Timestamp,
    binds::overlap,
    data::{Danger, DangerKind, DataId, NodeId},
    docker::ServiceSpec,
    replicas_of, stack_in,
};
use std::collections::BTreeSet;

/// A change that the leader rejects.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Rejection {
    /// Its tasks could reach no copy of a volume.
    #[error("{0}")]
    LeftBehind(Box<Danger>),
    /// Ignoring the label would give the replicas separate copies.
    #[error("invalid label {VOLUME_COPIES}: specify one or per-node")]
    InvalidLabel,
}

/// What the managers would make of a stack's services.
#[derive(Default, Debug)]
pub struct Forecast {
    /// The dangers of all services.
    pub dangers: Vec<Danger>,
    /// The names of the services whose tasks will share one copy of each volume.
    pub with_one_copy: BTreeSet<String>,
}

/// The volumes that a service of the same deployment will keep on one node.
type Owners = BTreeSet<DataId>;

/// One service's change.
struct Change<'a> {
    state: &'a State,
    wanted: &'a Service,
    present: Option<&'a Service>,
    /// See [`of_placement`].
    owners: Option<&'a Owners>,
    /// The nodes that the new specification allows.
    suitable: Vec<&'a Node>,
}

/// Rejects a specification whose tasks could reach no copy of their data.
///
/// # Errors
/// With one such volume, or if the label for copies cannot be understood.
pub fn check(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    one_copy::asked(spec).map_err(|_| Rejection::InvalidLabel)?;
    let mut dangers = of_placement(state, &as_service(state, spec.clone()), None);
    dangers.retain(|danger| danger.kind == DangerKind::LeftBehind);
    dangers.pop().map_or(Ok(()), |danger| Err(Rejection::LeftBehind(Box::new(danger))))
}

/// Why a task waits although the leader has accepted its constraints: the nodes that meet them have
/// changed since, or there were none.
pub(super) fn wait(state: &State, service: &Service, volume: &DataId) -> Option<Wait> {
    let mut dangers = of_placement(state, service, None).into_iter();
    let left =
        dangers.find(|danger| danger.kind == DangerKind::LeftBehind && danger.data == *volume)?;
    Some(Wait { what: left.what, remedy: left.remedy })
}

/// The warnings for a specification that the leader accepts.
pub fn warnings(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let service = as_service(state, spec.clone());
    if !spec.task_template.as_ref().is_some_and(|it| mounts::may_have_data(&service, it)) {
        return Vec::new();
    }
    let mut dangers = of_placement(state, &service, None);
    match OtherStacks::of(state) {
        Ok(others) => dangers.extend(others.dangers(&service)),
        Err(error) => {
            return vec![format!("cannot tell whether other stacks use its volumes: {error}")];
        }
    }
    dangers.retain(|danger| danger.data.host_path().is_none());
    dangers.iter().map(Danger::to_string).chain(of_host_paths(state, &service)).collect()
}

/// A path that has kept a single task on its node does not keep several.
fn of_host_paths(state: &State, wanted: &Service) -> Option<String> {
    let present = state.service_named(wanted.name()).filter(|_| !wanted.is_single())?;
    let template = wanted.spec.task_template.as_ref()?;
    let nodes = suitable_nodes(state, template);
    let kept = mounts::of_service(wanted);
    let left = mounts::of_service(present).into_keys().find(|data| {
        let is_mounted = host_paths::written(template).any(|path| overlap(&path, data));
        is_mounted && !kept.contains_key(data) && nodes.iter().any(|node| node.has_volume(data))
    })?;
    (nodes.len() > 1).then(|| {
        format!(
            "replicas of {} on different nodes do not share {left}, so new replicas may start with \
             empty storage; to share it, add a placement constraint or use a network file system",
            wanted.name()
        )
    })
}

/// The dangers of deploying these services together.
///
/// # Errors
/// If a record about their data cannot be read.
pub fn forecast(state: &State, specs: &[ServiceSpec]) -> Result<Forecast, RecordError> {
    let mut services = Vec::new();
    for mut spec in specs.iter().cloned() {
        let present = spec.name.as_deref().and_then(|name| state.service_named(name));
        one_copy::complete(state, present.map(|present| &present.spec), &mut spec, Omission::Keeps);
        services.push(as_service(state, spec));
    }
    let mut owners = Owners::new();
    for service in &services {
        let mut volumes = mounts::of_service(service);
        volumes.retain(|_, mounted| mounted.is_owned_by(service));
        owners.extend(volumes.into_keys());
    }
    let others = OtherStacks::of(state)?;
    let mut forecast = Forecast::default();
    for service in &services {
        forecast.dangers.extend(of_placement(state, service, Some(&owners)));
        forecast.dangers.extend(others.dangers(service));
        if VolumeCopies::One.is_in(&service.spec.labels) {
            forecast.with_one_copy.insert(service.name().to_owned());
        }
    }
    Ok(forecast)
}

fn as_service(state: &State, spec: ServiceSpec) -> Service {
    let present = spec.name.as_deref().and_then(|name| state.service_named(name));
    let id = present.map_or_else(String::new, |present| present.id.clone());
    Service::new(id, spec, Timestamp::default())
}

/// With `owners`, the stack's present services do not count, because the deployment may remove them.
fn of_placement(state: &State, wanted: &Service, owners: Option<&Owners>) -> Vec<Danger> {
    let Some(template) = &wanted.spec.task_template else { return Vec::new() };
    let present = state.service_named(wanted.name());
    let mut written: BTreeSet<DataId> = BTreeSet::new();
    if let Some(present) = present
        && !Anonymous::Renew.is_in(&wanted.spec.labels)
        && !mounts::is_stopped(wanted)
    {
        for task in state.tasks_of_service(&present.id).filter(|task| task.is_wanted()) {
            written.extend(anonymous::claimed(state, present, template, task.slot));
        }
    }
    let is_judged = wanted.run_of().is_none() && one_copy::asked(&wanted.spec).is_ok();
    if !is_judged || written.is_empty() && !mounts::mounts_volumes(template) {
        return Vec::new();
    }
    let change =
        Change { state, wanted, owners, present, suitable: suitable_nodes(state, template) };
    let mut dangers = Vec::new();
    for volume in &written {
        let node = change.current_copy(volume);
        dangers.extend(node.and_then(|node| change.waits(volume, node, Mounted::OF_ONE_SLOT)));
    }
    for (volume, mounted) in mounts::with_data(wanted) {
        let danger = change.danger(&volume, mounted);
        tracing::debug!(service = wanted.name(), %volume, ?danger, "checked a change of placement");
        dangers.extend(danger);
    }
    dangers
}

impl<'a> Change<'a> {
    fn danger(&self, volume: &DataId, mounted: Mounted) -> Option<Danger> {
        let is_global = self.wanted.mode().is_global();
        let is_owned = !is_global && mounted.is_owned_by(self.wanted);
        let copies = self.copies(volume);
        let current = self.current_copy(volume);
        if let Some(node) = current.filter(|_| is_owned) {
            return self.waits(volume, node, mounted).filter(|_| !mounts::is_stopped(self.wanted));
        }
        let follows_owner = !is_global && !is_owned && self.has_other_owner(volume);
        if follows_owner
            || !mounted.writable
            || VolumeCopies::PerNode.is_in(&self.wanted.spec.labels)
        {
            return None;
        }
        let was_owned = self.present.is_some_and(|present| {
            let before = mounts::of_service(present);
            let is_running = !mounts::is_stopped(present);
            is_running && before.get(volume).is_some_and(|mounted| mounted.is_owned_by(present))
        });
        let holders = current.filter(|_| was_owned).map_or(copies.clone(), |node| vec![node]);
        let is_reachable = holders.iter().any(|node| self.suits(node));
        if holders.is_empty() || self.suitable.is_empty() {
            None
        } else if !is_reachable {
            // The scheduler keeps an owner with its only copy, even before there is a claim.
            let is_held = is_owned
                && holders.len() == 1
                && claims::uses(self.state, self.wanted)
                    .get(volume.as_str())
                    .is_some_and(|used| used.made);
            let is_left = self.has_used(volume, &holders) && !is_held;
            is_left.then(|| self.left_behind(volume, &holders))
        } else if is_owned
            || is_global
            || mounted.is_per_slot()
            || VolumeCopies::Unmerged.is_in(&self.wanted.spec.labels)
        {
            None
        } else {
            self.spread(volume, &copies, was_owned)
        }
    }

    fn suits(&self, node: &Node) -> bool {
        self.suitable.iter().any(|other| other.id == node.id)
    }

    fn copies(&self, volume: &str) -> Vec<&'a Node> {
        let holders = self.state.nodes.values().filter(|node| node.has_volume(volume));
        holders.filter(|node| !node.mark_of(volume).superseded).collect()
    }

    /// The node of the service's own claim, or of the claim that a removed service has left.
    fn current_copy(&self, volume: &str) -> Option<&'a Node> {
        let mut all = claims::current(self.state, volume);
        all.retain(|(claim, _)| {
            claim.service == self.wanted.name()
                || self.state.service_named(&claim.service).is_none()
        });
        let (_, node) =
            all.into_iter().min_by_key(|(claim, _)| claim.service != self.wanted.name())?;
        node.filter(|node| node.has_volume(volume))
    }

    fn has_other_owner(&self, volume: &str) -> bool {
        let stack = stack_in(self.wanted.spec.labels.as_ref());
        let stays = |other: &Service| {
            other.name() != self.wanted.name()
                && (self.owners.is_none() || stack_in(other.spec.labels.as_ref()) != stack)
        };
        self.owners.is_some_and(|owners| owners.contains(volume))
            || claims::current(self.state, volume).iter().any(|(claim, _)| {
                self.state.service_named(&claim.service).is_some_and(stays)
                    && claims::has_owner(self.state, &claim.service, volume)
            })
    }

    fn has_tasks_on(&self, nodes: &[&Node]) -> bool {
        let tasks =
            self.present.into_iter().flat_map(|present| self.state.tasks_of_service(&present.id));
        let mut ids = tasks.filter_map(|task| task.node_id.as_ref());
        ids.any(|id| nodes.iter().any(|node| node.id == *id))
    }

    /// Members of a database cluster have volumes of one name, so other services' copies do not count.
    fn has_used(&self, volume: &DataId, holders: &[&Node]) -> bool {
        let is_in_use = self.present.is_some_and(|present| {
            let constraints = Constraints::of(present);
            mounts::with_data(present).contains_key(volume)
                && (holders.iter().any(|node| constraints.admit(node))
                    || self.has_tasks_on(holders)
                    || claims::of_service(self.state, present, volume).is_some())
        });
        let stack = stack_in(self.wanted.spec.labels.as_ref());
        let recorded = || usage::of_stack(self.state, volume, stack?);
        is_in_use || recorded().is_some_and(|used| used.services.contains(self.wanted.name()))
    }

    fn found(
        &self,
        volume: &DataId,
        nodes: &[&Node],
        kind: DangerKind,
        what: String,
        remedy: String,
    ) -> Danger {
        Danger {
            service: self.wanted.name().to_owned(),
            data: volume.clone(),
            nodes: nodes.iter().map(|node| NodeId(node.id.clone())).collect(),
            kind,
            what,
            remedy,
        }
    }

    fn waits(&self, volume: &DataId, node: &Node, mounted: Mounted) -> Option<Danger> {
        let name = self.wanted.name();
        let host = node.hostname();
        let placement = self.wanted.spec.task_template.as_ref()?.placement.as_ref()?;
        if !self.suits(node) {
            let target = self.suitable.first().map_or("NODE", |node| selector(self.state, node));
            let what = format!(
                "new tasks of {name} wait, because its constraints exclude {host}, which has the \
                 volume {volume}"
            );
            let remedy = format!("move the volume: `shoal volume move {volume} {target}`");
            return Some(self.found(volume, &[node], DangerKind::Waits, what, remedy));
        }
        let limit = placement.max_replicas.and_then(|limit| u64::try_from(limit).ok());
        let limit = limit.filter(|limit| *limit > 0 && !mounted.is_per_slot())?;
        if replicas_of(&self.wanted.spec) <= limit {
            return None;
        }
        let what = format!(
            "only {limit} of the replicas of {name} can run, because all need the volume {volume} on {host}"
        );
        let remedy =
            format!("lift the limit: `shoal service update --replicas-max-per-node 0 {name}`");
        Some(self.found(volume, &[node], DangerKind::Waits, what, remedy))
    }

    fn left_behind(&self, volume: &DataId, holders: &[&Node]) -> Danger {
        let name = self.wanted.name();
        let what = format!(
            "{name} would start without the volume {volume}, because its constraints exclude {}",
            hosts(holders)
        );
        let target = selector(self.state, self.suitable[0]);
        let along = if holders.len() == 1 && !self.wanted.mode().is_global() {
            format!(
                "set the label {VOLUME_COPIES}=one, and then run `shoal volume move {volume} {target}`"
            )
        } else {
            let source = selector(self.state, holders[0]);
            format!(
                "first run `shoal volume backup --node {source} {volume} | shoal volume restore \
                 --node {target} {volume}`"
            )
        };
        let remedy = format!(
            "to take the data along, {along}; to start without it, set the label {VOLUME_COPIES}=per-node"
        );
        self.found(volume, holders, DangerKind::LeftBehind, what, remedy)
    }

    fn spread(&self, volume: &DataId, copies: &[&Node], was_owned: bool) -> Option<Danger> {
        let lacks_copy = |node: &&Node| copies.iter().all(|holder| holder.id != node.id);
        let empty = Vec::from_iter(self.suitable.iter().copied().filter(lacks_copy));
        let before = self.present.filter(|present| mounts::with_data(present).contains_key(volume));
        let was_spread = before.is_some_and(|present| !present.is_single()) && !was_owned;
        let grows = before
            .is_some_and(|present| replicas_of(&self.wanted.spec) > replicas_of(&present.spec));
        let kind = match copies {
            _ if empty.is_empty() => return None,
            [_] if !was_spread => DangerKind::Split,
            _ if grows => DangerKind::Growth,
            _ => return None,
        };
        let what = format!(
            "replicas of {} on {} would get an empty volume {volume}, while the data is on {}",
            self.wanted.name(),
            hosts(&empty),
            hosts(copies)
        );
        let remedy = format!(
            "replicas on different nodes do not share a volume unless you set the label {VOLUME_COPIES}=one"
        );
        Some(self.found(volume, copies, kind, what, remedy))
    }
}

pub(crate) fn hosts(nodes: &[&Node]) -> String {
    let mut names = Vec::from_iter(nodes.iter().map(|node| node.hostname()));
    names.sort_unstable();
    list(&names)
}
