//! When the host's network is read again.
use super::Plane;
use shoal_links::Events;
use std::{future::pending, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Shortest pause between two readings, so that the steps of one change are read together.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// The pause is this many times as long as the last reading, which is long on a router with large
/// tables.
const PAUSE_FACTOR: u32 = 4;
/// While nothing changes, only one in this many checks reads the whole host: once a minute.
const FULL_CHECK_EVERY: u32 = 12;

/// What has changed on the host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Network,
    Firewall,
}

/// The kernel's notices about the host. Without them it is read only every few seconds.
pub(super) struct HostEvents {
    network: Option<Events>,
    firewall: Option<Events>,
    ipsec: Option<Events>,
    next: Instant,
    schedule: Schedule,
}

impl HostEvents {
    pub(super) fn subscribe() -> HostEvents {
        let network = Events::of_network().inspect_err(
            |error| tracing::warn!(%error, "changes to the host's network will be detected with a delay"),
        );
        // A kernel may have neither netfilter nor IPsec.
        HostEvents {
            network: network.ok(),
            firewall: Events::of_firewall().ok(),
            ipsec: Events::of_ipsec().ok(),
            next: Instant::now(),
            schedule: Schedule::default(),
        }
    }

    /// Waits for a change. May be cancelled.
    pub(super) async fn changed(&self) -> Change {
        let changed = async |events: &Option<Events>| match events {
            Some(events) => events.changed().await,
            None => pending().await,
        };
        sleep_until(self.next).await;
        tokio::select! {
            () = changed(&self.network) => Change::Network,
            () = changed(&self.ipsec) => Change::Network,
            () = changed(&self.firewall) => Change::Firewall,
        }
    }

    /// Reads the host, and requests an update of the data plane if it differs.
    pub(super) async fn follow(&mut self, plane: &Plane, change: Change) {
        self.expect_changes();
        self.read(plane).await;
        if change == Change::Firewall {
            plane.forget_probes();
        }
    }

    /// Makes the next check read the whole host, since a change can have effects without a notice.
    pub(super) fn expect_changes(&mut self) {
        self.schedule.handle_change();
    }

    /// Finds changes of which the kernel gives no notice. Call it every few seconds.
    pub(super) async fn check(&mut self, plane: &Plane) {
        if self.schedule.poll_full_check() || self.network.is_none() || !plane.check_host_settings()
        {
            self.read(plane).await;
        }
    }

    async fn read(&mut self, plane: &Plane) {
        let start = Instant::now();
        if let Err(error) = plane.follow_host().await {
            tracing::warn!("the host's routes cannot be read: {error:#}");
            self.expect_changes();
        }
        self.next = Instant::now() + MIN_PAUSE.max(start.elapsed() * PAUSE_FACTOR);
    }
}

/// Decides which periodic checks read all links, addresses, routes and firewall rules.
#[derive(Default)]
struct Schedule {
    checks: u32,
}

impl Schedule {
    fn handle_change(&mut self) {
        self.checks = 0;
    }

    fn poll_full_check(&mut self) -> bool {
        let is_due = self.checks == 0;
        self.checks = (self.checks + 1) % FULL_CHECK_EVERY;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_host_is_read_rarely_and_once_more_after_a_change() {
        let mut schedule = Schedule::default();
        let full: Vec<u32> = (0..30).filter(|_| schedule.poll_full_check()).collect();
        assert_eq!(full, [0, 12, 24]);
        schedule.handle_change();
        assert!(schedule.poll_full_check());
        assert!(!schedule.poll_full_check());
    }
}
