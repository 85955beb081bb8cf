//! Errors at the start of a manager, and errors of the control API.
pub(crate) use shoal_common::chain;
pub(crate) use shoal_decisions::calls::{invalid, not_found, out_of_sequence, refuse};

use shoal_decisions::calls::apply_error;
use shoal_identity::IdentityError;
use shoal_model::{ControlError, ErrorCode, ErrorKind};
use shoal_store::{BackupError, KeyError, StoreError};
use std::{io::ErrorKind as ErrorKindOfIo, net::SocketAddr};
use tonic::{Code, Status};

/// Why a manager could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The request for a new cluster is invalid.
    #[error(transparent)]
    Request(#[from] ControlError),
    /// The address for the other nodes cannot be listened on.
    #[error(
        "cannot listen on {addr}: {}; choose another --listen-addr, or stop what uses it",
        reason(.source)
    )]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// No thread can be started.
    #[error("cannot start the replicated log's threads: {0}; is a limit of processes reached?")]
    Threads(#[source] std::io::Error),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A certificate or TLS.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The store exists but has no cluster: `swarm init` was interrupted.
    #[error(
        "the store holds no cluster: its creation was interrupted; remove {0} and run swarm init \
         again"
    )]
    NoCluster(String),
    /// The certificate is for another cluster, or not for a manager.
    #[error("the node's certificate is not a manager certificate of this cluster")]
    WrongCertificate,
    /// The only manager of a cluster did not become its leader.
    #[error("the manager did not become the leader of its cluster in time; see the daemon's log")]
    NoLead,
    /// A backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The other managers did not add this one.
    #[error("the swarm's managers did not accept this node as a manager: {0}")]
    NotAdmitted(String),
    /// The other managers have begun to add this one, but did not complete it in time.
    #[error("the swarm's managers have not completed adding this node as a manager: {0}")]
    Unfinished(String),
}

/// Clients look for these words.
fn reason(error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKindOfIo::AddrInUse => "address already in use".to_owned(),
        _ => error.to_string(),
    }
}

impl ManagerError {
    /// Whether the node has no usable store: it was never a manager, an attempt to join was
    /// interrupted, or the other managers have removed it.
    pub fn is_missing_store(&self) -> bool {
        matches!(self, ManagerError::Store(StoreError::Missing { .. } | StoreError::Removed { .. }))
    }

    /// Whether the other managers count this one already, although it could not complete its join.
    /// It has to try again: if it gave up, its vote might be missing for their quorum.
    pub fn is_unfinished(&self) -> bool {
        matches!(self, ManagerError::Unfinished(_))
    }

    /// Whether the port or the store is in use. An earlier manager may be about to release it.
    pub(crate) fn is_in_use(&self) -> bool {
        match self {
            ManagerError::Listen { source, .. } => source.kind() == ErrorKindOfIo::AddrInUse,
            ManagerError::Store(StoreError::InUse { .. }) => true,
            _ => false,
        }
    }

    /// Whether the store is locked and no key was given.
    pub fn is_locked(&self) -> bool {
        matches!(self, ManagerError::Store(StoreError::Key(KeyError::Locked)))
    }

    /// Whether the unlock key is wrong or malformed.
    pub fn is_wrong_key(&self) -> bool {
        let wrong = |e: &KeyError| matches!(e, KeyError::WrongKey | KeyError::NoUnlockKey);
        matches!(self, ManagerError::Store(StoreError::Key(error)) if wrong(error))
    }
}

impl From<ManagerError> for ControlError {
    fn from(error: ManagerError) -> ControlError {
        match error {
            ManagerError::Request(refusal) => refusal,
            ManagerError::Listen { .. } => {
                ControlError::new(ErrorKind::FailedPrecondition, error.to_string())
            }
            other => ControlError::new(ErrorKind::Unknown, chain(&other)),
        }
    }
}

