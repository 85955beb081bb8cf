//! The lock of a container's state, which shows whether anybody waits for it.

use tokio::sync::{Mutex, MutexGuard, watch};

#[derive(Default)]
pub(crate) struct StateLock {
    state: Mutex<()>,
    /// Number of callers that wait.
    waiting: watch::Sender<usize>,
}

impl StateLock {
    pub(crate) async fn lock(&self) -> MutexGuard<'_, ()> {
        if let Ok(free) = self.state.try_lock() {
            return free;
        }
        let _waiting = Waiting::new(&self.waiting);
        self.state.lock().await
    }

    /// Number of callers that wait, updated on each change.
    pub(crate) fn waiting(&self) -> watch::Receiver<usize> {
        self.waiting.subscribe()
    }
}

/// Counts a caller while it waits, also if it is cancelled.
struct Waiting<'a>(&'a watch::Sender<usize>);

impl<'a> Waiting<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn only_callers_that_still_wait_are_counted() {
        let lock = StateLock::default();
        let held = lock.lock().await;
        let mut waiting = lock.waiting();
        assert_eq!(*waiting.borrow(), 0);
        let cancelled = timeout(Duration::from_millis(10), lock.lock());
        let (cancelled, seen) =
            tokio::join!(cancelled, async { waiting.wait_for(|count| *count == 1).await.is_ok() });
        assert!(cancelled.is_err() && seen);
        assert_eq!(*lock.waiting().borrow(), 0);
        drop(held);
        drop(lock.lock().await);
    }
}
