//! Runs the tasks without which the node does not work.
use crate::{Boxed, boxed, has_panicked};
use std::time::Duration;
use tokio::time::sleep;

/// Pause before a task is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs a task until it returns. One that panics is started again, with the same context.
pub fn supervised<T: Clone + Send + 'static, F: Future<Output = ()> + Send + 'static>(
    purpose: &'static str,
    context: T,
    run: impl Fn(T) -> F + Send + 'static,
) -> Boxed<'static, ()> {
    restarting(purpose, Box::new(move || boxed(run(context.clone()))))
}

fn restarting(
    purpose: &'static str,
    start: Box<dyn Fn() -> Boxed<'static, ()> + Send>,
) -> Boxed<'static, ()> {
    boxed(async move {
        while has_panicked(start()).await {
            tracing::error!(purpose, "a task of this node has panicked; restarting it");
            sleep(RESTART_DELAY).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    };

    #[tokio::test]
    async fn a_task_that_panics_is_started_again_and_one_that_returns_is_not() {
        let starts = Arc::new(AtomicU32::new(0));
        supervised("a test", Arc::clone(&starts), |starts| async move {
            assert!(starts.fetch_add(1, Relaxed) > 0, "the first one panics");
        })
        .await;
        assert_eq!(starts.load(Relaxed), 2);
    }
}
