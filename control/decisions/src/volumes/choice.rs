//! An operator's choice of the current copy of a volume, and the list of current copies.
use super::{
    claims::{self, ClaimEdits},
    generations, losses, mounts, one_copy,
    placement::{Constraints, Home, Volumes},
};
use crate::scheduler::candidates;
use shoal_model::{
    Change, Cluster, CurrentVolume, Node, Object, Service, State, Task, TaskState, Timestamp,
    VolumeClaim, VolumeCopy, data::DataId, protection::PROTECTIONS,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Maximum number of claims of removed nodes. Beyond it the oldest are forgotten.
const MAX_STRANDED: usize = 1_000;

/// Why a copy cannot be chosen.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumeError {
    /// The node has no copy.
    #[error(
        "{node} has no local volume {volume}: create it there and restore the data into it first"
    )]
    NoCopy {
        /// Name of the volume.
        volume: String,
        /// Host name of the node.
        node: String,
    },
    /// Nothing is stuck, so the data would be given up without need.
    #[error(
        "no task waits for volume {0}; `shoal service ps --no-trunc SERVICE` lists the volumes \
         that a task waits for"
    )]
    NoneWaits(String),
    /// An empty volume has nowhere to go.
    #[error(
        "no node can take the task with an empty volume {0}: the eligible nodes, if any, have an \
         old copy; remove that there with `shoal volume rm {0}`, or use that copy: \
         `shoal volume use {0} NODE`"
    )]
    NoNode(String),
    /// Shoal does not choose a node for an empty host path.
    #[error("{0} is a host path: create it on another node, and run `shoal volume use {0} NODE`")]
    HostPath(String),
    /// Its last pass is being copied.
    #[error(
        "volume {0} is being moved: wait, or cancel the move with `shoal volume move --cancel {0}`"
    )]
    Moving(String),
    /// The node has too many claims.
    #[error("{0} has the current copies of too many volumes: remove some that are not needed")]
    Full(String),
}

/// Makes the copy on `node` the current one, or without a node an empty volume that a node without a
/// copy is to make. If tasks wait for the volume, this concerns the copy that they wait for, else all
/// current ones. Tasks on those are stopped. Returns the changes, which must be applied together,
/// and the chosen node.
///
/// # Errors
/// If there is no such copy, or no place or no need for an empty one.
pub fn choose_copy<'a>(
    state: &'a State,
    volume: &str,
    node: Option<&'a Node>,
    now: Timestamp,
) -> Result<(Vec<Change>, &'a Node), VolumeError> {
    if state.nodes.values().any(|node| super::moves::is_switching(node, volume)) {
        return Err(VolumeError::Moving(volume.to_owned()));
    }
    let volumes = Volumes::of(state);
    let users: Vec<(&Service, &Task)> = users(state, volume).collect();
    let waits = |(_, task): &&(&Service, &Task)| {
        task.awaits_scheduling() && volumes.wait(task).is_some_and(|wait| !wait.remedy.is_empty())
    };
    let owns =
        |service, task| mounts::own_volumes(state, service, task).iter().any(|name| name == volume);
    let suits = |service| node.is_none_or(|node| Constraints::of(service).admit(node));
    let waiting = users
        .iter()
        .filter(waits)
        .min_by_key(|(service, task)| (!owns(service, task), !suits(service)));
    let copies = volumes.compare(volume);
    let chosen = match (node, waiting) {
        (Some(node), _) if node.has_volume(volume) || node.has_unreported_volumes() => node,
        (Some(node), _) => {
            let (volume, node) = (volume.to_owned(), node.hostname().to_owned());
            return Err(VolumeError::NoCopy { volume, node });
        }
        (None, _) if !DataId::parse(volume).abilities().is_managed => {
            return Err(VolumeError::HostPath(volume.to_owned()));
        }
        (None, Some((service, task))) => node_for_empty(state, service, task, volume, now)?,
        (None, None) => {
            return losses::release(state, volume)
                .ok_or_else(|| VolumeError::NoneWaits(volume.to_owned()));
        }
    };
    // The id of a node, or the host name of a removed one.
    let awaited = waiting.and_then(|(service, task)| {
        let mounted = *mounts::of_task(state, service, task).get(volume)?;
        let Some(home) = volumes.home(service, task, volume, mounted) else {
            // It has no claim yet, and other services keep theirs.
            let is_first = mounted.is_owned_by(service) || copies.dispute_of(chosen).is_some();
            return is_first.then_some(chosen.id.as_str());
        };
        match home {
            Home::At(node) | Home::MissingOn(node) => Some(node.id.as_str()),
            Home::Stranded(host) => Some(host),
            Home::Undecided(_) => None,
        }
    });
    let given_up = |place: &str| awaited.is_none_or(|awaited| awaited == place);
    let claims = claims::current(state, volume).into_iter();
    let moved =
        claims.filter(|(claim, node)| given_up(node.map_or(&claim.removed_node, |n| &n.id)));
    let mut services: BTreeSet<&str> = moved.map(|(claim, _)| claim.service.as_str()).collect();
    services.extend(waiting.filter(|(s, task)| owns(s, task)).map(|(service, _)| service.name()));
    let data = DataId::parse(volume);
    let mut unmerged = one_copy::unmerged(state, &data);
    unmerged.retain(|service| node.is_some() && Constraints::of(service).admit(chosen));
    services.extend(unmerged.iter().map(|service| service.name()));
    if services.is_empty() {
        services.insert("");
    }
    let mut edits = ClaimEdits::default();
    if !services
        .iter()
        .all(|service| edits.claim(state, chosen, volume, service, copies.chosen(now)))
    {
        return Err(VolumeError::Full(chosen.hostname().to_owned()));
    }
    // A restored state may have a move that has long ended.
    for from in state.nodes.values().filter(|from| from.move_of(volume).is_some()) {
        if copies.dispute_of(from).is_some() {
            edits.node(from).volume_moves.retain(|one| !one.has(volume));
        }
    }
    let mut changes = edits.into_changes();
    changes
        .extend(without_stranded(state, |c| c.volume == volume && services.contains(&*c.service)));
    let merged =
        unmerged.iter().filter_map(|service| one_copy::merged(state, service, &data, chosen));
    changes.extend(merged.map(|service| Change::Put(Object::Service(service.into()))));
    let is_left = |node: &str| node != chosen.id && given_up(node);
    changes.extend(users.iter().filter_map(|(_, task)| match node {
        Some(_) => displaced(task, is_left, now),
        None => displaced(&losses::without_data(task, volume), is_left, now),
    }));
    // A container may have restored the chosen copy, which its node cannot tell from an empty one.
    if chosen.has_volume(volume) {
        let held = losses::held_for(state, volume).filter(|held| held.node.id == chosen.id);
        changes.extend(held.map(|held| held.release(volume)));
    }
    Ok((changes, chosen))
}

