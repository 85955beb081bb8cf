//! A container's lifecycle, as the daemon sees it. Has no side effects.
//!
//! ```text
//!           start             pause
//! created ────────▶ running ◀───────▶ paused
//!                    ▲   │   unpause
//!              start │   │ end
//!                    │   ▼
//!                   exited ◀────────▶ restarting (will be started after a delay)
//! ```

use chrono::{DateTime, Utc};

use crate::info::{ContainerState, ExitStatus, Started};
use crate::oom::OomKills;

/// What a container's files and cgroup say about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recovered {
    pub(crate) state: ContainerState,
    pub(crate) started: Option<Started>,
    /// Whether its processes are frozen.
    pub(crate) paused: bool,
}

/// A container's lifecycle state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lifecycle {
    pub(crate) state: ContainerState,
    pub(crate) started: Option<Started>,
    /// Whether its processes are frozen.
    pub(crate) paused: bool,
    /// Whether its first process has ended, and its shim only delivers the last output.
    pub(crate) ending: bool,
    /// Whether it has ended and will be started again after a delay.
    pub(crate) restarting: bool,
    /// Number of runs that have ended since the daemon was started.
    pub(crate) ends: u64,
    /// Exit status of the last run, or of a failed start after it.
    last: Option<ExitStatus>,
    /// The kills of its present or last run that were noticed while it ran.
    pub(crate) oom_kills: OomKills,
    /// Whether it was removed.
    pub(crate) removed: bool,
}

impl Lifecycle {
    /// The state of a container that was never started.
    pub(crate) fn created() -> Self {
        Self {
            state: ContainerState::Created,
            started: None,
            paused: false,
            ending: false,
            restarting: false,
            ends: 0,
            last: None,
            oom_kills: OomKills::default(),
            removed: false,
        }
    }

    /// Changes to a recovered state.
    pub(crate) fn apply(&mut self, recovered: Recovered) {
        let Recovered { state, started, paused } = recovered;
        if let ContainerState::Exited(status) = &state {
            if self.running() {
                self.ends += 1;
            }
            self.last = Some(status.clone());
        }
        if state == ContainerState::Running && !self.running() {
            self.oom_kills = OomKills::default();
        }
        (self.state, self.started, self.paused) = (state, started, paused);
        (self.ending, self.restarting) = (false, false);
    }

    pub(crate) fn running(&self) -> bool {
        self.state == ContainerState::Running
    }

    /// When its process last ended. While it runs, this is the end of the run before.
    pub(crate) fn finished_at(&self) -> Option<DateTime<Utc>> {
        let started = self.started.as_ref()?;
        match &self.state {
            ContainerState::Exited(status) => Some(status.finished_at),
            _ => started.last_end,
        }
    }

    /// Exit status of the last run. As in Docker, the code is 0 if there was none.
    pub(crate) fn exit_status(&self) -> ExitStatus {
        self.last.clone().unwrap_or(ExitStatus {
            code: 0,
            signal: None,
            oom: false,
            oom_kills: 0,
            error: None,
            finished_at: DateTime::UNIX_EPOCH,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A recovered state without details.
    pub(crate) fn recovered(state: ContainerState) -> Recovered {
        Recovered { state, started: None, paused: false }
    }

    /// The state after an end with this exit code.
    pub(crate) fn exited(code: i32) -> ContainerState {
        ContainerState::Exited(ExitStatus { code, ..Lifecycle::created().exit_status() })
    }

    #[test]
    fn an_end_is_counted_and_a_failed_start_is_not() {
        let mut life = Lifecycle::created();
        assert_eq!(life.exit_status().code, 0);
        life.apply(recovered(exited(127)));
        assert_eq!((life.ends, life.exit_status().code), (0, 127));
        life.apply(recovered(ContainerState::Running));
        life.ending = true;
        life.apply(recovered(exited(3)));
        assert_eq!((life.ends, life.exit_status().code, life.ending), (1, 3, false));
    }

    #[test]
    fn a_start_ends_the_delay_before_it() {
        let mut life = Lifecycle::created();
        life.apply(recovered(exited(1)));
        life.restarting = true;
        life.apply(recovered(ContainerState::Running));
        assert!(life.running() && !life.restarting);
        assert_eq!(life.exit_status().code, 1, "the status of the last run stays");
    }
}
