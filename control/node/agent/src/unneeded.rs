//! Asks the leader which volumes and images this node may prune.
use crate::session::{SessionConfig, call_leader};
use anyhow::Result;
use shoal_model::Holdings;
use std::time::Duration;

/// How long a prune waits for a leader. It is enough for an election.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn find(config: &SessionConfig, held: Holdings) -> Result<Holdings> {
    let mut volumes = held.volumes.into_iter();
    let mut images = held.images.into_iter();
    let mut unneeded = Holdings::default();
    while volumes.len() + images.len() > 0 {
        let request = shoal_rpc::Holdings {
            volumes: volumes.by_ref().take(Holdings::MAX_PER_REQUEST).collect(),
            images: images.by_ref().take(Holdings::MAX_PER_REQUEST).collect(),
        };
        let response = call_leader(config, TIMEOUT, |mut leader| {
            let request = request.clone();
            async move { leader.find_unneeded(request).await }
        });
        let response = response.await?;
        unneeded.volumes.extend(response.volumes);
        unneeded.images.extend(response.images);
    }
    Ok(unneeded)
}
