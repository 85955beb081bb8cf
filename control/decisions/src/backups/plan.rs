//! Where the snapshots of a set are restored.
use super::{
    data::{is_ready, kept_path, node_of, slot_of, written_paths},
    series,
    sets::owner,
    settings, target,
};
use crate::{Revision, revise, volumes::anonymous};
use shoal_labels::ANONYMOUS;
use shoal_model::{
    Change, Object, Service, State, Task, Timestamp,
    backups::{Part, Place, RestoreRequest, Snapshot, volume_and_service},
    data::AnonymousOwner,
};

/// A restore of one set.
#[derive(Debug)]
pub struct Plan {
    /// Id of the node.
    pub node: String,
    /// Its host name.
    pub host: String,
    /// What is restored.
    pub steps: Vec<Step>,
    /// Data of the task that is not restored.
    pub warnings: Vec<String>,
}

/// One snapshot of a [`Plan`].
#[derive(Debug)]
pub struct Step {
    /// The snapshot.
    pub snapshot: Snapshot,
    /// What gets its content.
    pub place: Place,
}

impl Step {
    /// The name under which its place is claimed, if it can be.
    pub fn claimed(&self) -> Option<&str> {
        match &self.place {
            Place::Volume(name) => Some(name),
            Place::HostPath { kept, .. } => kept.as_deref(),
            Place::Anonymous { .. } => None,
        }
    }
}

/// A name in the repository is not enough to have a host path overwritten: the service must mount it.
fn place(service: Option<&Service>, part: Part<'_>) -> Option<Place> {
    match part {
        Part::Volume(name) => Some(Place::Volume(name.to_owned())),
        Part::HostPath(path) => {
            let path = written_paths(service?).take(path)?;
            Some(Place::HostPath { kept: kept_path(service?, &path), path })
        }
        Part::Anonymous { slot, target, .. } => {
            let prefix = AnonymousOwner::of(service?).slot_prefix(slot);
            Some(Place::Anonymous { container: None, prefix, target: target.to_owned() })
        }
    }
}

/// Plans the restore of a set, whose first snapshot the user has named.
///
/// # Errors
/// If no node can take all of it, or if a task uses a part.
pub fn plan(state: &State, set: &[Snapshot], request: &RestoreRequest) -> Result<Plan, String> {
    let named = set.first().ok_or("there is no snapshot to restore")?;
    let name = volume_and_service(&named.series).1;
    let service = state.service_named(name);
    let mut steps = Vec::new();
    let mut warnings = Vec::new();
    for snapshot in set {
        let part = Part::of(&snapshot.series);
        if let Some(place) = request.rename.clone().map(Place::Volume).or(place(service, part)) {
            steps.push(Step { snapshot: snapshot.clone(), place });
            continue;
        }
        let why = format!(
            "{part} is not restored, because no service {name} mounts it: deploy the service first, \
             or restore it into a volume with --as NAME"
        );
        if steps.is_empty() {
            return Err(why);
        }
        warnings.push(why);
    }
    // This check comes first, because the advice of the others would delete such a volume silently.
    if let Some(service) = service
        && !anonymous::are_kept(service)
        && let Some(step) = steps.iter().find(|step| matches!(step.place, Place::Anonymous { .. }))
        && let Err(why) = check_unused(state, service, Part::of(&step.snapshot.series))
    {
        return Err(format!(
            "{why}. Stopping it deletes its anonymous volumes: to keep their present content, run \
             `shoal backup run` first, and then restore with --snapshot {:.8}",
            named.id
        ));
    }
    let claimed = steps.iter().find(|step| step.claimed().is_some());
    let to = target(state, &claimed.map_or(named, |step| &step.snapshot).series, request)?;
    let there = RestoreRequest { node: Some(to.node.clone()), ..request.clone() };
    for step in &steps {
        target(state, &step.snapshot.series, &there)?;
        let part = Part::of(&step.snapshot.series);
        if let Some(service) = service
            && !matches!(step.place, Place::Volume(_))
        {
            check_unused(state, service, part)?;
            if claimed.is_none() {
                check_found(state, service, part, &to.node)?;
            }
        }
    }
    if request.rename.is_none() {
        warnings.extend(missing(state, set, &named.series));
    }
    Ok(Plan { node: to.node, host: to.host, steps, warnings })
}

/// Even a task that has yet to start, or that is on another node, would not see the restored data.
fn check_unused(state: &State, service: &Service, part: Part<'_>) -> Result<(), String> {
    let uses = |task: &Task| {
        let is_other = matches!(part, Part::Anonymous { slot, .. }
            if slot_of(service, slot) != slot_of(service, task.slot));
        !is_other
            && !task.status.state.is_terminal()
            && node_of(state, task).filter(is_ready).is_some()
    };
    if !state.tasks_of_service(&service.id).any(uses) {
        return Ok(());
    }
    let name = service.name();
    Err(format!(
        "{name} runs with {part}: stop it with `shoal service scale {name}=0`, or restore beside it \
         with --as NAME"
    ))
}

/// Without a claim, the next task goes to the node that already has its anonymous volumes.
fn check_found(state: &State, service: &Service, part: Part<'_>, node: &str) -> Result<(), String> {
    let Part::Anonymous { slot, .. } = part else { return Ok(()) };
    match anonymous::holder(state, service, slot).filter(is_ready) {
        Some(holder) if holder.id != node => {
            Err(format!("the next task uses {part} on {0}: add --node {0}", holder.hostname()))
        }
        _ => Ok(()),
    }
}

/// Warns of the task's other data that the set lacks, as every snapshot of version 0.4.0 does.
fn missing(state: &State, set: &[Snapshot], named: &str) -> Vec<String> {
    let mut all = settings(state).map(|settings| series(state, &settings)).unwrap_or_default();
    let slot = all.iter().find(|one| one.name == named).map(|one| one.slot);
    all.retain(|one| owner(&one.name) == owner(named) && Some(one.slot) == slot);
    all.retain(|one| set.iter().all(|snapshot| snapshot.series != one.name));
    let parts = all.iter().map(|one| Part::of(&one.name));
    let warning = |part| {
        format!(
            "{part} belongs to the same task, but has no snapshot of that moment and is unchanged"
        )
    };
    parts.map(warning).collect()
}

/// Makes the next task of this service mount its restored anonymous volumes. Empty if it already will.
pub fn keep_anonymous_volumes(state: &State, service: &str, now: Timestamp) -> Vec<Change> {
    let present = state.service_named(service).filter(|service| !anonymous::are_kept(service));
    let Some(present) = present else { return Vec::new() };
    let mut spec = present.spec.clone();
    spec.labels.get_or_insert_default().insert(ANONYMOUS.to_owned(), "keep".to_owned());
    vec![Change::Put(Object::Service(revise(present, spec, Revision::None, now).into()))]
}