/// Converts an error of the store for the user.
pub(crate) fn from_store(error: StoreError) -> ControlError {
    match error {
        StoreError::Refused(rejected) => apply_error(rejected),
        StoreError::TooLarge { .. } => invalid(error),
        StoreError::NotLeader { .. } | StoreError::NoLeader => no_leader(),
        StoreError::Interrupted => unconfirmed("this manager lost leadership meanwhile"),
        StoreError::Stopped(reason) => {
            unconfirmed(format!("this manager's store has stopped: {reason}"))
        }
        StoreError::NotCaughtUp { .. } => refuse(ErrorKind::Unavailable, error),
        StoreError::LastManager | StoreError::QuorumLoss { .. } => {
            refuse(ErrorKind::FailedPrecondition, error)
        }
        other => refuse(ErrorKind::Unknown, chain(&other)),
    }
}

/// Logs that a task of the leader could not write to the store. The end of a term is no error: the
/// next leader does the work, and a store that fails logs that itself.
pub(crate) fn log_failed_write(error: &StoreError, message: &str) {
    if has_term_ended(error) {
        tracing::info!(error = %chain(error), "{message}");
    } else {
        tracing::error!(error = %chain(error), "{message}");
    }
}

fn has_term_ended(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::NotLeader { .. }
            | StoreError::NoLeader
            | StoreError::Interrupted
            | StoreError::Stopped(_)
    )
}

/// There is no leader. The text and the code are Docker's.
pub(crate) fn no_leader() -> ControlError {
    unavailable(
        "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too \
         few managers are online. Make sure more than half of the managers are online.",
    )
}

/// It is unknown whether a change was made.
pub(crate) fn unconfirmed(why: impl std::fmt::Display) -> ControlError {
    let text =
        format!("the change may or may not have been made ({why}): check before you try again");
    ControlError::new(ErrorKind::Unconfirmed, text)
}

/// There is no leader, but the last one had received the change. Clients look for Docker's words.
pub(crate) fn no_leader_after_change() -> ControlError {
    let unknown = "The change may or may not have been made: check before you try again.";
    unavailable(format!("{} {unknown}", no_leader().message))
}

/// Temporarily unavailable. `text` is used unchanged.
pub(crate) fn unavailable(text: impl Into<String>) -> ControlError {
    ControlError::new(ErrorKind::Unavailable, text)
}

/// Converts an error into a gRPC status.
pub(crate) fn status_of(refusal: &ControlError) -> Status {
    let code = match refusal.kind {
        ErrorKind::InvalidArgument => Code::InvalidArgument,
        ErrorKind::FailedPrecondition => Code::FailedPrecondition,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::AlreadyExists => Code::AlreadyExists,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::Unconfirmed => Code::Aborted,
        ErrorKind::PermissionDenied => Code::PermissionDenied,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::Unimplemented => Code::Unimplemented,
        ErrorKind::Unknown => Code::Unknown,
    };
    // It travels in a header, whose size is limited.
    Status::new(code, shoal_common::shortened(&refusal.message))
}

/// Converts another manager's gRPC status into an error for the user.
pub(crate) fn refused_by(status: &Status) -> ControlError {
    let kind = match status.code() {
        Code::InvalidArgument => ErrorKind::InvalidArgument,
        Code::FailedPrecondition => ErrorKind::FailedPrecondition,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::Unavailable | Code::ResourceExhausted => ErrorKind::Unavailable,
        Code::Aborted => ErrorKind::Unconfirmed,
        Code::Unimplemented => {
            let error = ControlError::new(ErrorKind::Unimplemented, status.message());
            return error.with_code(ErrorCode::LeaderLacksCall);
        }
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::PermissionDenied,
        _ => ErrorKind::Unknown,
    };
    ControlError::new(kind, status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_leadership_ends_the_term_but_a_rejected_write_does_not() {
        let elsewhere = StoreError::NotLeader { leader: "other".to_owned() };
        for error in [elsewhere, StoreError::NoLeader, StoreError::Interrupted] {
            assert!(has_term_ended(&error), "{error}");
        }
        assert!(!has_term_ended(&StoreError::TooLarge { bytes: 2, max: 1 }));
    }
}
