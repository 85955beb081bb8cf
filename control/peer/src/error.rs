//! Errors of calls to another node.
use shoal_identity::{CONNECT_TIMEOUT, IdentityError};
use tonic::{Code, Status};

/// Why a call of a node's service has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// There is no connection to the node.
    #[error("{}", failure(.0))]
    Connect(IdentityError),
    /// The node has refused.
    #[error("{}", refusal(.0))]
    Refused(#[from] Status),
    /// The node has not answered in time.
    #[error("it did not answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    /// The node's answer is malformed.
    #[error("its answer cannot be read: {0}")]
    Malformed(#[from] serde_json::Error),
}

impl From<IdentityError> for ConnectError {
    fn from(error: IdentityError) -> ConnectError {
        ConnectError::Connect(error)
    }
}

/// The texts of `IdentityError` speak of a manager, and the other node may be a worker.
fn failure(error: &IdentityError) -> String {
    match error {
        IdentityError::Connect { addr, reason } | IdentityError::Busy { addr, reason } => {
            format!("cannot connect to {addr}: {reason}")
        }
        other => other.to_string(),
    }
}

fn refusal(status: &Status) -> &str {
    match status.code() {
        // Its services are checked by name before they are looked up.
        Code::Unimplemented | Code::PermissionDenied
            if status.message().contains("no such method") =>
        {
            "it has an earlier version, which does not serve this request"
        }
        _ => status.message(),
    }
}
