//! The steps of `shoal volume convert`. Each returns changes that must be applied together.
//!
//! ```text
//! begin ─▶ tasks stop, and their successors wait ─▶ the node copies ─┬─ finish ─▶ they get the volume
//!                                                                    └─ cancel ─▶ they keep the source
//! ```
//! Only `finish` changes a service, and no step changes the source.
mod error;
mod source;
mod switch;

pub use error::ConvertError;

use super::{Wait, claims::ClaimEdits, generations::Copies, local_volumes, moves};
use crate::{Revision, protection, revise};
use shoal_model::{
    Change, Node, NodeState, Object, Service, State, Task, TaskState, Timestamp,
    data::{CONVERSIONS, Conversion, ConversionStep, ConvertRequest, DataId, NodeId},
};

/// The result of a step.
#[derive(Debug)]
pub struct Outcome {
    /// The conversion after the step.
    pub conversion: Conversion,
    /// What to store.
    pub changes: Vec<Change>,
}

/// A name for the volume that advice can offer. It starts with the service's name, and so with its
/// stack's.
pub(crate) fn suggested_name(service: &Service, path: &str) -> String {
    let last = path.rsplit('/').find(|part| !part.is_empty()).unwrap_or("data");
    let word = last.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{}-{word:.64}", service.name())
}

/// Takes one step.
///
/// # Errors
/// If the volume might not get all data, or a task might not get the volume.
pub fn step(state: &State, step: &ConversionStep, now: Timestamp) -> Result<Outcome, ConvertError> {
    match step {
        ConversionStep::Begin(request) => begin(state, request, now),
        ConversionStep::Finish(conversion) => finish(state, conversion, now),
        ConversionStep::Cancel(conversion) => cancel(state, conversion),
    }
}

/// A repeated request takes the conversion over, so that an earlier attempt cannot finish it.
fn begin(state: &State, request: &ConvertRequest, now: Timestamp) -> Result<Outcome, ConvertError> {
    let source = source::resolve(state, &request.source)?;
    let earlier = CONVERSIONS.get(state, &request.volume)?.filter(|earlier| {
        earlier.source == source && request.node.as_ref().is_none_or(|node| *node == earlier.node)
    });
    let conversion = match earlier {
        Some(conversion) if !conversion.is_finished => {
            Conversion { began: state.version, ..conversion }
        }
        Some(conversion) if !is_outdated(state, &conversion) => {
            return Ok(Outcome { conversion, changes: Vec::new() });
        }
        _ => plan(state, source, request)?,
    };
    let mut changes = CONVERSIONS.put(state, &conversion.volume, &conversion)?;
    // A job's task may finish its work.
    let running = occupants(state, &conversion).filter(|task| task.desired <= TaskState::Running);
    changes.extend(running.map(|task| stop(task, now)));
    changes.extend(waiting(state, &conversion).map(reconsider));
    Ok(Outcome { conversion, changes })
}

fn plan(
    state: &State,
    source: DataId,
    request: &ConvertRequest,
) -> Result<Conversion, ConvertError> {
    let volume = request.volume.clone();
    if volume == source || !matches!(volume, DataId::Volume(_) | DataId::ProjectFiles(_)) {
        return Err(ConvertError::Name);
    }
    let node = source::node(state, &source, request.node.as_ref())?;
    if node.status.state != NodeState::Ready {
        return Err(ConvertError::NotReady(node.hostname().to_owned()));
    }
    let interferes = |other: &Conversion| {
        let touches = |data: &DataId| data.overlaps(&source) || *data == volume;
        !other.is_finished && (touches(&other.source) || touches(&other.volume))
    };
    if let Some(other) = CONVERSIONS.values(state).into_iter().find(interferes) {
        return Err(ConvertError::Unfinished(other.source.convert_command(&other.volume)));
    }
    let mut conversion = Conversion {
        target: source::anonymous_target(state, &source)?,
        source,
        volume,
        node: NodeId(node.id.clone()),
        began: state.version,
        services: Vec::new(),
        is_finished: false,
    };
    let uses_volume = |task: &&Task| is_active(task) && has_volume(state, &conversion, task);
    let mut tasks = state.services.keys().flat_map(|id| state.tasks_of_service(id));
    if let Some(user) =
        tasks.find(uses_volume).and_then(|task| state.services.get(&task.service_id))
    {
        return Err(ConvertError::VolumeInUse(user.name().to_owned()));
    }
    conversion.services = names(&check(state, &conversion, node)?);
    Ok(conversion)
}

