//! Detects that the store is idle, so that its timers can slow down.
//!
//! A store is idle when its log has not changed for [`IDLE_AFTER`], and all heartbeats in that time
//! were punctual. Each manager decides for itself. No timeout depends on the result, so managers
//! need not agree.

use crate::{
    leadership::Metrics,
    network::Contacts,
    pace::OVERDUE,
    types::{LogId, Vote},
};
use openraft::ServerState;
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// Long enough to replace all round trip samples after a disturbance.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The pause of a task that has nothing to do while the store is idle.
pub(crate) const LONG_PAUSE: Duration = Duration::from_secs(60);

/// Whether the store is idle. A store that has stopped is not, so its tasks wake up and exit.
#[derive(Clone)]
pub(crate) struct Idleness(watch::Receiver<bool>);

impl Idleness {
    pub(crate) fn is_idle(&self) -> bool {
        self.0.has_changed().is_ok() && *self.0.borrow()
    }

    /// Sleeps for `busy`. An idle store sleeps for `idle` instead, or until it is no longer idle.
    pub(crate) async fn sleep(&self, busy: Duration, idle: Duration) {
        if self.is_idle() {
            let mut changes = self.0.clone();
            let ended = async { changes.wait_for(|is_idle| !*is_idle).await.is_ok() };
            let _ = timeout(idle, ended).await;
        } else {
            sleep(busy).await;
        }
    }
}

/// Derives [`Idleness`] from openraft's metrics.
pub(crate) struct IdleDetector {
    is_idle: watch::Sender<bool>,
    progress: Option<Progress>,
    last_activity: Instant,
}

/// The metrics that heartbeats do not change.
#[derive(PartialEq)]
struct Progress {
    vote: Vote,
    last_log_index: Option<u64>,
    last_applied: Option<LogId>,
    snapshot: Option<LogId>,
    purged: Option<LogId>,
}

impl IdleDetector {
    pub(crate) fn new(now: Instant) -> IdleDetector {
        IdleDetector { is_idle: watch::Sender::new(false), progress: None, last_activity: now }
    }

    pub(crate) fn subscribe(&self) -> Idleness {
        Idleness(self.is_idle.subscribe())
    }

    pub(crate) fn is_idle(&self) -> bool {
        *self.is_idle.borrow()
    }

    pub(crate) fn update(&mut self, metrics: &Metrics, contacts: &Contacts, now: Instant) {
        let progress = Some(Progress {
            vote: metrics.vote,
            last_log_index: metrics.last_log_index,
            last_applied: metrics.last_applied,
            snapshot: metrics.snapshot,
            purged: metrics.purged,
        });
        if progress != self.progress || !is_steady(metrics, contacts) {
            self.progress = progress;
            self.last_activity = now;
        }
        let is_idle = now.duration_since(self.last_activity) >= IDLE_AFTER;
        if is_idle != self.is_idle() {
            self.is_idle.send_replace(is_idle);
        }
    }
}

/// Whether the whole log is applied, all managers are close, and no heartbeat or response is overdue.
fn is_steady(metrics: &Metrics, contacts: &Contacts) -> bool {
    let is_punctual = |id| contacts.answered_within(id, OVERDUE);
    let mut members = metrics.membership_config.membership().nodes();
    let has_contact = match metrics.state {
        ServerState::Leader => members.all(|(id, _)| *id == metrics.id || is_punctual(*id)),
        ServerState::Follower => metrics.current_leader.is_some_and(is_punctual),
        _ => false,
    };
    has_contact
        && metrics.running_state.is_ok()
        && metrics.last_applied.map(|id| id.index) == metrics.last_log_index
        && contacts.round_trips.farthest().allows_idle_heartbeat()
}
