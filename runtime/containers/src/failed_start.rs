//! What is remembered of a start that failed.
//!
//! As in Docker, the container keeps the times of its last run, and has exit code and error of the
//! failed start. A container that has never run still counts as created.

use shoal_common::boxed;
use std::sync::Arc;

use chrono::Utc;

use crate::disk::write_json;
use crate::error::RuntimeError;
use crate::info::{ContainerInfo, ContainerState, ExitStatus, Started};
use crate::lifecycle::Recovered;
use crate::runtime::{Runtime, blocking};

/// Exit code of a failed start without a code of its own (Docker's value).
const UNKNOWN: i32 = 128;

impl Runtime {
    /// Records that a container could not be started. `before` is its state before the attempt,
    /// `code` is 126 or 127 if its program cannot be executed. Does nothing if the container runs.
    ///
    /// # Errors
    /// If the container was removed, or its files cannot be written.
    #[boxed]
    pub async fn record_failed_start(
        &self,
        before: &ContainerInfo,
        code: Option<i32>,
        error: String,
    ) -> Result<(), RuntimeError> {
        let container = self.shared.find(&before.id)?;
        let _busy = container.busy.lock().await;
        container.check_kept()?;
        if container.running() {
            return Ok(());
        }
        let (status, started) = outcome(before, code, error);
        let found = Recovered {
            state: ContainerState::Exited(status.clone()),
            started: started.clone(),
            paused: false,
        };
        let it = Arc::clone(&container);
        blocking(move || {
            // In this order, since a start record without an exit status means a lost shim.
            it.dirs.write_exit(&status)?;
            started.map_or(Ok(()), |started| write_json(&it.dirs.started(), &started))
        })
        .await?;
        container.life.send_modify(|life| life.apply(found));
        Ok(())
    }
}

/// The exit status after a failed start, and the start record of the last run.
fn outcome(
    before: &ContainerInfo,
    code: Option<i32>,
    error: String,
) -> (ExitStatus, Option<Started>) {
    let last = match &before.state {
        ContainerState::Exited(status) => Some(status),
        _ => None,
    };
    let last_code = last.map(|status| status.code).filter(|code| *code != 0);
    let status = ExitStatus {
        code: code.or(last_code).unwrap_or(UNKNOWN),
        signal: None,
        oom: last.is_some_and(|status| status.oom),
        oom_kills: 0,
        error: Some(error),
        finished_at: last.map_or_else(Utc::now, |status| status.finished_at),
    };
    // The process has ended, so its id is of no use any more.
    let started =
        before.started_at.map(|started_at| Started { pid: 0, started_at, last_end: None });
    (status, started)
}
