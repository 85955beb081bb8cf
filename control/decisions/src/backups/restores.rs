//! Which snapshot is restored, and where.
use super::{
    Series,
    data::{is_ready, kept_path},
    has_at_hand, history,
};
use crate::{
    protection::check_host,
    volumes::{Constraints, anonymous, local_volumes, succession::claim_for},
};
use shoal_model::{
    Node, NodeState, State, Task, TaskState,
    backups::{Part, RestoreRequest, Snapshot, volume_and_service},
};
use std::collections::BTreeSet;

/// Nodes on which a test is tried while they have no room.
const MAX_TRIALS: usize = 3;

/// Where a volume is restored.
#[derive(PartialEq, Debug)]
pub struct Target {
    /// Name of the volume.
    pub volume: String,
    /// Id of the node.
    pub node: String,
    /// Its host name.
    pub host: String,
    /// Whether that copy has to become the current one, which is out of reach.
    pub replaces_lost: bool,
}

/// The snapshot of a volume or a series whose id begins so, else the newest. Those of this cluster
/// come before those of others in the same repository.
///
/// # Errors
/// If there is none, or if the choice is not clear.
pub fn choose_snapshot(
    mut all: Vec<Snapshot>,
    name: &str,
    id: Option<&str>,
    cluster: &str,
) -> Result<Snapshot, String> {
    all.retain(|one| one.is_named(name) && id.is_none_or(|id| one.id.starts_with(id)));
    if all.iter().any(|one| one.cluster == cluster) {
        all.retain(|one| one.cluster == cluster);
    }
    all.sort_by_key(|one| std::cmp::Reverse(one.order()));
    let mut seen = BTreeSet::new();
    all.retain(|one| id.is_some() || seen.insert((one.series.clone(), one.cluster.clone())));
    if all.len() > 1 {
        let named = all
            .iter()
            .map(|one| format!("{:.8} ({} of cluster {})", one.id, one.series, one.cluster));
        let named = Vec::from_iter(named.take(10)).join(", ");
        return Err(format!("several snapshots match; choose with --snapshot: {named}"));
    }
    let id = id.map(|id| format!(" {id}")).unwrap_or_default();
    all.pop().ok_or_else(|| format!("the repository has no snapshot{id} of {name}"))
}

/// Where a snapshot of this series goes.
///
/// # Errors
/// If no node can take it, or if a task runs with the volume there.
pub fn target(state: &State, series: &str, request: &RestoreRequest) -> Result<Target, String> {
    if series.starts_with('@') {
        return Err("the state is restored while the daemon is stopped, by `shoal swarm restore --repository`".to_owned());
    }
    let (volume, service) = volume_and_service(series);
    let service = state.service_named(service);
    let kept = service.and_then(|service| kept_path(service, volume));
    let volume = request.rename.clone().or(kept).unwrap_or_else(|| volume.to_owned());
    let claim = service.and_then(|service| claim_for(state, service, &volume));
    let claim = claim.or_else(|| state.volume_claims(&volume).pop().filter(|_| service.is_none()));
    let home = claim.map_or_else(|| unclaimed_home(state, series), |(_, node)| node);
    let former = claim.map(|(claim, node)| node.map_or(&*claim.removed_node, Node::hostname));
    let is_home = |node: &Node| home.is_some_and(|home| home.id == node.id);
    let check = |node: &Node| match service.filter(|_| request.rename.is_none() && !is_home(node)) {
        Some(service) => check_host(state, service, std::slice::from_ref(&volume), node),
        None => Ok(()),
    };
    let mut ready = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
    let node = match &request.node {
        Some(id) => ready.find(|node| node.id == *id).ok_or("that node is not ready")?,
        None => {
            // The other volumes of its task may have been restored before.
            let slots = service.map(|service| crate::protection::claimed_by_slot(state, service));
            let slot =
                slots.into_iter().flatten().find(|slot| slot.iter().any(|it| it.0 == volume));
            let best = ready.min_by_key(|node| {
                let has_others =
                    slot.iter().flatten().any(|it| it.1.is_some_and(|at| at.id == node.id));
                let is_namesake = Some(node.hostname()) == former;
                (
                    !is_home(node),
                    check(node).is_err(),
                    !has_others,
                    !is_namesake,
                    node.volume_claims.len(),
                )
            });
            let best = best.ok_or("no node is ready")?;
            check(best).map_err(|why| format!("no node is suitable for volume {volume}: {why}"))?;
            best
        }
    };
    let uses = |task: &&Task| {
        task.status.state == TaskState::Running && local_volumes(state, task).contains(&volume)
    };
    let user = state.tasks_of_node(&node.id).find(uses).filter(|_| node.has_volume(&volume));
    if let Some(name) = user.and_then(|task| Some(state.services.get(&task.service_id)?.name())) {
        return Err(format!(
            "{name} runs with volume {volume}: stop it with `shoal service scale {name}=0`, or \
             restore beside it with --as NAME"
        ));
    }
    let is_safe = home.is_some_and(|home| is_home(node) || has_at_hand(home, &volume));
    let (host, replaces_lost) = (node.hostname().to_owned(), claim.is_some() && !is_safe);
    Ok(Target { volume, node: node.id.clone(), host, replaces_lost })
}

/// The node on which the next task expects an anonymous volume, or a host path that is not kept.
fn unclaimed_home<'a>(state: &'a State, series: &str) -> Option<&'a Node> {
    let holder = match Part::of(series) {
        Part::Volume(_) => return None,
        Part::HostPath(_) => None,
        Part::Anonymous { service, slot, .. } => {
            anonymous::holder(state, state.service_named(service)?, slot).filter(is_ready)
        }
    };
    let last = state.nodes.get(&history(state, series).saved.node);
    holder.or(last.filter(|node| crate::filters::takes_tasks(node)))
}

/// Ids of the nodes that may unpack a test. The database's own disk is spared if there is another.
pub fn trial_nodes(state: &State, series: &Series) -> Vec<String> {
    let is_ready = |node: &&Node| node.status.state == NodeState::Ready;
    let (own, mut others): (Vec<&Node>, Vec<&Node>) = state
        .nodes
        .values()
        .filter(is_ready)
        .partition(|node| Some(&node.id) == series.node.as_ref());
    // A service's constraints may be what keeps its data from a node.
    let service = state.service_named(volume_and_service(&series.name).1);
    others.retain(|node| service.is_some_and(|service| Constraints::of(service).admit(node)));
    others.sort_by_key(|node| node.volume_claims.len());
    others.into_iter().take(MAX_TRIALS - 1).chain(own).map(|node| node.id.clone()).collect()
}
