//! Checks that a caller is a manager now.
use shoal_identity::Peer;
use tonic::{Request, Status};

/// The managers that a node knows.
pub trait KnownManagers: Send + Sync + 'static {
    /// Whether the node with this id is a manager now. The certificate of a former manager is valid
    /// for some time.
    fn is_manager(&self, node_id: &str) -> bool;
}

/// Refuses a request unless it comes from one of the managers.
///
/// # Errors
/// The refusal.
pub fn check_caller<T>(managers: &dyn KnownManagers, request: &Request<T>) -> Result<(), Status> {
    let caller = Peer::of(request)?.node()?.node_id.clone();
    if managers.is_manager(&caller) {
        return Ok(());
    }
    Err(Status::permission_denied(format!("node {caller} is not a manager that this node knows")))
}
