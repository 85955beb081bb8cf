//! A timeout for calls to another manager that follows the time its answers take.

use openraft::error::NetworkError;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The first timeout, and the lower bound.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Doubles after each expiry, and follows the duration of the last answer. A lost call must be
/// repeated soon, since no write succeeds while half of the managers lag behind. But a slow disk
/// must not receive the same entries again before it can have written them.
pub(crate) struct AdaptiveTimeout {
    current: Mutex<Duration>,
    max: Duration,
}

/// A call was not answered in time.
#[derive(Debug, thiserror::Error)]
#[error("no response to {what} in {after:?}")]
struct Expired {
    what: &'static str,
    after: Duration,
}

/// Returns the answer to `call`, or an error after this time.
pub(crate) async fn within<T>(
    after: Duration,
    what: &'static str,
    call: impl Future<Output = T>,
) -> Result<T, NetworkError> {
    tokio::time::timeout(after, call).await.map_err(|_| NetworkError::new(&Expired { what, after }))
}

impl AdaptiveTimeout {
    pub(crate) fn up_to(max: Duration) -> AdaptiveTimeout {
        AdaptiveTimeout { current: Mutex::new(MIN_TIMEOUT), max }
    }

    /// Returns the answer to `call`, or an error when the timeout expires. `transfer` is added to
    /// the timeout, for the network.
    pub(crate) async fn wait<T>(
        &self,
        what: &'static str,
        transfer: Duration,
        call: impl Future<Output = T>,
    ) -> Result<T, NetworkError> {
        let (sent, after) = (Instant::now(), self.current() + transfer);
        let answer = within(after, what, call).await;
        match answer {
            Ok(_) => self.answered(sent.elapsed()),
            Err(_) => self.expired(),
        }
        answer
    }

    fn current(&self) -> Duration {
        *self.current.lock()
    }

    fn set(&self, current: Duration) {
        *self.current.lock() = current.clamp(MIN_TIMEOUT, self.max);
    }

    fn expired(&self) {
        self.set(self.current() * 2);
    }

    fn answered(&self, took: Duration) {
        self.set(took * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_grows_with_expiries_and_follows_the_last_answer() {
        let seconds = Duration::from_secs;
        let timeout = AdaptiveTimeout::up_to(seconds(10));
        let timeouts = [(); 6].map(|()| {
            let current = timeout.current();
            timeout.expired();
            current
        });
        assert_eq!(timeouts, [1, 2, 4, 8, 10, 10].map(seconds));
        timeout.answered(seconds(3));
        assert_eq!(timeout.current(), seconds(6), "the next one may take as long");
        timeout.answered(seconds(30));
        assert_eq!(timeout.current(), seconds(10));
        timeout.answered(Duration::from_millis(2));
        assert_eq!(timeout.current(), seconds(1));
    }
}
