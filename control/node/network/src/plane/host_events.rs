//! Passes on the notices of changes to the host: the kernel's, and the times of Shoal's directories.
use super::Plane;
use crate::state::Depth;
use shoal_links::{Events, LinkDamage};
use std::{
    collections::BTreeSet,
    fs,
    future::pending,
    path::PathBuf,
    time::{Duration, SystemTime},
};
use tokio::time::{Instant, sleep_until};

/// Shortest pause between two readings, so that the steps of one change are read together.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// The pause is this many times as long as the last reading, which is long on a router with large
/// tables.
const PAUSE_FACTOR: u32 = 4;

/// What has changed on the host.
pub(super) enum Change {
    Network,
    Firewall,
    /// The indexes of damaged links. `None`: any link may be.
    Links(Option<BTreeSet<u32>>),
}

/// Without the kernel's notices the host is read every second.
pub(super) struct HostEvents {
    network: Option<Events>,
    damage: Option<LinkDamage>,
    firewall: Option<Events>,
    ipsec: Option<Events>,
    next: Instant,
    directories: Vec<Directory>,
}

/// A directory whose time changes when a file is removed.
struct Directory {
    path: PathBuf,
    modified: Option<SystemTime>,
}

impl HostEvents {
    pub(super) fn subscribe(directories: impl IntoIterator<Item = PathBuf>) -> HostEvents {
        let warn = |error: &shoal_links::LinksError| {
            tracing::warn!(%error, "changes to the host's network will be detected with a delay");
        };
        HostEvents {
            network: Events::of_network().inspect_err(warn).ok(),
            damage: LinkDamage::subscribe().inspect_err(warn).ok(),
            // A kernel may have neither netfilter nor IPsec.
            firewall: Events::of_firewall().ok(),
            ipsec: Events::of_ipsec().ok(),
            next: Instant::now(),
            directories: directories
                .into_iter()
                .map(|path| Directory { path, modified: None })
                .collect(),
        }
    }

    /// Waits for a change. May be cancelled.
    pub(super) async fn changed(&self) -> Change {
        let changed = async |events: &Option<Events>| match events {
            Some(events) => events.changed().await,
            None => pending().await,
        };
        let damaged = async {
            match &self.damage {
                Some(damage) => damage.next().await,
                None => pending().await,
            }
        };
        if self.next > Instant::now() {
            sleep_until(self.next).await;
        }
        tokio::select! {
            () = changed(&self.network) => Change::Network,
            () = changed(&self.ipsec) => Change::Network,
            () = changed(&self.firewall) => Change::Firewall,
            links = damaged => Change::Links(links),
        }
    }

    /// Holds back further notices after a round that they have caused.
    pub(super) fn pause_after(&mut self, round: Duration) {
        self.next = Instant::now() + MIN_PAUSE.max(round * PAUSE_FACTOR);
    }

    /// Finds changes of which the kernel gives no notice. Call it every second.
    pub(super) fn poll_unnoticed(&mut self) -> Option<Depth> {
        let mut has_changed = false;
        for Directory { path, modified } in &mut self.directories {
            let present = fs::metadata(path).and_then(|directory| directory.modified()).ok();
            has_changed |= std::mem::replace(modified, present) != present;
        }
        if self.network.is_none() {
            Some(Depth::Host)
        } else {
            has_changed.then_some(Depth::Inventory)
        }
    }
}

impl Plane {
    pub(super) fn take_notice(&self, change: &Change) {
        self.core.change(|state| match change {
            Change::Network | Change::Firewall => state.handle_notice(Depth::Host),
            Change::Links(Some(damaged)) => state.handle_damaged_links(damaged),
            Change::Links(None) => state.handle_notice(Depth::Inventory),
        });
    }
}
