//! Changes the data format on all managers, and keeps out those that cannot read it.
//!
//! A manager of format 6 stops at a log entry with a record. So after a change of the format each
//! manager writes a snapshot and purges its log ([`crate::compaction`]): then its files have the new
//! format alone.

use crate::{RaftCall, Store, StoreError, TransportError, wire};
use openraft::LogIdOptionExt as _;
use serde::{Deserialize, Serialize};
use shoal_common::boxed;
use shoal_model::{DataFormat, State};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout for a manager's answer, which may need a new connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a manager may take to rewrite its files.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between two questions meanwhile.
const PAUSE: Duration = Duration::from_millis(50);

/// Why the format was not changed, or not on all disks. Managers are named by their host names.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// It refuses the question, or names an earlier format.
    #[error("manager {0} has an earlier version, or its store has stopped")]
    Earlier(String),
    /// Its version is not known.
    #[error("manager {0} does not respond: bring it back, or demote it")]
    Silent(String),
    /// These kinds of records would be lost.
    #[error("data format 6 cannot keep the cluster's {0}: remove them first")]
    Kinds(String),
    /// The state has the format, but one manager's files may not.
    #[error("manager {0} has not rewritten its files yet: repeat the command")]
    Unfinished(String),
}

/// The answer to [`RaftCall::Format`].
#[derive(Serialize, Deserialize)]
pub(crate) struct FormatReport {
    /// The newest format that the manager reads.
    newest: u32,
    /// Its log has no entry before this index.
    log_start: u64,
}

impl Store {
    /// Migrates the state, and returns when the files of all managers have that format. Only on the
    /// leader, and only while all managers answer.
    #[boxed]
    pub async fn set_format(&self, to: DataFormat) -> Result<(), StoreError> {
        let _no_new_manager = self.membership_lock().await;
        self.barrier().await?;
        let members = self.members();
        let stays_earlier = to == DataFormat::V6 && self.read(State::format) == to;
        for member in &members {
            match self.ask_format(&member.node_id, &member.addr).await {
                Ok(_) => {}
                Err(FormatError::Earlier(_)) if stays_earlier => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        let kinds = self.read(|state| Vec::from_iter(state.kinds_beyond_format_6()).join(", "));
        if to == DataFormat::V6 && !kinds.is_empty() {
            return Err(FormatError::Kinds(kinds).into());
        }
        self.propose(vec![self.read(|state| state.migration(to))]).await?;
        for member in &members {
            let is_done = |report: FormatReport| report.log_start >= self.format_start();
            let rewritten = async {
                while !self.ask_format(&member.node_id, &member.addr).await.is_ok_and(is_done) {
                    sleep(PAUSE).await;
                }
            };
            if timeout(REWRITE_TIMEOUT, rewritten).await.is_err() {
                return Err(FormatError::Unfinished(self.name_of(&member.node_id)).into());
            }
        }
        Ok(())
    }

    /// The index from which the log has the present format. It rises with each migration, and is 0
    /// if there was none since the store was opened.
    pub fn format_start(&self) -> u64 {
        self.0.replica.format_start()
    }

    /// Checks that a manager that wants to join reads the present format.
    #[boxed]
    pub async fn check_format_of(&self, node_id: &str, addr: &str) -> Result<(), FormatError> {
        if self.read(State::format) > DataFormat::V6 {
            self.ask_format(node_id, addr).await?;
        }
        Ok(())
    }

    pub(crate) fn format_report(&self) -> FormatReport {
        let log_start = self.raft().metrics().borrow().purged.next_index();
        FormatReport { newest: DataFormat::NEWEST.into(), log_start }
    }

    /// Fails unless the manager reads the newest format. It is asked itself, since what the state
    /// says of its node may be from before a return to an earlier version.
    async fn ask_format(&self, node_id: &str, addr: &str) -> Result<FormatReport, FormatError> {
        if node_id == self.node_id() {
            return Ok(self.format_report());
        }
        let request = wire::encode(&self.0.node_id).expect("an id is plain text");
        let call = self.network().transport.call(node_id, addr, RaftCall::Format, request);
        let report = match timeout(ANSWER_TIMEOUT, call).await {
            Ok(Ok(answer)) => wire::decode::<FormatReport>(&answer).ok(),
            Ok(Err(TransportError::Refused(_))) => None,
            Ok(Err(TransportError::Unreachable(_))) | Err(_) => {
                return Err(FormatError::Silent(self.name_of(node_id)));
            }
        };
        let report = report.filter(|report| report.newest >= u32::from(DataFormat::NEWEST));
        report.ok_or_else(|| FormatError::Earlier(self.name_of(node_id)))
    }

    fn name_of(&self, node_id: &str) -> String {
        self.read(|state| {
            let described = state.nodes.get(node_id).and_then(|node| node.description.as_ref());
            described.map_or(node_id, |own| own.hostname.as_str()).to_owned()
        })
    }
}
