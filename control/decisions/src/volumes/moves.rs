//! The steps of a move. Each returns changes that must be applied together.
//!
//! ```text
//! begin ─▶ Copying ── switch ──▶ Switching ── complete ──▶ the claims are the target's
//!             ▲                      │
//!             └─ after any break ────┴──▶ Failed, or cancelled
//! ```
//! Only `complete` changes a claim. So until then the source has the current copy, whatever breaks.
use super::{
    choice::users,
    claims::{self, ClaimEdits},
    generations::{Copies, FIRST},
    mounts::{self, local_volumes},
};
use crate::{
    filters::takes_tasks,
    groups::Groups,
    protection::{check_task, newest_task},
};
use shoal_labels::VOLUME_COPIES;
use shoal_model::{
    Change, MovePhase, MoveRequest, Node, NodeState, Object, Service, State, Task, TaskState,
    Timestamp, VolumeClaim, VolumeMove, data::DataId,
};
use std::collections::BTreeSet;

/// Most moves from one node, the failed ones included.
const MAX_MOVES: usize = 64;

/// Why a step is not possible, in the user's words.
pub type Refusal = String;

/// Begins a move. One that is under way to the same node only gets the new bound.
///
/// # Errors
/// If there is no such volume, or the target does not suit its tasks.
pub fn begin(state: &State, request: &MoveRequest, now: Timestamp) -> Result<Vec<Change>, Refusal> {
    let MoveRequest { volume, to, bandwidth, .. } = request;
    let (from, bandwidth) = (source(state, request)?, *bandwidth);
    if let Some(present) = from.move_of(volume).filter(|one| one.is_under_way()) {
        if to.as_ref().is_some_and(|to| *to != present.to) {
            return Err("the volume is being moved to another node: cancel the move with --cancel"
                .to_owned());
        }
        return Ok(vec![record(from, VolumeMove { bandwidth, ..present.clone() })]);
    }
    if to.as_ref() == Some(&from.id) {
        return Ok(Vec::new());
    }
    if from.status.state == NodeState::Down {
        return Err(format!("{} has it, and is down", from.hostname()));
    }
    if from.volume_moves.len() >= MAX_MOVES {
        return Err(format!("{} has {MAX_MOVES} moves already", from.hostname()));
    }
    let volumes = companions(state, from, volume);
    let mut data = volumes.iter().map(|name| DataId::parse(name));
    if let Some(path) = data.find(|data| !data.abilities().can_be_copied) {
        return Err(format!(
            "its task uses the host path {path}, which Shoal does not copy: convert it first with \
             `{}`, or stop the service, copy the path to the other node, and run \
             `shoal volume use {} NODE`",
            path.convert_command("VOLUME"),
            path.quoted()
        ));
    }
    check_source(state, from, &volumes)?;
    let to = match to {
        Some(to) => state.nodes.get(to).ok_or("there is no such node")?,
        None => best_target(state, from, &volumes)?,
    };
    check_target(state, from, &volumes, to)?;
    let (to, phase) = (to.id.clone(), MovePhase::Copying);
    let new = VolumeMove { volumes, to, bandwidth, began: now, phase };
    let mut edits = ClaimEdits::default();
    // Without a claim, a new service could take the target's copy before it is the current one.
    if !is_claimed(from, volume) && !edits.claim(state, from, volume, "", FIRST) {
        return Err(too_many(from));
    }
    // A claim with a generation is not put in doubt by the note that a broken move leaves.
    for claim in edits.node(from).volume_claims.iter_mut().filter(|claim| new.has(&claim.volume)) {
        claim.generation = claim.generation.max(FIRST);
    }
    put(edits.node(from), new);
    Ok(edits.into_changes())
}

