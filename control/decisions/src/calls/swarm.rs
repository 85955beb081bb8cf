//! Calls on the cluster's settings.
use shoal_model::{Cluster, Rotations, docker};

/// Whether the managers' stores are locked with an unlock key (`autolock`).
pub fn locks(spec: &docker::SwarmSpec) -> bool {
    spec.encryption_config.as_ref().and_then(|e| e.auto_lock_managers) == Some(true)
}

/// Replaces the tokens and the key that `rotate` names. Afterwards the cluster has an unlock key
/// exactly if its specification [`locks`].
pub fn rotate_credentials(
    cluster: &mut Cluster,
    rotate: Rotations,
    mut new_token: impl FnMut() -> String,
    new_key: impl FnOnce() -> String,
) {
    if rotate.worker_token {
        cluster.join_tokens.worker = new_token();
    }
    if rotate.manager_token {
        cluster.join_tokens.manager = new_token();
    }
    if !locks(&cluster.spec) {
        cluster.unlock_key = None;
    } else if rotate.unlock_key || cluster.unlock_key.is_none() {
        cluster.unlock_key = Some(new_key());
    }
}
