//! Events: what `docker events` shows.
//!
//! Two tasks per server publish them to [`Events`], which keeps the last ones and sends them to
//! subscribers:
//!
//! - [`follow`] runs when the cluster's state has changed. [`change_detector`] compares the state
//!   with snapshots of its objects and returns the events of scope `swarm` (pure).
//! - [`follow_node`] receives those of scope `local` from the parts of the daemon that have
//!   containers, images, volumes and networks.
//!
//! Both publish a little after the change, so a query waits for them with [`Events::catch_up`].
mod catch_up;
mod change_detector;
mod event;
mod of_node;

use crate::backend::{Swarm, read};
use catch_up::{CatchUp, Requests};
use change_detector::ChangeDetector;
use parking_lot::Mutex;
use shoal_common::{has_panicked, tick};
use shoal_model::Timestamp;
use std::{
    collections::VecDeque,
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{sync::broadcast, time::sleep};

pub(crate) use event::{Event, EventFilter};
pub(crate) use of_node::follow as follow_node;

/// Past events that are kept for `since` (Docker's number).
const MAX_KEPT: usize = 256;

/// Events that may be queued for a subscriber (Docker's number). Beyond it, its stream is closed.
const MAX_QUEUED: usize = 1_024;

/// Minimum time between two comparisons, each of which locks the state.
const MIN_INTERVAL: Duration = Duration::from_millis(20);

/// Interval at which this node's role and the leader are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The last events, and their subscribers. Cheap to clone.
#[derive(Clone)]
pub struct Events(Arc<Hub>);

struct Hub {
    kept: Mutex<VecDeque<Arc<Event>>>,
    subscribers: broadcast::Sender<Notice>,
    of_node: CatchUp,
    of_cluster: CatchUp,
}

/// What a subscriber receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    Event(Arc<Event>),
    /// This node is not a manager any more, and has no further events of the cluster. Subscribers
    /// to them would wait without knowing that they miss some.
    Demoted,
}

impl Default for Events {
    fn default() -> Events {
        let subscribers = broadcast::Sender::new(MAX_QUEUED);
        Events(Arc::new(Hub {
            kept: Mutex::default(),
            subscribers,
            of_node: CatchUp::default(),
            of_cluster: CatchUp::default(),
        }))
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Events(…)")
    }
}

impl Events {
    pub(crate) fn publish(&self, event: Event) {
        let event = Arc::new(event);
        let mut kept = self.0.kept.lock();
        if kept.len() == MAX_KEPT {
            kept.pop_front();
        }
        kept.push_back(Arc::clone(&event));
        // Fails without subscribers. The event is kept in any case.
        let _ = self.0.subscribers.send(Notice::Event(event));
    }

    /// Waits until everything that has happened on this node, or in its copy of the cluster's state,
    /// is published.
    pub(crate) async fn catch_up(&self) {
        tokio::join!(self.0.of_node.wait(), self.0.of_cluster.wait());
    }

    /// Number of present receivers.
    pub(crate) fn subscribers(&self) -> usize {
        self.0.subscribers.receiver_count()
    }

    /// Returns the kept events, and a receiver for all later ones.
    pub(crate) fn subscribe(&self) -> (Vec<Arc<Event>>, broadcast::Receiver<Notice>) {
        // No event is published while `kept` is locked.
        let kept = self.0.kept.lock();
        (kept.iter().cloned().collect(), self.0.subscribers.subscribe())
    }
}

/// Runs a task that publishes events, until it ends. One that panics is started again: without it,
/// clients would wait for events that never come.
pub(crate) fn restarted<F: Future<Output = ()>>(task: impl Fn() -> F) -> impl Future<Output = ()> {
    // A task may subscribe before it runs, so that it misses nothing.
    let first = task();
    async move {
        let mut next = first;
        while has_panicked(next).await {
            tracing::error!("a task that publishes events has panicked; restarting it");
            sleep(CHECK_INTERVAL).await;
            next = task();
        }
    }
}

/// Publishes the cluster's events while this node is a manager. Never returns.
pub(crate) async fn follow(events: Events, swarm: Arc<dyn Swarm>) {
    let mut detector: Option<ChangeDetector> = None;
    // Only while there is a detector, so that no query waits for a leader.
    let mut requests: Option<Requests> = None;
    loop {
        let request = requests.as_mut().map(Requests::latest);
        let Some((mut versions, leader)) = swarm.progress() else {
            requests = None;
            if detector.take().is_some() {
                // Fails without subscribers.
                let _ = events.0.subscribers.send(Notice::Demoted);
            }
            tick(CHECK_INTERVAL).await;
            continue;
        };
        let version = *versions.borrow_and_update();
        let has_changed =
            !detector.as_ref().is_some_and(|d| d.is_current(version, leader.as_deref()));
        if has_changed {
            // A manager that has just started applies old log entries again. They are not events.
            if detector.is_none() && swarm.catch_up().await.is_err() {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            let leader = leader.as_deref();
            let new = read(&*swarm, |state| match &mut detector {
                Some(detector) => detector.events(state, leader, now()),
                None => {
                    detector = Some(ChangeDetector::new(state, leader));
                    Vec::new()
                }
            });
            // Fails if this node is not a manager at the moment. The next round checks again.
            for event in new.unwrap_or_default() {
                events.publish(event);
            }
        }
        if let Some(requests) = &requests
            && let Some(request) = request
        {
            requests.answer(request);
        }
        if requests.is_none() && detector.is_some() {
            requests = Some(events.0.of_cluster.requests());
        }
        if has_changed {
            sleep(MIN_INTERVAL).await;
        }
        let query = async {
            match &mut requests {
                Some(requests) => requests.arrival().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = query => {}
            changed = versions.changed() => if changed.is_err() { sleep(MIN_INTERVAL).await },
            () = tick(CHECK_INTERVAL) => {}
        }
    }
}

pub(crate) fn now() -> Timestamp {
    SystemTime::now().into()
}

#[cfg(test)]
mod tests {
    use super::{event::tests::created, *};
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    fn event(number: usize) -> Event {
        created("secret", &format!("s{number}"), 0)
    }

    #[test]
    fn the_last_events_are_kept_and_a_subscriber_receives_all_later_ones() {
        let events = Events::default();
        for number in 0..=MAX_KEPT {
            events.publish(event(number));
        }
        let (kept, mut subscriber) = events.subscribe();
        assert_eq!((kept.len(), kept[0].id.as_str()), (MAX_KEPT, "s1"));
        events.publish(event(999));
        assert_eq!(subscriber.try_recv().unwrap(), Notice::Event(Arc::new(event(999))));
        assert!(subscriber.try_recv().is_err());
    }

    #[test]
    fn a_subscriber_that_is_too_far_behind_learns_how_many_events_it_missed() {
        let events = Events::default();
        let (_, mut subscriber) = events.subscribe();
        for number in 0..=MAX_QUEUED {
            events.publish(event(number));
        }
        let missed = subscriber.try_recv().unwrap_err();
        assert_eq!(missed, broadcast::error::TryRecvError::Lagged(1));
    }

    #[tokio::test]
    async fn a_task_that_panics_is_started_again() {
        let starts = AtomicU32::new(0);
        let task = || async { assert!(starts.fetch_add(1, Relaxed) > 0, "the first one panics") };
        restarted(task).await;
        assert_eq!(starts.load(Relaxed), 2);
    }
}
