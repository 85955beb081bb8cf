//! Errors of calls to another node.
use shoal_identity::{CONNECT_TIMEOUT, IdentityError};
use tonic::{Code, Status};

/// Why a call of a node's service has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// There is no connection to the node.
    #[error("{}", .0.about_node())]
    Connect(#[from] IdentityError),
    /// The node has refused.
    #[error("{}", refusal(.0))]
    Refused(#[from] Status),
    /// The node has not answered in time.
    #[error("it did not respond within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    /// The node's answer is malformed.
    #[error("its response cannot be read: {0}")]
    Malformed(#[from] serde_json::Error),
}

fn refusal(status: &Status) -> &str {
    if is_unknown_method(status) {
        return "it has an earlier version, which does not serve this request";
    }
    status.message()
}

/// A node's services are checked by name before they are looked up.
fn is_unknown_method(status: &Status) -> bool {
    matches!(status.code(), Code::Unimplemented | Code::PermissionDenied)
        && status.message().contains("no such method")
}
