//! A slow or hanging disk for tests on a paused clock.
//!
//! A blocked disk thread would stop that clock. So entries and votes wait in a task instead, before
//! their write begins.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

/// The delay of one disk's writes. By default there is none.
#[derive(Default)]
pub(crate) struct Latency {
    delay: Mutex<Duration>,
    held: watch::Sender<bool>,
}

impl Latency {
    pub(crate) fn set_delay(&self, delay: Duration) {
        *self.delay.lock() = delay;
    }

    /// No write begins while the disk is held.
    pub(crate) fn hold(&self, held: bool) {
        self.held.send_replace(held);
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.held.borrow() || !self.delay.lock().is_zero()
    }

    /// Returns when a write may begin.
    pub(crate) async fn wait(&self) {
        let delay = *self.delay.lock();
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let mut held = self.held.subscribe();
        drop(held.wait_for(|held| !*held).await);
    }
}