/// Begins the next move from each drained node that asks for it. Each has one at a time.
pub fn drain(state: &State, now: Timestamp) -> Vec<Change> {
    let is_due = |node: &&Node| {
        node.drains_volumes()
            && node.status.state == NodeState::Ready
            && node.volume_moves.len() < MAX_MOVES
            && !node.volume_moves.iter().any(VolumeMove::is_under_way)
    };
    let begun = state.nodes.values().filter(is_due).filter_map(|node| {
        let claim = node.volume_claims.iter().find(|claim| {
            // A host path that its service no longer mounts keeps its claim only for rollbacks.
            let is_needed = |service: &Service| {
                claim.data().host_path().is_none()
                    || mounts::of_service(service).contains_key(claim.volume.as_str())
            };
            node.move_of(&claim.volume).is_none()
                && state.service_named(&claim.service).is_some_and(is_needed)
        })?;
        let (volume, from) = (claim.volume.clone(), Some(node.id.clone()));
        let request = MoveRequest { volume, from, ..MoveRequest::default() };
        Some(begin(state, &request, now).unwrap_or_else(|reason| {
            let (volumes, phase) = (vec![request.volume], MovePhase::Failed(reason));
            let failed = VolumeMove { volumes, to: String::new(), bandwidth: 0, began: now, phase };
            vec![record(node, failed)]
        }))
    });
    begun.flatten().collect()
}

/// Stops the tasks, and keeps their successors waiting. No changes if that is done.
///
/// # Errors
/// If the move makes no sense any more.
pub fn switch(
    state: &State,
    from: &Node,
    one: &VolumeMove,
    now: Timestamp,
) -> Result<Vec<Change>, Refusal> {
    let mut changes = Vec::new();
    if one.phase != MovePhase::Switching {
        check_target(state, from, &one.volumes, target(state, from, one)?)?;
        if one.volumes.iter().any(|name| companions(state, from, name).iter().any(|v| !one.has(v)))
        {
            return Err("its task has got another volume meanwhile".to_owned());
        }
        changes.push(record(from, VolumeMove { phase: MovePhase::Switching, ..one.clone() }));
        changes.extend(reconsidered(state, one));
    }
    for task in occupants(state, from, one).filter(|task| task.desired <= TaskState::Running) {
        let mut task = task.clone();
        task.desired = TaskState::Shutdown;
        (task.times.stop_requested, task.times.stopped_for_move) = (Some(now), true);
        changes.push(Change::Put(Object::Task(task.into())));
    }
    Ok(changes)
}

/// Makes the target's copies the current ones.
///
/// # Errors
/// If the source's copies may have changed since the switch.
pub fn complete(state: &State, from: &Node, one: &VolumeMove) -> Result<Vec<Change>, Refusal> {
    let (to, mut edits) = (target(state, from, one)?, ClaimEdits::default());
    if one.phase != MovePhase::Switching || occupants(state, from, one).next().is_some() {
        return Err("a task has used it during the last pass".to_owned());
    }
    for claim in from.volume_claims.iter().filter(|claim| one.has(&claim.volume)) {
        let generation = Copies::of(state, &claim.volume).next();
        if !edits.claim(state, to, &claim.volume, &claim.service, generation) {
            return Err(too_many(to));
        }
    }
    edits.node(from).volume_moves.retain(|other| other != one);
    Ok(edits.into_changes().into_iter().chain(reconsidered(state, one)).collect())
}

/// Replaces the node's moves of these volumes by this one.
pub fn record(from: &Node, one: VolumeMove) -> Change {
    let mut node = from.clone();
    put(&mut node, one);
    Change::Put(Object::Node(Box::new(node)))
}

fn put(node: &mut Node, new: VolumeMove) {
    node.volume_moves.retain(|old| !old.volumes.iter().any(|name| new.has(name)));
    node.volume_moves.push(new);
}

/// The tasks on the source that have one of the volumes and have not ended.
pub fn occupants<'a>(
    state: &'a State,
    from: &'a Node,
    one: &'a VolumeMove,
) -> impl Iterator<Item = &'a Task> {
    tasks_on_source(state, from, one).filter(|task| !task.status.state.is_terminal())
}

/// The same with those that have ended.
pub(super) fn tasks_on_source<'a>(
    state: &'a State,
    from: &'a Node,
    one: &'a VolumeMove,
) -> impl Iterator<Item = &'a Task> {
    state.tasks_of_node(&from.id).filter(|task| {
        state.services.get(&task.service_id).is_some_and(|service| {
            mounts::of_task(state, service, task).keys().any(|name| one.has(name))
        })
    })
}

