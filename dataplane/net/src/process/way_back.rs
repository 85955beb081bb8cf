//! Prepares the handover to an earlier version, whose timestamps in handshakes lag behind this
//! one's. Peers take its handshakes for replays until it has passed this process's last timestamp.
//!
//! The handover cannot wait for that: the earlier daemon would not reach its manager meanwhile, and
//! its node would be down. So the handover is refused, and that daemon uses this process for 10 s. It
//! tries again when it loses its connection.
use shoal_common::spawn;
use shoal_overlay::EARLIER_LAG;
use std::sync::Once;
use tokio::{sync::watch, time::sleep};

pub(super) struct WayBack {
    prepared: Once,
    is_open: watch::Sender<bool>,
}

impl WayBack {
    pub(super) fn new() -> WayBack {
        WayBack { prepared: Once::new(), is_open: watch::Sender::new(false) }
    }

    /// Whether an earlier version may take over now. The first call runs `lag`, which has to make
    /// this process's timestamps lag, too.
    pub(super) fn admits(&self, lag: impl FnOnce()) -> bool {
        self.prepared.call_once(|| {
            lag();
            let is_open = self.is_open.clone();
            spawn(async move {
                sleep(EARLIER_LAG).await;
                is_open.send_replace(true);
            });
        });
        *self.is_open.borrow()
    }

    /// Changes when an earlier version may take over. Connections that exist then have to end.
    pub(super) fn opening(&self) -> watch::Receiver<bool> {
        self.is_open.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn an_earlier_version_is_admitted_when_the_timestamps_have_lagged_long_enough() {
        let (way_back, start, mut calls) = (WayBack::new(), Instant::now(), 0);
        let mut opening = way_back.opening();
        assert!(!way_back.admits(|| calls += 1));
        sleep(EARLIER_LAG / 2).await;
        assert!(!way_back.admits(|| calls += 1));
        opening.changed().await.unwrap();
        assert_eq!(start.elapsed(), EARLIER_LAG);
        assert!(way_back.admits(|| calls += 1));
        assert_eq!(calls, 1);
        assert!(!way_back.opening().has_changed().unwrap(), "later connections stay");
    }
}
