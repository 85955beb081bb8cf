//! Restarts tasks that have panicked, because a manager cannot work without them.
use shoal_common::{boxed, has_panicked};
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Pause before a task is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Starts tasks that end with `stop`.
pub(crate) struct Supervisor<'a> {
    pub(crate) tasks: &'a TaskTracker,
    pub(crate) stop: &'a CancellationToken,
}

impl Supervisor<'_> {
    /// Runs a task until it returns or `stop` is cancelled. A task that panics is started again,
    /// with the same context.
    pub(crate) fn start<T, F>(
        &self,
        purpose: &'static str,
        context: T,
        run: impl Fn(T, CancellationToken) -> F + Send + 'static,
    ) where
        T: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = self.stop.clone();
        let start = move || run(context.clone(), stop.clone());
        let stop = self.stop.clone();
        self.tasks.spawn(boxed(async move {
            while has_panicked(start()).await && !stop.is_cancelled() {
                tracing::error!(purpose, "a task of the leader has panicked; restarting it");
                if stop.run_until_cancelled(sleep(RESTART_DELAY)).await.is_none() {
                    return;
                }
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    #[tokio::test(start_paused = true)]
    async fn a_task_that_panics_is_restarted_until_it_returns_or_is_stopped() {
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let supervisor = Supervisor { tasks: &tasks, stop: &stop };
        let starts = Arc::<AtomicUsize>::default();
        let panic_until = |count: usize| {
            move |starts: Arc<AtomicUsize>, _: CancellationToken| async move {
                let number = starts.fetch_add(1, Ordering::Relaxed);
                assert!(number >= count, "a panic that the test wants");
            }
        };
        supervisor.start("a test", starts.clone(), panic_until(1));
        tasks.close();
        tasks.wait().await;
        assert_eq!(starts.load(Ordering::Relaxed), 2);
        supervisor.start("a test", starts.clone(), panic_until(usize::MAX));
        sleep(RESTART_DELAY / 2).await;
        stop.cancel();
        tasks.wait().await;
        assert_eq!(starts.load(Ordering::Relaxed), 3);
    }
}
