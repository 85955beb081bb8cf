//! What a node has to know before a standalone container mounts a volume, or a user deletes one.
use super::{Constraints, claims, deletion, mounts};
use crate::needs::mounts_volume;
use shoal_model::{Availability, Node, Service, State, Task, VolumeStanding, data::DataId};

/// How this node's volume of that name stands in the cluster. The node need not have one.
pub fn volume_standing(state: &State, node_id: &str, volume: &str) -> VolumeStanding {
    let claims = claims::current(state, volume);
    let is_claimed_here =
        claims.iter().any(|(_, node)| node.is_some_and(|node| node.id == node_id));
    // A global service has its own copy beside the current one.
    let mounts_it = |task: &Task| {
        task.is_wanted() && mounts::local_volumes(state, task).iter().any(|name| name == volume)
    };
    if claims.is_empty() || is_claimed_here || state.tasks_of_node(node_id).any(mounts_it) {
        let data = DataId::parse(volume);
        let Some(node) = state.nodes.get(node_id) else { return VolumeStanding::Free };
        let mut users = state.services.values().filter(|it| is_user(state, it, node, &data));
        let user = users.find(|user| is_claimed_here || !has_left(state, user, node, volume));
        return user
            .map_or(VolumeStanding::Free, |user| VolumeStanding::Mounted(user.name().to_owned()));
    }
    let holder = claims.iter().find_map(|(claim, node)| match node {
        Some(node) if claims::is_missing(claim, node) => None,
        Some(node) => Some(node.hostname()),
        None => Some(claim.removed_node.as_str()),
    });
    holder.map_or(VolumeStanding::Free, |host| VolumeStanding::Elsewhere(host.to_owned()))
}

/// A stopped service returns to all its slots. One that was scaled down has given the others up.
fn is_user(state: &State, service: &Service, node: &Node, volume: &DataId) -> bool {
    deletion::mounts(state, service, volume)
        || mounts::is_stopped(service) && mounts_volume(service, node, volume)
}

/// Whether a service with a copy on each node cannot run on this one, and has a copy on another.
fn has_left(state: &State, service: &Service, node: &Node, volume: &str) -> bool {
    let constraints = Constraints::of(service);
    let can_run = |node: &Node| node.availability != Availability::Drain && constraints.admit(node);
    !can_run(node) && state.nodes.values().any(|other| can_run(other) && other.has_volume(volume))
}
