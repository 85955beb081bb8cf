//! Runs a task's `post_start` and `pre_stop` commands in its container.
use super::{Order, RunnerContext, Stop, failed, stop_requested};
use shoal_containers::{ExecSpec, RuntimeError};
use shoal_model::{
    Task, TaskState,
    hooks::{Hook, HookPoint},
};
use std::time::Duration;
use tokio::{sync::watch, time::timeout};

/// A task that is killed without a grace period still has this long for its hooks.
const MIN_PRE_STOP_TIME: Duration = Duration::from_secs(10);
/// A hook can notice its container's end this long before the shim reports it.
const EXIT_DELAY: Duration = Duration::from_secs(3);
/// The exit code of a hook that the kernel kills with its container.
const KILLED: i32 = 128 + 9;
/// Docker's message for the state.
const STARTING: &str = "starting";
/// How much of a failed hook's last output is shown, bytes.
const SHOWN_OUTPUT: usize = 300;

#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error("its label is invalid: {0}")]
    Label(#[from] serde_json::Error),
    #[error("{0}")]
    Start(#[from] RuntimeError),
    #[error("non-zero exit ({code}): {output}")]
    Exit { code: i32, output: String },
    #[error("the container's shim has ended")]
    Lost,
}

impl HookError {
    fn may_follow_exit(&self) -> bool {
        match self {
            HookError::Label(_) => false,
            HookError::Exit { code, .. } => *code == KILLED,
            HookError::Start(_) | HookError::Lost => true,
        }
    }
}

/// The message of a task whose container starts. Clients wait while it names the hooks.
pub(super) fn starting_message(task: &Task) -> &'static str {
    if has_post_start(task) { "its post_start hooks have not finished yet" } else { STARTING }
}

fn has_post_start(task: &Task) -> bool {
    HookPoint::PostStart.hooks(&task.spec).is_ok_and(|hooks| !hooks.is_empty())
}

impl RunnerContext {
    /// A task whose hook fails is not set up, so it fails too.
    pub(super) async fn run_post_start(
        &self,
        task: &Task,
        container: &str,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        let outcome = tokio::select! {
            biased;
            outcome = self.run_hooks(task, container, HookPoint::PostStart) => outcome,
            () = stop_requested(orders) => return Err(Stop::Requested),
        };
        let Err(error) = outcome else {
            if has_post_start(task) {
                self.report(&task.id, TaskState::Starting, STARTING, None, None);
            }
            return Ok(());
        };
        // The exit of an ended container says more than the hook that ended with it.
        let delay = if error.may_follow_exit() { EXIT_DELAY } else { Duration::ZERO };
        if timeout(delay, self.runtime.wait(container)).await.is_ok() {
            tracing::debug!(task = task.id, %error, "the container has ended before its hooks");
            return Ok(());
        }
        self.stop(Some(container)).await;
        Err(failed(format!("a post_start hook has failed: {error}")))
    }

    /// The task stops whatever its hooks do. `grace` replaces the container's grace period.
    pub(super) async fn run_pre_stop(&self, task: &Task, container: &str, grace: Option<Duration>) {
        let Ok(info) = self.runtime.inspect(container) else { return };
        let limit = grace.unwrap_or(info.spec.stop_grace).max(MIN_PRE_STOP_TIME);
        match timeout(limit, self.run_hooks(task, container, HookPoint::PreStop)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(task = task.id, %error, "a pre_stop hook has failed"),
            Err(_) => tracing::warn!(task = task.id, ?limit, "a pre_stop hook has timed out"),
        }
    }

    async fn run_hooks(
        &self,
        task: &Task,
        container: &str,
        point: HookPoint,
    ) -> Result<(), HookError> {
        for Hook { command, env, user, working_dir } in point.hooks(&task.spec)? {
            tracing::debug!(task = task.id, ?point, "running a hook");
            let spec = ExecSpec { cmd: command, env, user, working_dir, ..ExecSpec::default() };
            let mut session = self.runtime.exec(container, spec).await?;
            let mut tail: Vec<u8> = Vec::new();
            while let Some((_, bytes)) = session.output.recv().await {
                tail.extend(bytes);
                tail.drain(..tail.len().saturating_sub(SHOWN_OUTPUT));
            }
            let code = session.exit.await.map_err(|_| HookError::Lost)?;
            if code != 0 {
                let output = String::from_utf8_lossy(&tail).trim().to_owned();
                return Err(HookError::Exit { code, output });
            }
        }
        Ok(())
    }
}
