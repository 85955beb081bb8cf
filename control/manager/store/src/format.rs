//! Migrates the state to the newest data format.

use crate::{Store, StoreError};
use serde::Serialize;
use shoal_model::{DataFormat, State};

/// The answer to [`RaftCall::Format`](crate::RaftCall::Format).
#[derive(Serialize)]
pub(crate) struct FormatReport {
    /// The newest format that the manager reads.
    newest: u32,
    /// After a migration, the caller waits until this index has passed the migration's own.
    log_start: u64,
}

impl FormatReport {
    /// There is nothing to wait for, because every supported release reads a log with both formats.
    pub(crate) const OWN: FormatReport =
        FormatReport { newest: DataFormat::NEWEST as u32, log_start: u64::MAX };
}

impl Store {
    /// Gives the state the newest format, unless it has it. Only on the leader. The previous release
    /// reads that format too, so a majority of the managers is enough, as for any other change.
    pub async fn migrate(&self) -> Result<(), StoreError> {
        if self.read(State::format) < DataFormat::NEWEST {
            self.propose(vec![self.read(|state| state.migration(DataFormat::NEWEST))]).await?;
        }
        Ok(())
    }
}