/// What must hold at both ends of the copy. Returns the services that get the volume.
fn check<'a>(
    state: &'a State,
    conversion: &Conversion,
    node: &Node,
) -> Result<Vec<&'a Service>, ConvertError> {
    let Conversion { source, volume, .. } = conversion;
    let is_moving = |data: &DataId| node.move_of(data).is_some_and(|moving| moving.is_under_way());
    if is_moving(source) || is_moving(volume) {
        return Err(ConvertError::Moving);
    }
    if source.abilities().has_generations {
        moves::check_source(state, node, &[source.to_string()]).map_err(ConvertError::Disputed)?;
    }
    for (claim, holder) in state.volume_claims(volume) {
        if holder.is_none_or(|holder| holder.id != node.id) {
            let host = holder.map_or(claim.removed_node.as_str(), Node::hostname);
            return Err(ConvertError::VolumeElsewhere(host.to_owned()));
        }
    }
    source::check_users(state, conversion)
}

fn finish(state: &State, attempt: &Conversion, now: Timestamp) -> Result<Outcome, ConvertError> {
    check_attempt(state, attempt)?;
    let node = source::node(state, &attempt.source, Some(&attempt.node))?;
    if occupants(state, attempt).next().is_some() {
        return Err(ConvertError::Disturbed);
    }
    let users = check(state, attempt, node)?;
    let conversion = Conversion { services: names(&users), is_finished: true, ..attempt.clone() };
    let mut changes = CONVERSIONS.put(state, &conversion.volume, &conversion)?;
    // The volume is current again if it was the source of an earlier conversion.
    for reversed in CONVERSIONS.values(state).iter().filter(|other| other.source == attempt.volume)
    {
        changes.extend(CONVERSIONS.remove(state, &reversed.volume));
    }
    changes.extend(pass_claims(state, &conversion, node, &users, now)?);
    changes.extend(protection::after_conversion(state, &conversion));
    for task in waiting(state, attempt) {
        let is_switched = users.iter().any(|user| user.id == task.service_id);
        changes.push(if is_switched { stop(task, now) } else { reconsider(task) });
    }
    for user in users {
        let spec = switch::specification(user, &conversion);
        // A rollback would return to the outdated source, and a job has no reason to run again.
        let switched = Service {
            previous_spec: None,
            job_status: user.job_status,
            ..revise(user, spec, Revision::Tasks, now)
        };
        changes.push(Change::Put(Object::Service(switched.into())));
    }
    Ok(Outcome { conversion, changes })
}

/// The source keeps a claim without a service, so that the cluster still knows where it is.
fn pass_claims(
    state: &State,
    conversion: &Conversion,
    node: &Node,
    users: &[&Service],
    now: Timestamp,
) -> Result<Vec<Change>, ConvertError> {
    let mut edits = ClaimEdits::default();
    let claims = &mut edits.node(node).volume_claims;
    for claim in claims.iter_mut().filter(|claim| conversion.source.contains(&claim.data())) {
        claim.service.clear();
    }
    claims.sort();
    claims.dedup_by(|one, other| one.volume == other.volume && one.service == other.service);
    let single = users.iter().filter(|user| user.is_single());
    let mut owners = Vec::from_iter(single.map(|user| user.name()));
    if owners.is_empty() {
        owners.push("");
    }
    let generation = Copies::of(state, &conversion.volume).chosen(now);
    if !owners.iter().all(|owner| edits.claim(state, node, &conversion.volume, owner, generation)) {
        return Err(ConvertError::Full(node.hostname().to_owned()));
    }
    Ok(edits.into_changes())
}