/// Makes a standby's copies the current ones instead of those on `from`, or on a removed node. `None`
/// if it has no room for the claims.
pub(crate) fn pass_to_standby(
    state: &State,
    volumes: &[String],
    from: Option<&Node>,
    to: &Node,
    now: Timestamp,
) -> Option<Vec<Change>> {
    let (mut edits, from) = (ClaimEdits::default(), from.map(|node| node.id.as_str()));
    for volume in volumes {
        let generation = generations::Copies::of(state, volume).chosen(now);
        for (claim, at) in claims::current(state, volume) {
            if at.map(|node| node.id.as_str()) == from {
                edits.claim(state, to, volume, &claim.service, generation).then_some(())?;
            }
        }
    }
    let mut changes = edits.into_changes();
    changes.extend(without_stranded(state, |c| from.is_none() && volumes.contains(&c.volume)));
    let tasks =
        volumes.iter().flat_map(|name| users(state, name)).map(|(_, task)| (&task.id, task));
    let tasks = BTreeMap::from_iter(tasks).into_values();
    changes.extend(tasks.filter_map(|task| displaced(task, |node| Some(node) == from, now)));
    Some(changes)
}

/// Stops a task on a node whose copy is left behind.
fn displaced(task: &Task, is_left: impl Fn(&str) -> bool, now: Timestamp) -> Option<Change> {
    let mut task = task.clone();
    match task.occupied_node() {
        Some(node) if is_left(node) => {
            (task.desired, task.times.stop_requested) = (TaskState::Shutdown, Some(now));
        }
        // A placement that was decided before this choice is refused by the task's version.
        None if task.status.state <= TaskState::Pending => task.status.err.clear(),
        _ => return None,
    }
    Some(Change::Put(Object::Task(task.into())))
}

/// The wanted tasks that mount the volume.
pub(super) fn users<'a>(
    state: &'a State,
    volume: &str,
) -> impl Iterator<Item = (&'a Service, &'a Task)> {
    state.services.values().flat_map(move |service| {
        let wanted = state.tasks_of_service(&service.id).filter(|task| task.is_wanted());
        let mounts = move |t: &&Task| mounts::of_task(state, service, t).contains_key(volume);
        wanted.filter(mounts).map(move |task| (service, task))
    })
}

