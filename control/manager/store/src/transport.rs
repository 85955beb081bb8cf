//! The interface through which the store calls other managers.

use shoal_common::boxed;
use std::{error::Error, fmt};

/// Bytes of the largest request or answer that a [`Transport`] must carry.
pub const MAX_CALL_BYTES: usize = 4 << 20;

/// The kind of a call. Only the store interprets the bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RaftCall {
    /// Log entries, or none as the leader's heartbeat.
    Append,
    /// A heartbeat of a leader whose openraft task waits for a disk.
    Heartbeat,
    /// A candidate asks whether it would get a vote.
    PreVote,
    /// A candidate asks for a vote.
    Vote,
    /// The leader asks a follower to call an election at once.
    TransferLeadership,
    /// A piece of a snapshot.
    Snapshot,
    /// Measures the round trip, and keeps the connection open.
    Ping,
    /// Asks which data formats a manager reads. Only a 0.7.0 leader sends it, and it admits no
    /// manager without an answer.
    Format,
}

impl RaftCall {
    /// All calls.
    pub const ALL: [RaftCall; 8] = [
        RaftCall::Append,
        RaftCall::Heartbeat,
        RaftCall::PreVote,
        RaftCall::Vote,
        RaftCall::TransferLeadership,
        RaftCall::Snapshot,
        RaftCall::Ping,
        RaftCall::Format,
    ];

    /// Its name on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            RaftCall::Append => "append",
            RaftCall::Heartbeat => "alive",
            RaftCall::PreVote => "ask",
            RaftCall::Vote => "vote",
            RaftCall::TransferLeadership => "take-over",
            RaftCall::Snapshot => "snapshot",
            RaftCall::Ping => "ping",
            RaftCall::Format => "format",
        }
    }

    /// The call with that name.
    pub fn named(name: &str) -> Option<RaftCall> {
        RaftCall::ALL.into_iter().find(|call| call.as_str() == name)
    }
}

impl fmt::Display for RaftCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Carries calls to the stores of other managers. The receiving side passes them to
/// [`crate::Store::handle`] and returns its answer.
#[boxed]
pub trait Transport: Send + Sync + 'static {
    /// Calls the store of the manager `node_id` at `addr` (host and port), and returns its answer.
    /// It must reach exactly this node or fail. The caller sets the deadline and drops the future.
    /// That must not end a connection, nor the attempt to open one.
    async fn call(
        &self,
        node_id: &str,
        addr: &str,
        call: RaftCall,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError>;
}

/// Why a call was not answered.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The manager could not be reached. The store tries again after a pause.
    #[error("the manager cannot be reached")]
    Unreachable(#[source] Box<dyn Error + Send + Sync>),
    /// The manager refused the call, or its answer could not be decoded.
    #[error("the manager refused the call: {0}")]
    Refused(String),
}

/// Reaches no other manager: for a single manager.
pub struct NoTransport;

#[boxed]
impl Transport for NoTransport {
    async fn call(
        &self,
        node_id: &str,
        addr: &str,
        call: RaftCall,
        _request: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        let reason =
            format!("{call} to {node_id} at {addr}: this manager has no transport to others");
        Err(TransportError::Unreachable(reason.into()))
    }
}
