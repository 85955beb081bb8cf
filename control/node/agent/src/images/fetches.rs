//! Runs one fetch of each image at a time, for all tasks that wait for it.
//!
//! Each fetch has a tokio task. It ends when no task waits any more, but a long one waits a little
//! for a successor: after an outage, the leader has often replaced the task that began it.
use parking_lot::Mutex;
use shoal_common::{
    Boxed, spawn,
    transfers::{Amount, Meter, Transferred},
};
use shoal_image_sharing::Wanted;
use shoal_registry::Flights;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

/// A younger fetch ends with the task that began it, since little is lost.
const MIN_KEPT_AGE: Duration = Duration::from_secs(15);
/// How long a fetch continues without a task. A successor comes after the restart delay, 5 s by
/// default.
const GRACE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Fetches {
    /// The time at which an image was last fetched, as long as tasks wait for it.
    flights: Flights<Wanted, Option<Instant>>,
    /// Of the running fetches.
    meters: Mutex<HashMap<Wanted, Weak<FetchMeter>>>,
}

/// The progress of one fetch. It has none until data is being transferred.
#[derive(Default)]
pub(super) struct FetchMeter(Mutex<Option<Meter>>);

impl FetchMeter {
    pub(super) fn record(&self, amount: Amount) {
        self.0.lock().get_or_insert_default().record(amount, Instant::now().into_std());
    }
}

/// The fetch's tokio task has ended without a result.
#[derive(Debug, thiserror::Error)]
#[error("the daemon is shutting down")]
pub(super) struct Aborted;

impl Fetches {
    /// Runs `fetch`, unless another fetch of the image succeeds first.
    pub(super) async fn run<E: Send + 'static>(
        &self,
        wanted: &Wanted,
        fetch: impl FnOnce(Arc<FetchMeter>) -> Boxed<'static, Result<(), E>>,
    ) -> Result<Result<(), E>, Aborted> {
        let requested_at = Instant::now();
        let flight = self.flights.of(wanted.clone());
        let users = Arc::downgrade(&flight);
        let mut last = flight.lock_owned().await;
        if last.is_some_and(|ended| ended >= requested_at) {
            return Ok(Ok(()));
        }
        let fetch = fetch(self.new_meter(wanted));
        let (mut reply, result) = oneshot::channel();
        let image = wanted.name.familiar();
        spawn(async move {
            let began = Instant::now();
            let abandoned = async {
                reply.closed().await;
                if began.elapsed() < MIN_KEPT_AGE {
                    return;
                }
                tracing::debug!(image, "fetching the image for a successor of its task");
                sleep(GRACE).await;
                // One user is this fetch.
                while users.strong_count() > 1 {
                    sleep(GRACE).await;
                }
            };
            tokio::select! {
                fetched = fetch => {
                    if fetched.is_ok() {
                        *last = Some(Instant::now());
                    }
                    // Fails if the task has been stopped.
                    let _ = reply.send(fetched);
                }
                () = abandoned => tracing::debug!(image, "no task needs the image any more"),
            }
        });
        result.await.map_err(|_| Aborted)
    }

    /// The lock of an image, for a caller that runs its own fetch.
    pub(crate) fn of(&self, wanted: Wanted) -> Arc<tokio::sync::Mutex<Option<Instant>>> {
        self.flights.of(wanted)
    }

    /// `None` unless the image is being transferred.
    pub(super) fn progress(&self, wanted: &Wanted) -> Option<Transferred> {
        let meter = self.meters.lock().get(wanted)?.upgrade()?;
        meter.0.lock().as_ref().map(|meter| meter.read(Instant::now().into_std()))
    }

    fn new_meter(&self, wanted: &Wanted) -> Arc<FetchMeter> {
        let meter = Arc::default();
        let mut meters = self.meters.lock();
        meters.retain(|_, meter| meter.strong_count() > 0);
        meters.insert(wanted.clone(), Arc::downgrade(&meter));
        meter
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_common::boxed;
    use shoal_images::Reference;
    use tokio::time::timeout;

    const FETCH_TIME: Duration = Duration::from_secs(300);

    fn wanted() -> Wanted {
        Wanted { name: Reference::parse("app:1").unwrap(), image: None }
    }

    async fn fetch(fetches: &Fetches) {
        let work = |meter: Arc<FetchMeter>| {
            boxed(async move {
                meter.record(Amount { done: 1, total: 2 });
                sleep(FETCH_TIME).await;
                Ok::<(), ()>(())
            })
        };
        fetches.run(&wanted(), work).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_successor_continues_the_fetch_of_a_stopped_task() {
        let fetches = Fetches::default();
        let began = Instant::now();
        timeout(FETCH_TIME / 2, fetch(&fetches)).await.unwrap_err();
        sleep(GRACE / 2).await;
        fetch(&fetches).await;
        assert_eq!(began.elapsed(), FETCH_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_without_a_task_ends() {
        let fetches = Fetches::default();
        let moment = Duration::from_secs(1);
        for (age, kept) in [(moment, Duration::ZERO), (MIN_KEPT_AGE, GRACE)] {
            timeout(age, fetch(&fetches)).await.unwrap_err();
            assert!(fetches.progress(&wanted()).is_some());
            sleep(kept + moment).await;
            assert!(fetches.progress(&wanted()).is_none());
        }
    }
}