/// Whether the node's copy of a volume is of no use: another node has the current one, and no task or
/// move needs this one.
pub fn is_old_copy(state: &State, node: &Node, volume: &str) -> bool {
    let uses = |task: &Task| {
        !task.status.state.is_terminal() && local_volumes(state, task).iter().any(|v| v == volume)
    };
    // While the current copy is out of reach, an old one may be all that is left.
    let is_safe = |at: &Node| {
        at.id != node.id
            && at.status.state == NodeState::Ready
            && at.has_volume(volume)
            && at.move_of(volume).is_none_or(|one| !one.is_under_way())
    };
    let claims = claims::current(state, volume);
    !claims.is_empty()
        && Copies::of(state, volume).dispute().is_none()
        && claims.iter().all(|(_, at)| at.is_some_and(is_safe))
        && !state.tasks_of_node(&node.id).any(uses)
}

pub(super) fn is_switching(node: &Node, volume: &str) -> bool {
    node.move_of(volume).is_some_and(|one| one.phase == MovePhase::Switching)
}

/// Whether a task stays on its drained node until its volume has moved.
pub(crate) fn awaits_move(
    state: &State,
    service: Option<&Service>,
    task: &Task,
    node: &Node,
) -> bool {
    let volumes = |service| mounts::of_task(state, service, task).into_keys();
    node.drains_volumes() && service.is_some_and(|s| volumes(s).any(|name| is_claimed(node, &name)))
}

fn is_claimed(node: &Node, volume: &str) -> bool {
    !VolumeClaim::on(&node.volume_claims, volume).is_empty()
}

fn source<'a>(state: &'a State, request: &MoveRequest) -> Result<&'a Node, Refusal> {
    let MoveRequest { volume, from, .. } = request;
    let has_claims = !claims::current(state, volume).is_empty();
    let mut holders = state.nodes.values().filter(|node| {
        node.has_volume(volume)
            && (!has_claims || is_claimed(node, volume))
            && from.as_ref().is_none_or(|from| *from == node.id)
    });
    match (holders.next(), holders.next()) {
        (None, _) => {
            Err("no node has a current copy of it: see `shoal volume ls --cluster`".into())
        }
        _ if !has_claims && users(state, volume).next().is_some() => Err(format!(
            "it belongs to no single task, so each node has a copy of its own; with the label \
                 {VOLUME_COPIES}=one, replicas share one copy, which can move"
        )),
        (Some(node), None) => Ok(node),
        (Some(one), Some(other)) => {
            Err(format!("{} and {} have it: choose with --from", one.hostname(), other.hostname()))
        }
    }
}

fn target<'a>(state: &'a State, from: &Node, one: &VolumeMove) -> Result<&'a Node, Refusal> {
    if !one.volumes.iter().all(|name| is_claimed(from, name)) {
        return Err("another copy has become the current one".to_owned());
    }
    check_source(state, from, &one.volumes)?;
    state.nodes.get(&one.to).ok_or_else(|| "the node that was to get it is removed".to_owned())
}

/// Checks that a move would not give outdated content a new generation.
///
/// # Errors
/// If one of the volumes is disputed.
pub fn check_source(state: &State, from: &Node, volumes: &[String]) -> Result<(), Refusal> {
    let mut all = volumes.iter().map(|name| Copies::of(state, name));
    let dispute = all.find_map(|copies| copies.dispute_of(from).or_else(|| copies.dispute()));
    dispute.map_or(Ok(()), |dispute| Err(dispute.wait.to_string()))
}

/// The tasks that will follow the source's copy of a volume.
fn followers<'a>(
    state: &'a State,
    from: &'a Node,
    volume: &'a str,
) -> impl Iterator<Item = (&'a Service, &'a Task)> {
    users(state, volume).filter(|(_, task)| task.node_id.as_ref().is_none_or(|id| *id == from.id))
}