/// The best node for the task that has no copy of the volume. One with the current copies of its
/// other volumes comes first, and one with old copies of them last.
fn node_for_empty<'a>(
    state: &'a State,
    service: &Service,
    task: &Task,
    volume: &str,
    now: Timestamp,
) -> Result<&'a Node, VolumeError> {
    let others = mounts::of_task(state, service, task).into_keys();
    let others: Vec<String> = others.map(String::from).filter(|name| name != volume).collect();
    let rank = |node: &&Node| {
        let claimed = |name: &&String| !VolumeClaim::on(&node.volume_claims, name).is_empty();
        let copies = others.iter().filter(|name| node.has_volume(name)).count();
        (Reverse(others.iter().filter(claimed).count()), copies)
    };
    let fit = candidates(state, task, now).into_iter().filter(|node| node.refusal.is_none());
    let empty = fit.map(|candidate| candidate.node).filter(|node| !node.has_volume(volume));
    empty.min_by_key(rank).ok_or_else(|| VolumeError::NoNode(volume.to_owned()))
}

fn without_stranded(state: &State, is_over: impl Fn(&VolumeClaim) -> bool) -> Option<Change> {
    let cluster = state.cluster.as_ref().filter(|c| c.stranded_volumes.iter().any(&is_over))?;
    let mut cluster = cluster.clone();
    cluster.stranded_volumes.retain(|claim| !is_over(claim));
    Some(Change::Put(Object::Cluster(Box::new(cluster))))
}

/// Keeps the claims of a node that is removed. Its host may join again with the data.
pub fn strand_volumes(cluster: &mut Cluster, node: &Node) {
    let stranded = &mut cluster.stranded_volumes;
    stranded.extend(
        node.volume_claims
            .iter()
            .filter(|claim| claim.seen)
            .map(|claim| VolumeClaim { removed_node: node.hostname().to_owned(), ..claim.clone() }),
    );
    stranded.sort_by_key(|claim| Reverse(claim.since));
    stranded.truncate(MAX_STRANDED);
    stranded.sort();
}

/// The current copies of all volumes, by name and node.
pub fn current_volumes(state: &State) -> Vec<CurrentVolume> {
    let stranded = state.cluster.iter().flat_map(|cluster| &cluster.stranded_volumes);
    let all = state.nodes.values().flat_map(|node| &node.volume_claims).chain(stranded);
    let names: BTreeSet<&str> = all.map(|claim| claim.volume.as_str()).collect();
    let (volumes, mut list) = (Volumes::of(state), Vec::new());
    for name in names {
        let mut places: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
        for (claim, node) in claims::current(state, name) {
            let place = node.map_or((&*claim.removed_node, ""), |n| (n.hostname(), &*n.id));
            let exists = state.service_named(&claim.service).is_some();
            places.entry(place).or_default().extend(exists.then(|| claim.service.clone()));
        }
        let old =
            volumes.copies(name).iter().filter(|n| !places.contains_key(&(n.hostname(), &n.id)));
        let is_disputed = volumes.compare(name).dispute().is_some();
        let old = old.filter(|_| !is_disputed);
        let old: Vec<String> = old.map(|node| node.hostname().to_owned()).collect();
        list.extend(places.into_iter().map(|((node, node_id), services)| CurrentVolume {
            name: name.to_owned(),
            node: node.to_owned(),
            node_id: node_id.to_owned(),
            services,
            old_copies: old.clone(),
        }));
    }
    list
}

/// Every node's named local volumes, by name and node.
pub fn volume_copies(state: &State) -> Vec<VolumeCopy> {
    let (volumes, mut list) = (Volumes::of(state), Vec::new());
    let protected = BTreeSet::from_iter(PROTECTIONS.values(state).into_iter().map(|it| it.volume));
    let mut disputed = generations::claimed_volumes(state);
    disputed.retain(|name| volumes.compare(name).dispute().is_some());
    for node in state.nodes.values() {
        let mut users: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for task in state.tasks_of_node(&node.id).filter(|task| task.is_wanted()) {
            for name in mounts::local_volumes(state, task) {
                users
                    .entry(name)
                    .or_default()
                    .extend(state.services.get(&task.service_id).map(Service::name));
            }
        }
        for name in node.description.iter().flat_map(|said| &said.volumes) {
            let own = VolumeClaim::on(&node.volume_claims, name);
            let mut services = users.remove(name).unwrap_or_default();
            services.extend(
                own.iter().filter_map(|c| state.service_named(&c.service)).map(Service::name),
            );
            let kind = match own {
                _ if disputed.contains(name.as_str()) => "disputed",
                [] if !services.is_empty() || claims::current(state, name).is_empty() => "local",
                [] => "old",
                _ => "current",
            };
            let moving = node.move_of(name).filter(|one| one.is_under_way());
            let data = DataId::parse(name);
            list.push(VolumeCopy {
                name: name.clone(),
                node: node.hostname().to_owned(),
                node_id: node.id.clone(),
                state: kind.to_owned(),
                protected: protected.iter().any(|volume| volume.contains(&data)),
                services: services.into_iter().map(str::to_owned).collect(),
                moving_to: moving
                    .and_then(|one| Some(state.nodes.get(&one.to)?.hostname().to_owned())),
                ..VolumeCopy::default()
            });
        }
    }
    list.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    list
}
