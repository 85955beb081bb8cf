//! A semaphore with as many permits as this process keeps up with.
//!
//! With many operations at a time each waits less for its turn, as long as there is CPU time.
//! Without it, urgent work waits behind all of them. So there are many permits until this process's
//! tasks run late, and then fewer until they run in time again.
use parking_lot::Mutex;
use shoal_common::boxed;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// How often the lateness is measured.
const PERIOD: Duration = Duration::from_millis(20);

/// Measuring stops after this many periods in a row in which no permit was in use.
const UNUSED_PERIODS: u32 = 50;

/// Lateness above which the number of permits is reduced. Half of it is the resolution of tokio's
/// clock.
const MAX_LATENESS: Duration = Duration::from_millis(3);

/// Least number of permits. They are enough to use the CPU: an operation takes a few milliseconds
/// unless the peer is slow.
const MIN_PERMITS: usize = 16;

/// The next number of permits. Pure.
fn next_count(permits: usize, late: Duration, max: usize) -> usize {
    let next = if late > MAX_LATENESS { permits - permits / 4 } else { permits + MIN_PERMITS / 8 };
    next.clamp(MIN_PERMITS.min(max), max)
}

/// A semaphore with as many permits as this process keeps up with.
pub struct AdaptiveSemaphore {
    permits: Arc<Semaphore>,
    count: Mutex<Count>,
    max: usize,
    /// Notified when a permit is taken.
    used: Notify,
}

struct Count {
    /// Existing permits, in use or free.
    present: usize,
    /// Permits that should exist. Surplus ones are dropped when they are returned.
    wanted: usize,
}

/// A permit. It is returned when it is dropped.
#[must_use]
pub struct AdaptivePermit {
    semaphore: Arc<AdaptiveSemaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl AdaptiveSemaphore {
    /// Creates a semaphore with `max` permits. It never has more.
    pub fn new(max: usize) -> Arc<AdaptiveSemaphore> {
        let count = Mutex::new(Count { present: max, wanted: max });
        Arc::new(AdaptiveSemaphore {
            permits: Arc::new(Semaphore::new(max)),
            count,
            max,
            used: Notify::new(),
        })
    }

    /// The underlying semaphore. Pass its permits to [`AdaptiveSemaphore::track`].
    pub fn queue(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    /// Wraps a permit of [`AdaptiveSemaphore::queue`], so that it is counted when it is returned.
    pub fn track(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> AdaptivePermit {
        self.used.notify_one();
        AdaptivePermit { semaphore: Arc::clone(self), permit: Some(permit) }
    }

    /// Adapts the number of permits to how late this process's tasks run.
    fn record_lateness(&self, late: Duration) {
        let wanted = self.count.lock().wanted;
        self.resize(next_count(wanted, late, self.max));
    }

    fn resize(&self, wanted: usize) {
        let mut count = self.count.lock();
        count.wanted = wanted;
        let missing = count.wanted.saturating_sub(count.present);
        self.permits.add_permits(missing);
        count.present += missing;
        let excess = count.present - count.wanted;
        count.present -= self.permits.forget_permits(excess);
    }

    /// Measures the lateness of this process's tasks whenever permits are in use. Never returns.
    #[boxed]
    pub async fn watch(&self) {
        loop {
            self.used.notified().await;
            self.adapt_while_used().await;
        }
    }

    async fn adapt_while_used(&self) {
        let mut unused_periods = 0;
        while unused_periods < UNUSED_PERIODS {
            let before = Instant::now();
            tokio::time::sleep(PERIOD).await;
            self.record_lateness(before.elapsed().saturating_sub(PERIOD));
            let is_used = self.permits.available_permits() < self.count.lock().present;
            unused_periods = if is_used { 0 } else { unused_periods + 1 };
        }
        // The measurements will be outdated at the next use.
        self.resize(self.max);
    }
}

impl Drop for AdaptivePermit {
    fn drop(&mut self) {
        let Some(permit) = self.permit.take() else { return };
        let mut count = self.semaphore.count.lock();
        if count.present > count.wanted {
            permit.forget();
            count.present -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn permits_are_few_after_a_second_of_lateness_and_all_return_some_seconds_later() {
        let mut permits = 256;
        for _ in 0..40 {
            permits = next_count(permits, 30 * MS, 256);
        }
        assert_eq!(permits, MIN_PERMITS);
        for _ in 0..120 {
            permits = next_count(permits, MS, 256);
        }
        assert_eq!(permits, 256);
        assert_eq!(next_count(4, 30 * MS, 4), 4, "never fewer than the configured maximum");
    }

    #[tokio::test]
    async fn measuring_starts_with_a_permit_and_ends_with_all_permits_restored() {
        let semaphore = AdaptiveSemaphore::new(1_000);
        semaphore.resize(1);
        tokio::time::timeout(3 * PERIOD, semaphore.watch()).await.unwrap_err();
        assert_eq!(semaphore.permits.available_permits(), 1, "any measurement adds permits");

        drop(semaphore.track(semaphore.queue().acquire_owned().await.unwrap()));
        let restored = async {
            while semaphore.permits.available_permits() < 1_000 {
                tokio::time::sleep(PERIOD).await;
            }
        };
        tokio::select! {
            () = semaphore.watch() => unreachable!(),
            restored = tokio::time::timeout(Duration::from_secs(120), restored) => restored.unwrap(),
        }
    }

    #[tokio::test]
    async fn surplus_permits_in_use_are_dropped_when_they_are_returned() {
        let semaphore = AdaptiveSemaphore::new(32);
        let mut held = Vec::new();
        for _ in 0..32 {
            held.push(semaphore.track(semaphore.queue().acquire_owned().await.unwrap()));
        }
        (0..20).for_each(|_| semaphore.record_lateness(30 * MS));
        assert_eq!(semaphore.permits.available_permits(), 0);
        held.truncate(20);
        assert_eq!(semaphore.permits.available_permits(), 0, "12 were returned and dropped");
        held.truncate(10);
        assert_eq!(semaphore.permits.available_permits(), MIN_PERMITS - 10);
        semaphore.record_lateness(MS);
        assert_eq!(semaphore.permits.available_permits(), MIN_PERMITS - 10 + MIN_PERMITS / 8);
        drop(held);
        (0..7).for_each(|_| semaphore.record_lateness(MS));
        assert_eq!(semaphore.permits.available_permits(), 32);
        semaphore.record_lateness(30 * MS);
        assert_eq!(semaphore.permits.available_permits(), 24, "free ones are dropped at once");
    }
}
