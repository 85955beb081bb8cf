//! Detects a manager that no longer answers heartbeats.
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

/// Returns when nothing was received for `timeout_now`, which may change meanwhile. Returns that
/// time.
pub(crate) async fn no_answer(
    last_received: watch::Receiver<Instant>,
    timeout_now: impl Fn() -> Duration,
) -> Duration {
    loop {
        let last = *last_received.borrow();
        let deadline = last + timeout_now();
        sleep_until(deadline).await;
        if *last_received.borrow() != last {
            continue;
        }
        // If this task ran late, so does the one that reads the manager's response.
        sleep(deadline.elapsed().min(timeout_now())).await;
        let timeout_now = timeout_now();
        if *last_received.borrow() == last && last.elapsed() >= timeout_now {
            return timeout_now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use tokio::time::{advance, timeout};

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn only_a_manager_that_sends_nothing_times_out() {
        let last_received = watch::Sender::new(Instant::now());
        let began = Instant::now();
        let answers = async {
            for _ in 0..6 {
                sleep(50 * MS).await;
                last_received.send_replace(Instant::now());
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = answers => unreachable!(),
            after = no_answer(last_received.subscribe(), || 200 * MS) => assert_eq!(after, 200 * MS),
        }
        assert!(began.elapsed() >= 500 * MS, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_that_grows_meanwhile_applies() {
        let last_received = watch::Sender::new(Instant::now());
        let timeout_ms = AtomicU64::new(50);
        let present = || Duration::from_millis(timeout_ms.load(Ordering::Relaxed));
        let mut timed_out = std::pin::pin!(no_answer(last_received.subscribe(), present));
        assert!(timeout(10 * MS, timed_out.as_mut()).await.is_err());
        timeout_ms.store(300, Ordering::Relaxed);
        assert!(timeout(100 * MS, timed_out.as_mut()).await.is_err());
        assert_eq!(timed_out.await, 300 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_stalled_reads_its_messages_before_it_gives_up() {
        let last_received = watch::Sender::new(Instant::now());
        let mut timed_out = std::pin::pin!(no_answer(last_received.subscribe(), || 200 * MS));
        assert!(timeout(10 * MS, timed_out.as_mut()).await.is_err());
        advance(5_000 * MS).await;
        assert!(timeout(100 * MS, timed_out.as_mut()).await.is_err());
        let read = Instant::now();
        last_received.send_replace(read);
        timed_out.await;
        assert_eq!(read.elapsed(), 200 * MS);
    }
}
