//! Tells a node what it may prune. The node lists what it has, so a worker never learns the names of
//! other volumes and images.
use crate::{Manager, manager::Shared};
use shoal_decisions::{needs, volume_standing};
use shoal_images::Reference;
use shoal_model::{ControlError, Holdings, VolumeStanding};
use shoal_store::Store;
use tonic::Status;

impl Manager {
    /// Those of this node's volumes and images that no service needs.
    ///
    /// # Errors
    /// If this manager's state may be outdated.
    #[shoal_common::boxed]
    pub async fn find_unneeded(&self, held: Holdings) -> Result<Holdings, ControlError> {
        // The only manager misses no change, even after a full disk has stopped its store.
        let is_alone =
            matches!(&self.store().members()[..], [only] if only.node_id == self.node_id());
        if !is_alone || self.failure().is_none() {
            self.control().catch_up().await?;
        }
        Ok(unneeded(self.store(), self.node_id(), held))
    }
}

/// Handles a node's request on the leader.
pub(super) async fn respond(
    shared: &Shared,
    node: &str,
    request: shoal_rpc::Holdings,
) -> Result<shoal_rpc::Holdings, Status> {
    shared.term()?;
    if request.volumes.len().max(request.images.len()) > Holdings::MAX_PER_REQUEST
        || request.standings.len() > Holdings::MAX_STANDINGS
    {
        return Err(Status::invalid_argument("the request has too many names"));
    }
    shared.store.barrier().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let asked = request.standings.into_iter();
    let held = Holdings {
        volumes: request.volumes.into_iter().collect(),
        images: request.images.into_iter().collect(),
        standings: asked.map(|asked| (asked.volume, VolumeStanding::Free)).collect(),
    };
    let Holdings { volumes, images, standings } = unneeded(&shared.store, node, held);
    Ok(shoal_rpc::Holdings {
        volumes: Vec::from_iter(volumes),
        images: Vec::from_iter(images),
        standings: standings.into_iter().map(on_wire).collect(),
    })
}

fn on_wire((volume, standing): (String, VolumeStanding)) -> shoal_rpc::VolumeStanding {
    let mut message = shoal_rpc::VolumeStanding { volume, ..shoal_rpc::VolumeStanding::default() };
    match standing {
        VolumeStanding::Free => {}
        VolumeStanding::Mounted(service) => message.service = service,
        VolumeStanding::Elsewhere(node) => message.current_node = node,
    }
    message
}

/// Removes from `held` what a service needs on this node, and fills in the standings.
pub(super) fn unneeded(store: &Store, node: &str, mut held: Holdings) -> Holdings {
    for (volume, standing) in &mut held.standings {
        *standing = store.read(|state| volume_standing(state, node, volume));
    }
    let mut needs = store.read(|state| needs(state, node));
    needs.add_image_spellings(stored_name);
    held.volumes.retain(|name| name.len() <= Holdings::MAX_NAME && !needs.has_volume(name));
    held.images.retain(|name| {
        name.len() <= Holdings::MAX_NAME
            && !needs.has_image(name)
            && !stored_name(name).is_some_and(|stored| needs.has_image(&stored))
    });
    held
}

fn stored_name(name: &str) -> Option<String> {
    Reference::parse(name).ok().map(|name| name.stored())
}
