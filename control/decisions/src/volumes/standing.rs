//! What a node has to know before a standalone container mounts a volume, or a user deletes one.
use super::{claims, deletion, mounts};
use shoal_model::{State, Task, VolumeStanding, data::DataId};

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
        let user = state.services.values().find(|service| deletion::mounts(state, service, &data));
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
