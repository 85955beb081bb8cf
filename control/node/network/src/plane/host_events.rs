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
        let start = Instant::now();
        if let Err(error) = plane.follow_host().await {
            tracing::warn!("the host's routes cannot be read: {error:#}");
        }
        if change == Change::Firewall {
            plane.forget_probes();
        }
        self.next = Instant::now() + MIN_PAUSE.max(start.elapsed() * PAUSE_FACTOR);
    }
}
