//! Threads for work whose pace a client or another host sets.

use std::io;
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::error::ImageError;

/// Runs blocking work in a thread of its own. The thread starts at once, and continues if the
/// future is dropped.
///
/// For work that reads from a client or another host, or writes to one. It may wait for hours. The
/// number of tokio's threads for blocking work is limited, and containers are started and checked
/// on them. So paused clients must not occupy them.
///
/// # Errors
/// The error of the work, or [`ImageError::Io`] if the host cannot start another thread.
///
/// # Panics
/// Outside a tokio runtime.
pub fn in_own_thread<T, E>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> impl Future<Output = Result<T, E>> + Send + 'static
where
    T: Send + 'static,
    E: From<ImageError> + Send + 'static,
{
    let (done, result) = oneshot::channel();
    let runtime = Handle::current();
    let started = thread::Builder::new().name("transfer".to_owned()).spawn(move || {
        let _context = runtime.enter();
        // Fails if the caller no longer waits for the result.
        let _ = done.send(work());
    });
    async move {
        let failed = |action, source| {
            E::from(ImageError::Io { action, path: "a thread for a transfer".into(), source })
        };
        if let Err(source) = started {
            return Err(failed("start", source));
        }
        let panicked = |_| Err(failed("finish", io::Error::other("the thread panicked")));
        result.await.unwrap_or_else(panicked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::PATIENCE;
    use std::sync::mpsc;
    use tokio::runtime::Builder;
    use tokio::task::spawn_blocking;
    use tokio::time::timeout;

    #[test]
    fn paused_work_leaves_the_threads_for_blocking_work_to_others() {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).max_blocking_threads(1).enable_time().build();
        runtime.unwrap().block_on(async {
            let (release, held) = mpsc::channel::<()>();
            let paused = in_own_thread(move || Ok::<_, ImageError>(held.recv().is_err()));
            let other = timeout(PATIENCE, spawn_blocking(|| 7)).await;
            assert_eq!(other.unwrap().unwrap(), 7);
            drop(release);
            assert!(paused.await.unwrap());
        });
    }

    #[tokio::test]
    async fn an_error_of_the_work_is_returned() {
        let refused = in_own_thread(|| Err::<(), _>(ImageError::Cancelled));
        assert!(matches!(refused.await, Err(ImageError::Cancelled)));
    }
}
