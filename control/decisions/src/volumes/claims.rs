//! Claims follow from where the owners of volumes run. So a cluster that had none gets them, too.
use super::{
    anonymous,
    generations::{self, Copies},
    mounts::{self, may_have_data, own_volumes},
};
use shoal_model::{
    Change, Node, NodeState, Object, Service, State, Task, TaskState, VolumeClaim, data::DataId,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Maximum size of a node's claims, bytes of JSON: some thousand. It leaves room for the node's
/// description in a proposal. Further volumes are found only by the history of their tasks.
const MAX_CLAIM_BYTES: usize = 256 << 10;

/// What a claim takes in JSON besides its names.
const CLAIM_OVERHEAD: usize = 64;

/// A claim with its node; `None` if that was removed.
pub(super) type Claim<'a> = (&'a VolumeClaim, Option<&'a Node>);

/// The claims on a volume that count: one for each service, the newest first.
pub(crate) fn current<'a>(state: &'a State, volume: &str) -> Vec<Claim<'a>> {
    let mut claims = state.volume_claims(volume);
    claims.sort_by_key(|(claim, _)| (&claim.service, Reverse(claim.since)));
    claims.dedup_by_key(|(claim, _)| claim.service.clone());
    claims.sort_by_key(|(claim, _)| Reverse(claim.since));
    claims
}

pub(crate) fn of_service<'a>(
    state: &'a State,
    service: &Service,
    volume: &str,
) -> Option<Claim<'a>> {
    current(state, volume).into_iter().find(|(claim, _)| claim.service == service.claimant())
}

/// The nodes of the claims on the task's own volumes; `None` for one that was removed.
fn own_claims<'a>(state: &'a State, service: &Service, task: &Task) -> Vec<Option<&'a Node>> {
    let volumes = own_volumes(state, service, task);
    volumes.iter().filter_map(|name| of_service(state, service, name)).map(|(_, n)| n).collect()
}

/// Whether the task is the only one of its service that may write a volume, and that volume is
/// claimed or is on its node.
pub(crate) fn has_data(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.occupied_node().and_then(|id| state.nodes.get(id));
    let mut volumes = mounts::of_task(state, service, task);
    volumes.retain(|_, volume| volume.is_exclusive_to(service));
    anonymous::are_with(state, service, task)
        || volumes.keys().any(|name| {
            of_service(state, service, name).is_some()
                || node.is_some_and(|node| node.has_volume(name))
        })
}

/// The node that has the current copy of the task's own volumes.
pub(crate) fn claimed_node<'a>(
    state: &'a State,
    service: &Service,
    task: &Task,
) -> Option<&'a str> {
    own_claims(state, service, task).into_iter().flatten().next().map(|node| node.id.as_str())
}

/// Whether the task has to stay with a volume: its own, or one that it shares with its owner.
pub(crate) fn is_tied(state: &State, service: &Service, task: &Task) -> bool {
    let mut volumes = mounts::of_task(state, service, task).into_iter();
    anonymous::are_with(state, service, task)
        || volumes.any(|(name, volume)| {
            let binds = |(claim, _): &Claim<'_>| has_owner(state, &claim.service, &name);
            volume.is_owned_by(service) || current(state, &name).iter().any(binds)
        })
}

/// Whether the service of this name exists, and has not been scaled so that its replicas share the
/// volume.
pub(super) fn has_owner(state: &State, service: &str, volume: &str) -> bool {
    state.service_named(service).is_some_and(|service| {
        mounts::of_service(service).get(volume).is_none_or(|volume| volume.is_owned_by(service))
    })
}

/// What a task shows of a volume that it owns.
#[derive(Clone, Copy)]
pub(super) struct Use<'a> {
    pub(super) service: &'a Service,
    pub(super) task: &'a Task,
    /// `None`: the task waits for one.
    pub(super) node: Option<&'a Node>,
    /// Whether the node has the volume. If not, the task is about to make it.
    pub(super) made: bool,
}

pub(super) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.is_terminal()
}

