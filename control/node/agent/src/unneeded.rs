//! Asks the leader which volumes and images this node may prune, and how volumes stand.
use crate::session::{SessionConfig, call_leader};
use anyhow::Result;
use shoal_model::{Holdings, VolumeStanding};
use std::time::Duration;

/// How long a prune waits for a leader. It is enough for an election.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn find(config: &SessionConfig, held: Holdings) -> Result<Holdings> {
    let mut volumes = held.volumes.into_iter();
    let mut images = held.images.into_iter();
    let mut standings = held
        .standings
        .into_keys()
        .map(|volume| shoal_rpc::VolumeStanding { volume, ..shoal_rpc::VolumeStanding::default() });
    let mut unneeded = Holdings::default();
    while volumes.len() + images.len() + standings.len() > 0 {
        let request = shoal_rpc::Holdings {
            volumes: volumes.by_ref().take(Holdings::MAX_PER_REQUEST).collect(),
            images: images.by_ref().take(Holdings::MAX_PER_REQUEST).collect(),
            standings: standings.by_ref().take(Holdings::MAX_STANDINGS).collect(),
        };
        let response = call_leader(config, TIMEOUT, |mut leader| {
            let request = request.clone();
            async move { leader.find_unneeded(request).await }
        });
        let response = response.await?;
        unneeded.volumes.extend(response.volumes);
        unneeded.images.extend(response.images);
        for shoal_rpc::VolumeStanding { volume, service, current_node } in response.standings {
            let standing = if !current_node.is_empty() {
                VolumeStanding::Elsewhere(current_node)
            } else if !service.is_empty() {
                VolumeStanding::Mounted(service)
            } else {
                VolumeStanding::Free
            };
            unneeded.standings.insert(volume, standing);
        }
    }
    Ok(unneeded)
}
