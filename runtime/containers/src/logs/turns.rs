//! Limits the number of threads that read logs.
//!
//! The kernel shares CPU time equally among threads. If each of many readers parsed a long log on a
//! thread of its own, the threads that send and answer heartbeats would get too little of it.

use std::num::NonZero;
use std::sync::Arc;
use std::thread;

use tokio::sync::Semaphore;

use crate::error::RuntimeError;
use crate::runtime::blocking;

/// Runs blocking work on a limited number of threads, in the order of arrival. Clones share the
/// limit.
#[derive(Clone)]
pub(crate) struct Turns(Arc<Semaphore>);

impl Turns {
    pub(crate) fn for_half_of_the_cpus() -> Self {
        Self::new(thread::available_parallelism().map_or(1, NonZero::get).div_ceil(2))
    }

    fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let turn = Arc::clone(&self.0).acquire_owned().await.expect("it is never closed");
        // The work keeps its turn if the caller is cancelled.
        blocking(move || {
            let _turn = turn;
            work()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures_util::future::try_join_all;

    use super::*;

    #[tokio::test]
    async fn all_work_is_done_and_no_more_of_it_at_a_time_than_the_limit() {
        let (turns, running) = (Turns::new(2), Arc::new(AtomicUsize::new(0)));
        let all = (0..40).map(|_| {
            let running = Arc::clone(&running);
            turns.run(move || {
                running.fetch_add(1, Ordering::SeqCst);
                thread::sleep(Duration::from_millis(5));
                Ok(running.fetch_sub(1, Ordering::SeqCst))
            })
        });
        let at_a_time = try_join_all(all).await.unwrap();
        assert!(at_a_time.iter().all(|count| *count <= 2), "{at_a_time:?}");
    }
}