/// The volume, and those that tasks need on the same node with it.
fn companions(state: &State, from: &Node, volume: &str) -> Vec<String> {
    let (mut all, mut rest) = (BTreeSet::new(), vec![volume.to_owned()]);
    while let Some(name) = rest.pop() {
        if !all.insert(name.clone()) {
            continue;
        }
        let of_tasks = followers(state, from, &name).map(|(s, t)| mounts::of_task(state, s, t));
        // A service that is scaled to 0 has no task to tell.
        let owners = VolumeClaim::on(&from.volume_claims, &name).iter();
        let of_owners =
            owners.filter_map(|c| state.service_named(&c.service)).map(mounts::of_service);
        let together =
            of_tasks.chain(of_owners).filter(|volumes| volumes.contains_key(name.as_str()));
        rest.extend(
            together
                .flat_map(|set| set.into_keys())
                .map(String::from)
                .filter(|v| is_claimed(from, v)),
        );
        let of_partners = partners(state, from, &name).into_iter().flat_map(mounts::of_service);
        rest.extend(
            of_partners.map(|(name, _)| String::from(name)).filter(|name| is_claimed(from, name)),
        );
    }
    all.into_iter().collect()
}

/// The services that share a network with the volume's tasks, and so have to follow them.
fn partners<'a>(state: &'a State, from: &'a Node, volume: &'a str) -> Vec<&'a Service> {
    let groups = Groups::of(state);
    followers(state, from, volume).flat_map(|(service, _)| groups.partners(service)).collect()
}

fn best_target<'a>(state: &'a State, from: &Node, volumes: &[String]) -> Result<&'a Node, Refusal> {
    let mut others = Vec::from_iter(state.nodes.values().filter(|node| node.id != from.id));
    others.sort_by_cached_key(|node| {
        (!takes_tasks(node), state.tasks_of_node(&node.id).filter(|t| t.is_wanted()).count())
    });
    let suitable = others.iter().find(|to| check_target(state, from, volumes, to).is_ok());
    // The caller's check then tells what is wrong with the best one.
    suitable.or(others.first()).copied().ok_or_else(|| "there is no other node".to_owned())
}

fn check_target(state: &State, from: &Node, volumes: &[String], to: &Node) -> Result<(), Refusal> {
    let host = to.hostname();
    for name in volumes {
        let arrives = |other: &Node| {
            other.id != from.id
                && other.move_of(name).is_some_and(|m| m.is_under_way() && m.to == to.id)
        };
        if is_claimed(to, name) || state.nodes.values().any(arrives) {
            return Err(format!("{host} has another service's current copy of {name}"));
        }
        if to.description.iter().any(|said| said.disposable_volumes.contains(name)) {
            return Err(format!("{host} has a disposable volume {name}: remove it there"));
        }
        for (service, task) in followers(state, from, name) {
            check_task(state, service, task, to)?;
        }
        for service in partners(state, from, name) {
            let task = newest_task(state, service).filter(|it| it.node_id.as_ref() != Some(&to.id));
            task.map_or(Ok(()), |task| check_task(state, service, task, to))?;
        }
    }
    if takes_tasks(to) { Ok(()) } else { Err(format!("{host} is not ready and active")) }
}

fn too_many(node: &Node) -> Refusal {
    super::VolumeError::Full(node.hostname().to_owned()).to_string()
}

/// New versions of the waiting tasks, so that a placement that was decided before is refused. A
/// task without addresses counts, too: it may get them, and its node, before these changes are applied.
fn reconsidered(state: &State, one: &VolumeMove) -> Vec<Change> {
    let all = one.volumes.iter().flat_map(|name| users(state, name)).map(|(_, task)| task);
    let mut seen = BTreeSet::new();
    let waiting = all.filter(|t| {
        t.node_id.is_none() && t.status.state <= TaskState::Pending && seen.insert(&t.id)
    });
    let cleared = waiting.cloned().map(|mut task| {
        task.status.err.clear();
        Change::Put(Object::Task(task.into()))
    });
    cleared.collect()
}
