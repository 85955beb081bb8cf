//! Whether a service has the data that a removed one had. Their names do not matter.
use super::{
    Constraints,
    claims::{self, Claim},
    mounts,
};
use shoal_model::{
    Service, State,
    data::{DataId, NodeId},
};

/// The service's own claim, or else the claim of a removed service that its first task will follow.
pub(crate) fn claim_for<'a>(state: &'a State, service: &Service, data: &str) -> Option<Claim<'a>> {
    claims::of_service(state, service, data).or_else(|| {
        let constraints = Constraints::of(service);
        claims::current(state, data).into_iter().find(|(claim, node)| {
            !claim.service.is_empty()
                && state.service_named(&claim.service).is_none()
                && node.is_none_or(|node| constraints.admit(node))
        })
    })
}

/// Where a service has a piece of data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Site {
    /// A claim or a task shows that it is on this node.
    On(NodeId),
    /// Its node was removed.
    Stranded,
    /// The service has neither a claim nor a task with a node.
    Open,
}

impl Site {
    pub(crate) fn of(state: &State, service: &Service, data: &DataId) -> Site {
        // A host path may be claimed through a parent, and a volume may belong to a later slot.
        let related = mounts::of_service(service).into_keys().filter(|held| held.overlaps(data));
        let volume = data.abilities().has_cluster_wide_name.then(|| data.clone());
        let claim = related.chain(volume).find_map(|held| claim_for(state, service, &held));
        if let Some((_, node)) = claim {
            return node.map_or(Site::Stranded, |node| Site::On(NodeId(node.id.clone())));
        }
        let placed = state.tasks_of_service(&service.id).filter(|task| task.is_assigned());
        let newest = placed.max_by_key(|task| task.meta.created);
        newest.and_then(|task| task.node_id.clone()).map_or(Site::Open, |id| Site::On(NodeId(id)))
    }

    /// Whether this is the node with that id, which may have been removed.
    pub(crate) fn is(&self, state: &State, node: &NodeId) -> bool {
        match self {
            Site::On(own) => own == node,
            Site::Stranded => !state.nodes.contains_key(&node.0),
            Site::Open => false,
        }
    }
}
