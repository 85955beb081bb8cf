use crate::{
    keys::KeyError,
    transport::RaftCall,
    types::{MAX_NODE_ID, ManagerId, Peer},
};
use openraft::AnyError;
use openraft::error::{CheckIsLeaderError, ClientWriteError, Fatal, ForwardToLeader, RaftError};
use shoal_model::ApplyError;
use std::{error::Error, path::PathBuf, time::Duration};

/// Why the store could not be opened, or a call failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The state refused the proposal; nothing of it was applied.
    #[error(transparent)]
    Refused(#[from] ApplyError),
    /// Another manager leads.
    #[error("this manager does not lead the swarm; node {leader} does")]
    NotLeader {
        /// Node id of the leader.
        leader: String,
    },
    /// No manager leads, or the leader cannot be reached. Docker's text.
    #[error(
        "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too \
         few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
    /// Leadership was lost while a change was in progress.
    #[error(
        "this manager lost its leadership while the change was in progress: the change may or may not \
         have been made, check before you try again"
    )]
    Interrupted,
    /// A new manager did not receive the log in time.
    #[error(
        "manager {node_id} did not receive the cluster's state within {} s: is {addr} reachable from \
         the other managers?",
        .timeout.as_secs()
    )]
    NotCaughtUp {
        /// Its node id.
        node_id: String,
        /// Its address.
        addr: String,
        /// The timeout.
        timeout: Duration,
    },
    /// Docker's text.
    #[error("attempting to demote the last manager of the swarm")]
    LastManager,
    /// Docker's text, and why.
    #[error(
        "can't remove member from the raft: this would result in a loss of quorum ({reachable} of the \
         {voters} managers that would stay are reachable)"
    )]
    QuorumLoss {
        /// Remaining managers that can be reached.
        reachable: usize,
        /// Remaining managers.
        voters: usize,
    },
    /// Leadership could not be transferred.
    #[error("cannot transfer leadership: is another manager reachable and up to date?")]
    NoSuccessor,
    /// Docker's text.
    #[error("can't find manager {node_id} in raft memberlist")]
    NoMember {
        /// The node id asked for.
        node_id: String,
    },
    /// This node was removed from the managers.
    #[error(
        "this node ({node_id}) was removed from the managers; the store in {} cannot be used any more: \
         remove the directory and join the swarm again",
        .dir.display()
    )]
    Removed {
        /// The store's directory.
        dir: PathBuf,
        /// This node's id.
        node_id: String,
    },
    /// A call of another manager is not allowed or cannot be decoded.
    #[error("the call {call} of manager {from} is refused: {reason}")]
    Call {
        /// The caller's node id.
        from: String,
        /// The call.
        call: RaftCall,
        /// What is wrong with it.
        reason: String,
    },
    /// The change does not fit into a log entry.
    #[error("the change is too large: {bytes} bytes, at most {max} are possible")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The bound.
        max: usize,
    },
    /// The store has stopped, by [`crate::Store::shutdown`] or because its disk failed.
    #[error("the store has stopped: {0}")]
    Stopped(String),
    /// Another process has the store open.
    #[error(
        "the store in {} is in use by another process: is a second daemon running with this data \
         root? Stop it, or give this one its own --data-root",
        .dir.display()
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// There is no store in the directory.
    #[error("there is no store in {}: this node is not a manager of a swarm yet", .dir.display())]
    Missing {
        /// The directory.
        dir: PathBuf,
    },
    /// The database is missing or empty, but the files beside it belong to a store.
    #[error(
        "{} is missing or empty, though this node was a manager: restore its directory from a backup; or, if \
         the swarm has other managers, remove the directory and start the daemon again, which joins them \
         with a new one",
        .path.display()
    )]
    Emptied {
        /// The database.
        path: PathBuf,
    },
    /// The log has lost its newest entries.
    #[error(
        "the log in {} has lost its newest entries: number {noted} was on the disk, and it ends before. \
         Restore the directory from a backup; or, if the swarm has other managers, remove it and start the \
         daemon again, which joins them with a new one; or remove {}, to continue without \
         what is lost",
        .dir.display(),
        .note.display()
    )]
    Cut {
        /// The store's directory.
        dir: PathBuf,
        /// Index of the last entry that is known to have been on the disk.
        noted: u64,
        /// The file with this index.
        note: PathBuf,
    },
    /// The directory already has a store.
    #[error(
        "there is a store in {} already: leave the swarm first, or remove the directory",
        .dir.display()
    )]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// The node id is invalid.
    #[error("{0:?} is not a node id: 1 to {MAX_NODE_ID} printable ASCII characters")]
    NodeId(String),
    /// The store belongs to another node.
    #[error(
        "the store in {} belongs to {owner}, not to this node ({node_id}): the node's \
         certificates and its store do not come from the same node",
        .dir.display()
    )]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// This node's id.
        node_id: String,
        /// The owner's id.
        owner: String,
    },
    /// The files cannot be read or written.
    #[error("cannot {action} {}", .path.display())]
    File {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The files are damaged.
    #[error(
        "cannot read the store in {}; restore it from a backup, or remove the directory and join the \
         swarm again",
        .path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Why.
        source: redb::DatabaseError,
    },
    /// Reading or writing an open store failed.
    #[error("reading or writing the store failed")]
    Disk(#[from] DiskError),
    /// The data key is not available.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// openraft refused, with its text.
    #[error("the replicated log: {0}")]
    Raft(String),
}

