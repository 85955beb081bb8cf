//! Chooses the copy for `volume recover`, and finds the volumes that have to come with it.
use super::{
    clocks,
    kept::{self, Kept},
};
use crate::volumes::{current_claims, local_volumes, sharing::Sharing};
use shoal_common::kept_volumes::Reason;
use shoal_model::{
    Node, State, VolumeClaim,
    copies::{CopyKind, CopyList, ListedCopy, RecoveryPlan},
};
use std::{collections::BTreeSet, time::Duration};

/// Volumes of one task that were set aside within this time count as set aside by one command.
const ONE_COMMAND: Duration = Duration::from_secs(600);

/// Why a volume cannot be recovered as requested.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// Nothing is left.
    #[error("no copy is available")]
    NoCopy,
    /// The value of `--from` is not in the list.
    #[error("there is no copy {0}: use a value from the column COPY")]
    Unknown(String),
    /// The chosen copy is out of reach.
    #[error("that copy cannot be used: {0}")]
    Unavailable(String),
    /// These nodes may have a newer copy than any in the list.
    #[error(
        "{0} may have a newer copy, and has not reported yet: try again, or choose a copy with --from"
    )]
    Awaited(String),
    /// The age of this copy is unknown.
    #[error("a wrong clock has dated {0}, so the newest copy is unknown: choose one with --from")]
    Misdated(String),
    /// Nothing is lost, so only the operator can tell which data is wanted.
    #[error(
        "the current copy is available, but {0} may have later data: to use that instead, name it with --from"
    )]
    Undecided(String),
    /// This service has the content that would be replaced.
    #[error("{0} uses it on that node: stop the service first with `shoal service scale {0}=0`")]
    InUse(String),
}

/// The steps to recover from the copy with this id, or else from the newest one. `None` if tasks
/// already have that copy.
///
/// # Errors
/// If there is no such copy, or it cannot be used now.
pub fn plan(
    state: &State,
    list: &CopyList,
    from: Option<&str>,
) -> Result<Option<RecoveryPlan>, RecoveryError> {
    let source = match from {
        Some(id) => named(list, id)?,
        None if list.is_lost() => newest(list)?,
        None => {
            return rival(list)
                .map_or(Ok(None), |it| Err(RecoveryError::Undecided(it.to_string())));
        }
    };
    if source.kind == CopyKind::Current && source.generation > 0 {
        return Ok(None);
    }
    let mut plan = RecoveryPlan { source: source.clone(), ..RecoveryPlan::default() };
    plan.warnings.extend(list.copies.iter().filter_map(|other| passed_over(source, other)));
    if let Some(node) = state.nodes.get(&source.node_id)
        && source.kind != CopyKind::Standby
    {
        add_volumes(state, node, &mut plan);
        check_unused(state, node, &plan.reinstated)?;
        // A choice would bring all of those services onto this copy.
        if list.copies.iter().filter(|copy| copy.kind == CopyKind::Current).count() > 1 {
            plan.chosen.clear();
            plan.warnings.push(format!(
                "several services have their own volume of this name: if the task still waits \
                 afterwards, run `shoal volume use {} {}`",
                source.name, source.node
            ));
        }
    }
    Ok(Some(plan))
}

fn named<'a>(list: &'a CopyList, id: &str) -> Result<&'a ListedCopy, RecoveryError> {
    let is_meant = |copy: &&ListedCopy| match copy.kind {
        CopyKind::Kept => id == copy.id || id == copy.stored_as,
        CopyKind::Snapshot => !copy.id.is_empty() && id.starts_with(&copy.id),
        _ => id == copy.id,
    };
    // A host that has joined again has the name of its former node.
    let best = list.copies.iter().filter(is_meant).min_by_key(|copy| copy.unavailable.is_some());
    let copy = best.ok_or_else(|| RecoveryError::Unknown(id.to_owned()))?;
    copy.unavailable.clone().map_or(Ok(copy), |why| Err(RecoveryError::Unavailable(why)))
}

fn newest(list: &CopyList) -> Result<&ListedCopy, RecoveryError> {
    let is_unmeasured = |copy: &&ListedCopy| {
        copy.unavailable.is_none()
            && copy.time.is_none()
            && copy.size.is_none()
            && copy.generation == 0
    };
    let silent = list.copies.iter().filter(is_unmeasured).map(|copy| &copy.node);
    if let Some(node) = list.awaited.iter().chain(silent).next() {
        return Err(RecoveryError::Awaited(node.clone()));
    }
    let first = list.replacement().ok_or(RecoveryError::NoCopy)?;
    clocks::doubt(list, first)
        .map_or(Ok(first), |copy| Err(RecoveryError::Misdated(copy.to_string())))
}