fn cancel(state: &State, attempt: &Conversion) -> Result<Outcome, ConvertError> {
    check_attempt(state, attempt)?;
    let mut changes = CONVERSIONS.remove(state, &attempt.volume);
    changes.extend(waiting(state, attempt).map(reconsider));
    Ok(Outcome { conversion: attempt.clone(), changes })
}

fn check_attempt(state: &State, attempt: &Conversion) -> Result<(), ConvertError> {
    let stored = CONVERSIONS.get(state, &attempt.volume)?;
    if stored.as_ref() == Some(attempt) { Ok(()) } else { Err(ConvertError::Superseded) }
}

/// Whether the record of a finished conversion no longer tells where the current data is.
fn is_outdated(state: &State, conversion: &Conversion) -> bool {
    state.volume_claims(&conversion.volume).is_empty()
        || !source::users(state, conversion).is_empty()
}

/// Removes such records.
pub(crate) fn forget_outdated(state: &State) -> Vec<Change> {
    let mut all = CONVERSIONS.values(state);
    all.retain(|conversion| conversion.is_finished && is_outdated(state, conversion));
    all.iter().flat_map(|conversion| CONVERSIONS.remove(state, &conversion.volume)).collect()
}

/// The tasks that have to end before the copy, including the ones of removed services.
pub fn occupants<'a>(
    state: &'a State,
    conversion: &'a Conversion,
) -> impl Iterator<Item = &'a Task> {
    state.tasks_of_node(&conversion.node.0).filter(move |task| {
        !task.status.state.is_terminal()
            && (has_source(state, conversion, task) || has_volume(state, conversion, task))
    })
}

/// Why this conversion keeps a task from getting a node.
pub(super) fn wait(state: &State, conversion: &Conversion, task: &Task) -> Option<Wait> {
    let Conversion { source, volume, .. } = conversion;
    let service = state.services.get(&task.service_id)?;
    if conversion.is_finished {
        // The orchestrator may have created it during the last step.
        let is_stale = task.spec_version != service.spec_version
            && conversion.services.iter().any(|name| name == service.name())
            && has_source(state, conversion, task);
        return is_stale.then(|| Wait {
            what: format!("{source} is now volume {volume}"),
            remedy: String::new(),
        });
    }
    let is_held = has_volume(state, conversion, task)
        || has_source(state, conversion, task) && source::is_on_node(state, conversion, service);
    is_held.then(|| Wait {
        what: format!("{source} is being copied into volume {volume}"),
        remedy: format!(
            "wait, or if the conversion was interrupted, repeat it: `{}`",
            source.convert_command(volume)
        ),
    })
}

fn waiting<'a>(state: &'a State, conversion: &'a Conversion) -> impl Iterator<Item = &'a Task> {
    let tasks = state.services.keys().flat_map(move |id| state.tasks_of_service(id));
    tasks.filter(move |task| {
        task.node_id.is_none() && is_active(task) && wait(state, conversion, task).is_some()
    })
}

fn has_source(state: &State, conversion: &Conversion, task: &Task) -> bool {
    let service = state.services.get(&task.service_id);
    switch::mounts_source(&task.spec, conversion)
        || service.is_some_and(|service| switch::gets_anonymous(service, &task.spec, conversion))
}

fn has_volume(state: &State, conversion: &Conversion, task: &Task) -> bool {
    local_volumes(state, task).iter().any(|name| name == conversion.volume.as_str())
}

fn is_active(task: &Task) -> bool {
    task.is_wanted() && !task.status.state.is_terminal()
}

fn names(services: &[&Service]) -> Vec<String> {
    let mut names = Vec::from_iter(services.iter().map(|service| service.name().to_owned()));
    names.sort();
    names
}

/// As in a move, the task is replaced whatever its restart policy says.
fn stop(task: &Task, now: Timestamp) -> Change {
    let mut task = task.clone();
    task.desired = TaskState::Shutdown;
    task.times.stop_requested = Some(now);
    task.times.stopped_for_move = true;
    Change::Put(Object::Task(task.into()))
}

/// The task's new version rejects a placement that was decided before this step.
fn reconsider(task: &Task) -> Change {
    let mut task = task.clone();
    task.status.err.clear();
    Change::Put(Object::Task(task.into()))
}
