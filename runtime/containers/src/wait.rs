//! Waits for the end or the removal of a container. A wait runs no task and can be cancelled.

use crate::error::RuntimeError;
use crate::info::{ContainerState, ExitStatus};
use crate::lifecycle::Lifecycle;
use crate::runtime::Runtime;
use shoal_common::boxed;

/// What [`Runtime::wait_for`] waits for. A removal ends every wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitCondition {
    /// The container does not run. This is already so for a container that was never started. A
    /// container that will be restarted after a delay counts as running until its next end.
    NotRunning,
    /// The next end, even if the container does not run now.
    NextExit,
    /// The removal of the container.
    Removed,
}

impl WaitCondition {
    /// Whether this condition is met. `ends` is the number of ended runs when the wait began.
    fn is_met(self, life: &Lifecycle, ends: u64) -> bool {
        let ended = life.ends != ends;
        life.removed
            || match self {
                WaitCondition::NotRunning => ended || !(life.running() || life.restarting),
                WaitCondition::NextExit => ended,
                WaitCondition::Removed => false,
            }
    }
}

impl Runtime {
    /// Waits until a container has ended and returns its exit status. Returns at once if it has
    /// already ended. For a container that was never started, waits until it was started and has
    /// ended.
    #[boxed]
    pub async fn wait(&self, reference: &str) -> Result<ExitStatus, RuntimeError> {
        let mut life = self.shared.find(reference)?.life.subscribe();
        let ended = |l: &Lifecycle| matches!(l.state, ContainerState::Exited(_)) || l.removed;
        let state = life.wait_for(ended).await.map(|l| l.state.clone());
        match state {
            Ok(ContainerState::Exited(status)) => Ok(status),
            _ => Err(RuntimeError::NotFound { reference: reference.to_owned() }),
        }
    }

    /// Waits until a condition is met and returns the exit status of the last run. The state is
    /// read now: the future only waits. So an end between this call and the first poll of the
    /// future is not missed.
    pub fn wait_for(
        &self,
        reference: &str,
        condition: WaitCondition,
    ) -> Result<impl Future<Output = Result<ExitStatus, RuntimeError>> + Send + use<>, RuntimeError>
    {
        let mut life = self.shared.find(reference)?.life.subscribe();
        let ends = life.borrow_and_update().ends;
        let reference = reference.to_owned();
        Ok(async move {
            let met = life.wait_for(|life| condition.is_met(life, ends)).await;
            let status = met.map(|life| life.exit_status());
            // Fails only if the runtime was dropped.
            status.map_err(|_| RuntimeError::NotFound { reference })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::tests::{exited, recovered};

    /// Which conditions are met: not running, next exit, removed.
    fn met(life: &Lifecycle, ends: u64) -> [bool; 3] {
        [WaitCondition::NotRunning, WaitCondition::NextExit, WaitCondition::Removed]
            .map(|condition| condition.is_met(life, ends))
    }

    #[test]
    fn each_condition_is_met_by_its_own_change() {
        let mut life = Lifecycle::created();
        assert_eq!(met(&life, 0), [true, false, false]);
        life.apply(recovered(ContainerState::Running));
        assert_eq!(met(&life, 0), [false; 3]);
        life.apply(recovered(exited(0)));
        assert_eq!(met(&life, 0), [true, true, false]);
        assert_eq!(met(&life, 1), [true, false, false], "a wait that began after the end");
        life.restarting = true;
        assert_eq!(met(&life, 0), [true, true, false], "the end is the answer");
        assert_eq!(met(&life, 1), [false; 3], "a container between two runs counts as running");
        life.removed = true;
        assert_eq!(met(&life, 1), [true; 3]);
    }
}
