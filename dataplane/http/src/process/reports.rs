//! The reports of traffic, for which the daemon asks again and again.
use super::Process;
use crate::{ledger, worker::Order};
use shoal_common::{next_tick, tick};
use shoal_routes::Traffic;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// Usual and shortest time between two reports.
const INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_millis(5));
/// What no daemon has asked for after this time is thrown away, with the counters of tasks that are gone.
const UNCOLLECTED: Duration = Duration::from_secs(30);
/// For the last report to be sent.
const LAST: Duration = Duration::from_millis(50);

impl Process {
    /// Waits until one is due.
    pub(super) async fn next_report(&self) -> Traffic {
        let last = self.reported.get();
        let due = next_tick(INTERVAL.0).min(last + INTERVAL.0);
        let _ = timeout_at(due, self.shared.report_now.notified()).await;
        sleep_until(last + INTERVAL.1).await;
        self.report().await
    }

    async fn report(&self) -> Traffic {
        let now = Instant::now();
        let micros = (now - self.reported.replace(now)).as_micros() as u64;
        let mut all = Traffic { micros, ..Traffic::default() };
        if self.idle_reports.poll_skip(&self.shared.admission.lock()) {
            return all;
        }
        self.ask_workers(Order::Report)
            .await
            .into_iter()
            .for_each(|one| ledger::add(&mut all, one));
        // A request can outlast its client's connection.
        if all.has_counts() {
            self.idle_reports.handle_activity();
        }
        all
    }

    /// Never returns.
    pub(super) async fn tidy(&self) {
        loop {
            tick(INTERVAL.0).await;
            if self.reported.get().elapsed() >= UNCOLLECTED {
                self.report().await;
            }
            if let Some(callers) = &self.callers {
                callers.borrow_mut().sweep();
            }
        }
    }

    pub(super) async fn send_last_report(&self) {
        self.shared.report_now.notify_one();
        sleep(LAST).await;
    }
}
