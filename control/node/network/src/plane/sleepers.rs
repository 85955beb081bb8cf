//! Notices TCP connections to services that scale to zero.
//!
//! The kernel reports waiting connections, so nothing polls while these services sleep. While one
//! is awake, each node watches its counters: a client's node sees new connections, however short,
//! and a task's node sees the open ones.
#![expect(unsafe_code, reason = "tokio registers descriptors only by an unsafe call")]
use super::Plane;
use anyhow::Result;
use shoal_common::{boxed, next_tick};
use shoal_lb::{Wakes, service_hashes};
use shoal_links::{LinksError, NetNs, established, listeners};
use shoal_model::{NodeTable, TableService};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::block_in_place,
    time::{Instant, sleep_until},
};

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Finds the services that have to wake up or stay awake. Only one may exist at a time.
pub struct SleeperWatch {
    plane: Arc<Plane>,
    wakes: AsyncFd<Wakes>,
    /// Connections that this node had sent to each task at the last reading.
    sent: BTreeMap<String, u64>,
    next_reading: Instant,
}

impl SleeperWatch {
    /// Waits until the node has a table.
    ///
    /// # Errors
    /// When the kernel's reports cannot be opened.
    #[boxed]
    pub async fn open(plane: Arc<Plane>) -> Result<SleeperWatch> {
        plane.applied().wait_for(|generation| *generation > 0).await?;
        let wakes = plane.with_lb(|lb| lb.wakes())?;
        // SAFETY: the ring buffer owns its descriptor, and nothing closes or replaces it.
        let wakes = unsafe { AsyncFd::register_with_interest(wakes, Interest::READABLE) };
        let wakes = wakes.map_err(std::io::Error::from)?;
        Ok(SleeperWatch { plane, wakes, sent: BTreeMap::new(), next_reading: Instant::now() })
    }

    /// Waits until such services are in use, and returns their IDs.
    ///
    /// # Errors
    /// When the load balancer is gone.
    #[boxed]
    pub async fn used(&mut self) -> Result<BTreeSet<String>> {
        let mut updates = self.plane.completed.subscribe();
        loop {
            let table = Arc::clone(&self.plane.desired.lock().table);
            let is_any_awake = sleepers(&table).flat_map(|one| &one.tasks).any(|task| !task.ended);
            let used = tokio::select! {
                ready = self.wakes.readable_mut() => {
                    let mut ready = ready?;
                    let hashes = ready.get_inner_mut().drain();
                    ready.clear_ready();
                    called(&table, &hashes)
                }
                () = sleep_until(self.next_reading), if is_any_awake => {
                    self.next_reading = next_tick(READ_INTERVAL);
                    block_in_place(|| self.connected(&table))?
                }
                _ = updates.changed() => continue,
            };
            if !used.is_empty() {
                return Ok(used);
            }
        }
    }

    fn connected(&mut self, table: &NodeTable) -> Result<BTreeSet<String>> {
        let before = std::mem::take(&mut self.sent);
        let mut used = BTreeSet::new();
        for service in sleepers(table) {
            for task in service.tasks.iter().filter(|task| task.serving) {
                let sent = self.plane.with_lb(|lb| Ok(lb.connections_to(&task.id)))?.unwrap_or(0);
                self.sent.insert(task.id.clone(), sent);
                let has_new = sent != before.get(&task.id).copied().unwrap_or(0);
                if has_new || self.has_clients(service, &task.id)? {
                    used.insert(service.id.clone());
                }
            }
        }
        Ok(used)
    }

    fn has_clients(&self, service: &TableService, task: &str) -> Result<bool> {
        let Some(netns) = self.plane.netns_of(task) else { return Ok(false) };
        let has_accepted = self.plane.with_lb(|lb| Ok(lb.has_accepted(task)))?;
        if !has_accepted || !service.options.is_checked {
            return Ok(has_accepted);
        }
        // The counted connection may be the readiness check's. In doubt, the task stays.
        Ok(NetNs::open(&netns).and_then(|netns| netns.run_in(has_other_peer)?).unwrap_or(true))
    }
}

fn sleepers(table: &NodeTable) -> impl Iterator<Item = &TableService> {
    table.services.iter().filter(|one| one.options.wakes && one.options.wait_seconds.is_some())
}

fn called(table: &NodeTable, hashes: &BTreeSet<u64>) -> BTreeSet<String> {
    let mut called = BTreeSet::new();
    for service in sleepers(table) {
        if service_hashes(&service.id).any(|hash| hashes.contains(&hash)) {
            tracing::debug!(service = service.name, "a waiting connection wakes a service");
            called.insert(service.id.clone());
        }
    }
    called
}

/// Whether this thread's namespace has accepted a connection from elsewhere.
fn has_other_peer() -> Result<bool, LinksError> {
    let ports = BTreeSet::from_iter(listeners()?.iter().map(|listener| listener.at.port()));
    let open = established()?;
    Ok(open.iter().any(|one| {
        let peer = one.peer.ip();
        ports.contains(&one.local.port()) && peer != one.local.ip() && !peer.is_loopback()
    }))
}