/// For each volume of the service, the task that tells best where it is: a live one, else the last
/// one that ran, else one that has no container yet. A node reports a volume before the container.
/// So if it has none for a container's volume, the content is not on that node.
pub(super) fn uses<'a>(state: &'a State, service: &'a Service) -> BTreeMap<String, Use<'a>> {
    let mut best: BTreeMap<String, (_, Use<'a>)> = BTreeMap::new();
    if !service.spec.task_template.as_ref().is_some_and(|it| may_have_data(service, it)) {
        return BTreeMap::new();
    }
    for task in state.tasks_of_service(&service.id) {
        let node = task.node_id.as_ref().filter(|_| task.is_assigned());
        let node = node.and_then(|id| state.nodes.get(id));
        let (live, status) = (is_live(task), &task.status);
        let ran = task.times.running.is_some() || status.container.is_some();
        let begins = task.desired <= TaskState::Running
            && (status.state < TaskState::Ready || status.state == TaskState::Rejected && !ran);
        for name in own_volumes(state, service, task) {
            // A run must not tie down a volume of which each replica has its own copy.
            let origin = service.run_of().filter(|origin| state.service_named(origin).is_some());
            if origin.is_some_and(|origin| !has_owner(state, origin, &name)) {
                continue;
            }
            let has = |node: &Node| node.has_volume(&name) || ran && node.has_unreported_volumes();
            let counts = |node: &Node| has(node) && has_content(service, task, node, &name);
            let made = (live || ran) && node.is_some_and(counts);
            if !made && !begins {
                continue;
            }
            let claimed = of_service(state, service, &name).and_then(|(_, node)| node);
            let at_claim = claimed.map(|node| &node.id) == node.map(|node| &node.id);
            // Of two live tasks the older one has the data, and of ended ones the newer.
            let age = if live { -task.meta.created.0 } else { task.meta.created.0 };
            // Replicas that share a path follow the first one that has a node.
            let rank = (made, live, live && node.is_some(), at_claim, age);
            if best.get(&name).is_none_or(|(other, _)| rank > *other) {
                best.insert(name, (rank, Use { service, task, node, made }));
            }
        }
    }
    best.into_iter().map(|(name, (_, used))| (name, used)).collect()
}

/// A successor that was placed too early creates an empty anonymous volume, which is no copy.
fn has_content(service: &Service, task: &Task, node: &Node, volume: &str) -> bool {
    let data = DataId::parse(volume);
    !matches!(data, DataId::Anonymous(_))
        || !VolumeClaim::on(&node.volume_claims, volume).is_empty()
        || anonymous::written(service, task).contains(&data)
}

/// Whether the task is on another node than an anonymous volume that its slot has written since the
/// task was placed.
pub(crate) fn is_apart_from_data(state: &State, service: &Service, task: &Task) -> bool {
    let Some(own_node) = task.occupied_node() else { return false };
    let volumes = anonymous::claimed(state, service, &task.spec, task.slot);
    let mut claims = volumes.iter().filter_map(|name| of_service(state, service, name));
    claims.any(|(claim, node)| {
        node.is_some_and(|node| node.id != own_node && !has_lapsed(state, claim, node))
    })
}

/// Whether a volume that was on the node is gone.
pub(crate) fn is_missing(claim: &VolumeClaim, node: &Node) -> bool {
    claim.seen && !node.has_volume(&claim.volume) && !node.has_unreported_volumes()
}

/// Whether a claim means nothing any more. A missing volume is given up once neither its service nor
/// a task's history has it. But its claim stays while another node has an old copy that could be taken
/// for it.
pub(super) fn has_lapsed(state: &State, claim: &VolumeClaim, node: &Node) -> bool {
    let disposable = node.description.iter().flat_map(|d| &d.disposable_volumes);
    let used = |task: &Task| {
        let service = state.services.get(&task.service_id).filter(|s| s.name() == claim.service);
        // A restored state may lack the start of a task that has run since, and its node then
        // reports only the end.
        (task.times.running.is_some() || task.status.state != TaskState::Rejected)
            && service
                .is_some_and(|service| own_volumes(state, service, task).contains(&claim.volume))
    };
    // A host path can be forgotten, unless backups can bring it back.
    let is_needed = |service: &Service| {
        crate::needs::mounts_volume(service, node, &claim.volume)
            || crate::wants_protection(&service.spec)
                && mounts::of_service(service).contains_key(claim.volume.as_str())
    };
    disposable.into_iter().any(|name| *name == claim.volume)
        || is_missing(claim, node)
            && !state.service_named(&claim.service).is_some_and(is_needed)
            && !state.tasks_of_node(&node.id).any(used)
            && !state.nodes.values().any(|other| other.has_volume(&claim.volume))
}

/// Whether a conversion has taken the claim from the service, and only its history has the volume.
fn is_released(state: &State, service: &Service, task: &Task, node: &Node, volume: &str) -> bool {
    !is_live(task)
        && VolumeClaim::on(&node.volume_claims, volume).iter().any(|claim| claim.service.is_empty())
        && !mounts::of_task(state, service, &task.with_current_spec(service)).contains_key(volume)
}

/// Changed claims, by node. Each node is changed once, whatever the number of its claims.
#[derive(Default)]
pub(crate) struct ClaimEdits {
    nodes: BTreeMap<String, Node>,
    count: usize,
    /// The ids of the services that have got a claim on an anonymous volume.
    with_new_data: BTreeSet<String>,
}

impl ClaimEdits {
    /// Number of edits so far.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Whether the edits may put the service's data on another node than its waiting tasks.
    pub(crate) fn concern(&self, service_id: &str) -> bool {
        self.with_new_data.contains(service_id)
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.nodes.into_values().map(|node| Change::Put(Object::Node(Box::new(node)))).collect()
    }

    /// Claims the volumes of a service where its tasks have them. A claim moves only to a live task:
    /// the last replica of several, or one that a leader of an earlier version has placed.
    pub(crate) fn follow_service(&mut self, state: &State, service: &Service) {
        for (volume, used) in uses(state, service) {
            let Some(node) = used.node.filter(|_| used.made) else { continue };
            let is_due = of_service(state, service, &volume).is_none_or(|(claim, at)| {
                match at.is_some_and(|at| at.id == node.id) {
                    true => !claim.seen,
                    false => is_live(used.task),
                }
            });
            // A run claims only a volume that it has made, and never moves a claim.
            let is_taken = || {
                current(state, &volume).iter().any(|(claim, at)| {
                    claim.service == service.claimant() || at.is_some_and(|at| at.id == node.id)
                })
            };
            if service.run_of().is_some() && is_taken() {
                continue;
            }
            if !is_due || is_released(state, service, used.task, node, &volume) {
                continue;
            }
            let mut generation = 0;
            if of_service(state, service, &volume)
                .is_some_and(|(_, at)| at.is_none_or(|at| at.id != node.id))
            {
                let copies = Copies::of(state, &volume);
                // Only an operator may end a dispute, or go back to a copy that was superseded.
                if copies.dispute().is_none() && !node.mark_of(&volume).superseded {
                    generation = copies.next();
                }
            }
            if self.claim(state, node, &volume, service.claimant(), generation)
                && matches!(DataId::parse(&volume), DataId::Anonymous(_))
            {
                self.with_new_data.insert(service.id.clone());
            }
        }
    }

    /// Drops the node's claims that have lapsed, and those that others make needless.
    pub(crate) fn follow_node(&mut self, state: &State, node: &str) {
        let Some(node) = state.nodes.get(node) else { return };
        for claim in &node.volume_claims {
            let same = VolumeClaim::on(&node.volume_claims, &claim.volume);
            let is_needless = state.service_named(&claim.service).is_none()
                && same.iter().any(|other| other.since > claim.since);
            let is_current = current(state, &claim.volume).iter().any(|(other, _)| *other == claim);
            let lapsed = node.status.state == NodeState::Ready && has_lapsed(state, claim, node);
            if is_needless || !is_current || lapsed {
                self.remove(node, claim);
            }
        }
    }

    /// Makes the node's copy the current one for the service, with at least this generation. Returns
    /// whether there is room.
    pub(super) fn claim(
        &mut self,
        state: &State,
        node: &Node,
        volume: &str,
        service: &str,
        generation: u64,
    ) -> bool {
        let present = &self.nodes.get(&node.id).unwrap_or(node).volume_claims;
        let size = |claim: &VolumeClaim| claim.volume.len() + claim.service.len() + CLAIM_OVERHEAD;
        if present.iter().map(size).sum::<usize>() >= MAX_CLAIM_BYTES {
            return false;
        }
        for (claim, at) in state.volume_claims(volume) {
            if let Some(at) = at.filter(|_| claim.service == service) {
                self.remove(at, claim);
            }
        }
        let claim = VolumeClaim {
            volume: volume.to_owned(),
            service: service.to_owned(),
            since: state.version,
            seen: node.has_volume(volume) || node.has_unreported_volumes(),
            removed_node: String::new(),
            generation: generation.max(generations::of_claims(node, volume)),
        };
        let claims = self.of(node);
        if let Err(at) = claims.binary_search(&claim) {
            claims.insert(at, claim);
        }
        true
    }

    fn remove(&mut self, node: &Node, claim: &VolumeClaim) {
        self.of(node).retain(|other| other != claim);
    }

    fn of(&mut self, node: &Node) -> &mut Vec<VolumeClaim> {
        &mut self.node(node).volume_claims
    }

    /// The node as it will be.
    pub(super) fn node(&mut self, node: &Node) -> &mut Node {
        self.count += 1;
        self.nodes.entry(node.id.clone()).or_insert_with(|| node.clone())
    }
}