/// A copy that may be better than the available current one.
fn rival(list: &CopyList) -> Option<&ListedCopy> {
    let current = list.copies.iter().find(|copy| copy.kind == CopyKind::Current)?;
    list.copies.iter().filter(|copy| copy.unavailable.is_none()).find(|copy| match copy.kind {
        CopyKind::Old => copy.newer,
        CopyKind::Kept => copy.time > current.time,
        _ => false,
    })
}

fn passed_over(source: &ListedCopy, other: &ListedCopy) -> Option<String> {
    let may_be_newer = other.generation > source.generation
        || source.generation == 0 && (other.time.is_none() || clocks::is_later(other, source));
    match &other.unavailable {
        _ if !may_be_newer || other == source => None,
        Some(why) => Some(format!("{other} may be newer, but {why}")),
        None if other.kind == CopyKind::Snapshot || other.time.is_none() => None,
        None => Some(format!("{other} is newer, and will be kept")),
    }
}

/// A database that is spread over several volumes needs all of them from the same moment.
fn add_volumes(state: &State, node: &Node, plan: &mut RecoveryPlan) {
    let source = plan.source.clone();
    let first = if source.kind == CopyKind::Kept { Kept::parse(&source.stored_as) } else { None };
    let mut names = companions(state, &source.name);
    if let Some(first) = first.as_ref().filter(|first| first.reason == Reason::Standby) {
        // The cluster may know nothing of the service yet, but one round has one time.
        let same =
            kept::all_on(node).filter(|it| it.reason == first.reason && it.time == first.time);
        names.extend(same.map(|kept| kept.volume.to_owned()));
    }
    // A waiting task starts as soon as its last missing volume is there.
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|name| !node.has_volume(name));
    for name in names {
        let sibling = first.as_ref().and_then(|first| sibling(node, first, &name));
        let is_current = !VolumeClaim::on(&node.volume_claims, &name).is_empty();
        if sibling.is_some() || first.is_none() && node.has_volume(&name) {
            plan.reinstated.extend(sibling.map(|kept| kept.stored_as.to_owned()));
            plan.chosen.push(name);
        } else if is_current && node.has_volume(&name) {
            plan.warnings
                .push(format!("the same tasks use {name}, which keeps its present content"));
        } else {
            let host = node.hostname();
            plan.warnings
                .push(format!("the same tasks need {name}, of which {host} has no such copy"));
        }
    }
}

fn companions(state: &State, volume: &str) -> BTreeSet<String> {
    let is_at_hand =
        |node: &Node| node.status.state == shoal_model::NodeState::Ready && node.has_volume(volume);
    let homes = current_claims(state, volume).into_iter().map(|(_, node)| node);
    let home = homes.min_by_key(|node| node.is_some_and(is_at_hand)).flatten();
    let mut names = Sharing::of(state).together(home, vec![volume.to_owned()]).volumes;
    names.insert(volume.to_owned());
    names
}

fn sibling<'a>(node: &'a Node, first: &Kept<'_>, volume: &str) -> Option<Kept<'a>> {
    let distance = |kept: &Kept<'_>| Duration::from_nanos(kept.time.0.abs_diff(first.time.0));
    let similar = kept::of_volume(node, volume).into_iter().filter(|it| it.reason == first.reason);
    similar.min_by_key(distance).filter(|nearest| distance(nearest) < ONE_COMMAND)
}

fn check_unused(state: &State, node: &Node, reinstated: &[String]) -> Result<(), RecoveryError> {
    let is_replaced = |name: &String| {
        reinstated.iter().filter_map(|it| Kept::parse(it)).any(|it| it.volume == name)
    };
    let mut tasks = state.tasks_of_node(&node.id).filter(|task| task.is_wanted());
    let user = tasks.find(|task| local_volumes(state, task).iter().any(is_replaced));
    match user.and_then(|task| state.services.get(&task.service_id)) {
        Some(service) => Err(RecoveryError::InUse(service.name().to_owned())),
        None => Ok(()),
    }
}
