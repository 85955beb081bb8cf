//! The volumes that labels want copied, and the nodes that suit them.
use crate::{
    protection::{self, check_version},
    schedules::label,
};
use shoal_common::durations;
use shoal_labels::{STANDBY, STANDBY_PAUSE, STANDBY_TAKEOVER};
use shoal_model::{
    DataFormat, Node, RecordError, Role, Service, State, docker,
    standby::{Pair, Policy},
};
use std::{collections::BTreeSet, time::Duration};

/// Most pairs of a cluster. The leader calls their nodes each second.
const MAX_PAIRS: usize = 256;
const DEFAULT_PAUSE: Duration = Duration::from_secs(2);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// Volumes that are copied as of one moment.
pub(super) struct Group<'a> {
    pub(super) service: &'a Service,
    pub(super) volumes: Vec<String>,
    /// `None` if it was removed.
    pub(super) writer: Option<&'a Node>,
    pub(super) policy: Policy,
}

fn policy(spec: &docker::ServiceSpec) -> Result<Option<Policy>, String> {
    let time = |key: &str, least: Duration, most: Duration| {
        let Some(text) = label(spec, key) else { return Ok(None) };
        let nanos = durations::parse(&text.to_ascii_lowercase()).ok();
        let time = nanos.and_then(|nanos| nanos.try_into().ok()).map(Duration::from_nanos);
        time.filter(|time| (least..=most).contains(time)).map(Some).ok_or_else(|| {
            let [least, most] = [least, most].map(protection::span);
            format!("invalid label {key}={text}: want a time from {least} to {most}")
        })
    };
    let Some(interval) = time(STANDBY, SECOND, WEEK / 7)? else {
        let other =
            [STANDBY_TAKEOVER, STANDBY_PAUSE].into_iter().find(|key| label(spec, key).is_some());
        return other
            .map_or(Ok(None), |key| Err(format!("label {key} needs {STANDBY}, such as 1m")));
    };
    let pause = time(STANDBY_PAUSE, SECOND / 1_000, MINUTE)?.unwrap_or(DEFAULT_PAUSE);
    // A copy is more than an interval old before the next round ends, and a failure takes time to show.
    let takeover = time(STANDBY_TAKEOVER, (interval * 2).max(MINUTE / 2), WEEK)?;
    Ok(Some(Policy { interval, pause, takeover }))
}

/// Checks the labels that ask for a standby.
///
/// # Errors
/// The message for the user.
pub fn check_labels(state: &State, spec: &docker::ServiceSpec) -> Result<(), String> {
    policy(spec)?.map_or(Ok(()), |_| protection::check_service(state, spec, STANDBY))
}

pub(super) fn groups(state: &State) -> Vec<Group<'_>> {
    let mut all: Vec<Group<'_>> = Vec::new();
    for service in state.services.values() {
        let Ok(Some(policy)) = policy(&service.spec) else { continue };
        for slot in protection::claimed_by_slot(state, service) {
            let Some(&(_, writer)) = slot.first() else { continue };
            let is_here = |node: Option<&Node>| node.map(|n| &n.id) == writer.map(|n| &n.id);
            let here = slot.into_iter().filter(|(_, node)| is_here(*node));
            let mut volumes: BTreeSet<String> = here.map(|(name, _)| name).collect();
            // Tasks that write a common volume can only go to the same node.
            let shares = |other: &mut Group<'_>| {
                is_here(other.writer) && other.volumes.iter().any(|name| volumes.contains(name))
            };
            let merged = Vec::from_iter(all.extract_if(.., shares));
            volumes.extend(merged.into_iter().flat_map(|other| other.volumes));
            all.push(Group { service, volumes: Vec::from_iter(volumes), writer, policy });
        }
    }
    all
}

impl<'a> Group<'a> {
    pub(super) fn is_of(&self, state: &State, pair: &Pair) -> bool {
        let writer = state.nodes.get(&pair.writer).map(|node| &node.id);
        pair.volumes == self.volumes && writer == self.writer.map(|node| &node.id)
    }

    /// Checks that the task could run on this node after a takeover.
    pub(super) fn check_standby(&self, state: &State, node: &Node) -> Result<(), String> {
        check_version(node)?;
        protection::check_host(state, self.service, &self.volumes, node)
    }

    pub(super) fn best_standby(
        &self,
        state: &'a State,
        pairs: &[Pair],
    ) -> Result<&'a Node, String> {
        let writer = self.writer.ok_or("its node was removed")?;
        check_version(writer)?;
        if state.format() == DataFormat::V6 {
            return Err(RecordError::EarlierFormat("it".to_owned()).to_string());
        }
        if pairs.iter().filter(|pair| !super::is_done(pair)).count() >= MAX_PAIRS {
            return Err(format!("the cluster has {MAX_PAIRS} standby copies already"));
        }
        let others = state.nodes.values().filter(|node| node.id != writer.id);
        let best = others.min_by_key(|node| {
            let kept = pairs.iter().filter(|pair| pair.standby == node.id).count();
            (self.check_standby(state, node).is_err(), is_indispensable(state, &node.id), kept)
        });
        let best = best.ok_or("there is no other node")?;
        self.check_standby(state, best).map(|()| best)
    }
}

/// Whether the managers have no quorum without this node. Nobody could replace such a writer, and the
/// loss of such a standby would leave nobody to grant a lease.
pub(super) fn is_indispensable(state: &State, node: &str) -> bool {
    state.nodes.get(node).is_some_and(|node| node.role == Role::Manager)
        && state.managers().count() < 3
}

/// The same for now, while other managers are down.
pub(super) fn is_needed_now(state: &State, node: &str) -> bool {
    let others = state.managers().filter(|other| other.id != node && other.is_alive()).count();
    is_indispensable(state, node)
        || state.managers().any(|one| one.id == node) && others <= state.managers().count() / 2
}