/// Why reading or writing the files failed.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The database reported an error.
    #[error("the database of the store failed")]
    Database(#[source] Box<redb::Error>),
    /// A file beside the database could not be read or written.
    #[error("cannot {action} {}", .path.display())]
    File {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// A record could not be decrypted.
    #[error(
        "the {what} in {} cannot be read; restore the store from a backup, or remove its directory and \
         join the swarm again",
        .path.display()
    )]
    Sealed {
        /// What it is.
        what: String,
        /// The file that has it.
        path: PathBuf,
        /// What is wrong.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A record could not be decoded.
    #[error("the {what} cannot be decoded: was it written by another version of this binary?")]
    Format {
        /// What it is.
        what: &'static str,
        /// Why.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The database panicked, because it is damaged.
    #[error(
        "the database of the store is damaged ({0}); restore it from a backup, or remove its directory \
         and join the swarm again"
    )]
    Panic(String),
    /// The system refused to start a thread.
    #[error(
        "cannot start a thread for the store: is the limit of processes or of the control group's pids \
         reached?"
    )]
    Thread(#[source] std::io::Error),
    /// The program is ending.
    #[error("the process is shutting down")]
    Ending,
}

impl<E: Into<redb::Error>> From<E> for DiskError {
    fn from(error: E) -> DiskError {
        DiskError::Database(Box::new(error.into()))
    }
}

/// Converts the error with its causes for openraft, which stores only texts.
pub(crate) fn any(error: &DiskError) -> AnyError {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    AnyError::error(text)
}

impl StoreError {
    /// A copy for another proposal of the same log entry.
    pub(crate) fn duplicate(&self) -> StoreError {
        match self {
            StoreError::NotLeader { leader } => StoreError::NotLeader { leader: leader.clone() },
            StoreError::NoLeader => StoreError::NoLeader,
            StoreError::Interrupted => StoreError::Interrupted,
            StoreError::Stopped(reason) => StoreError::Stopped(reason.clone()),
            other => StoreError::Raft(other.to_string()),
        }
    }

    pub(crate) fn raft(error: impl Error) -> StoreError {
        StoreError::Raft(error.to_string())
    }
}

impl From<Fatal<ManagerId>> for StoreError {
    fn from(error: Fatal<ManagerId>) -> StoreError {
        StoreError::Stopped(error.to_string())
    }
}

impl From<RaftError<ManagerId, ClientWriteError<ManagerId, Peer>>> for StoreError {
    fn from(error: RaftError<ManagerId, ClientWriteError<ManagerId, Peer>>) -> StoreError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => to.into(),
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                StoreError::raft(error)
            }
            RaftError::Fatal(error) => error.into(),
        }
    }
}

impl From<RaftError<ManagerId, CheckIsLeaderError<ManagerId, Peer>>> for StoreError {
    fn from(error: RaftError<ManagerId, CheckIsLeaderError<ManagerId, Peer>>) -> StoreError {
        match error {
            RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to)) => to.into(),
            RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)) => StoreError::NoLeader,
            RaftError::Fatal(error) => error.into(),
        }
    }
}

impl From<ForwardToLeader<ManagerId, Peer>> for StoreError {
    fn from(to: ForwardToLeader<ManagerId, Peer>) -> StoreError {
        match to.leader_id {
            Some(leader) => StoreError::NotLeader { leader: leader.into() },
            None => StoreError::NoLeader,
        }
    }
}
