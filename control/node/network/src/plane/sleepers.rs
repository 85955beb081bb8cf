//! Notices TCP connections to services that scale to zero.
//!
//! The kernel reports waiting connections, so nothing polls while these services sleep. While one
//! is awake, each node watches its counters: a client's node sees new connections, however short,
//! and a task's node sees the open ones.
#![expect(unsafe_code, reason = "tokio registers descriptors only by an unsafe call")]
use super::Plane;
use crate::{services::http_ports, tables::addresses};
use anyhow::Result;
use shoal_common::{boxed, next_tick};
use shoal_lb::{Wakes, service_hashes};
use shoal_links::{Established, LinksError, NetNs, established, listeners};
use shoal_model::{NodeTable, TableService, is_guest};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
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
        let mut updates = self.plane.core.completed();
        loop {
            let table = Arc::clone(&self.plane.core.read().table);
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
                if has_new || self.has_clients(table, service, &task.id)? {
                    used.insert(service.id.clone());
                }
            }
        }
        Ok(used)
    }

    fn has_clients(&self, table: &NodeTable, service: &TableService, task: &str) -> Result<bool> {
        let Some(netns) = self.plane.netns_of(task) else { return Ok(false) };
        if !self.plane.with_lb(|lb| Ok(lb.has_accepted(task)))? {
            return Ok(false);
        }
        let proxies = self.plane.core.read().node.proxies.addresses.clone();
        let mesh_ports = http_ports(service);
        if !service.options.is_checked && proxies.is_empty() && mesh_ports.is_empty() {
            return Ok(true);
        }
        let reported = ReportedConnections::of(table, proxies, mesh_ports);
        let accepted = NetNs::open(&netns).and_then(|netns| netns.run_in(accepted)?);
        // In doubt, the task stays.
        Ok(accepted.map_or(true, |all| all.iter().any(|one| reported.is_client(one))))
    }
}

/// The connections that show no use by being open. Proxies keep idle ones, and report their requests.
struct ReportedConnections {
    proxies: Vec<IpAddr>,
    mesh_ports: Vec<u16>,
    /// The addresses from which a node's mesh proxy connects. Guests have no such proxy.
    mesh_callers: BTreeSet<IpAddr>,
}

impl ReportedConnections {
    fn of(table: &NodeTable, proxies: Vec<IpAddr>, mesh_ports: Vec<u16>) -> ReportedConnections {
        let callers =
            table.services.iter().filter(|one| !mesh_ports.is_empty() && !is_guest(&one.id));
        let attachments = callers.flat_map(|one| &one.tasks).flat_map(|task| &task.networks);
        let mesh_callers = attachments.flat_map(addresses).collect();
        ReportedConnections { proxies, mesh_ports, mesh_callers }
    }

    fn is_client(&self, connection: &Established) -> bool {
        let peer = connection.peer.ip().to_canonical();
        let is_check = peer == connection.local.ip().to_canonical() || peer.is_loopback();
        let is_of_mesh =
            self.mesh_ports.contains(&connection.local.port()) && self.mesh_callers.contains(&peer);
        !is_check && !is_of_mesh && !self.proxies.contains(&peer)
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

/// The open connections that this thread's namespace has accepted.
fn accepted() -> Result<Vec<Established>, LinksError> {
    let ports = BTreeSet::from_iter(listeners()?.iter().map(|listener| listener.at.port()));
    let mut open = established()?;
    open.retain(|connection| ports.contains(&connection.local.port()));
    Ok(open)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::tests::{table, task};

    #[test]
    fn connections_of_checks_and_proxies_keep_no_service_awake() {
        let table = table(vec![task("caller", "n2", true, 12)]);
        let reported = ReportedConnections::of(&table, vec![[10, 0, 0, 9].into()], vec![80]);
        for (peer, port, is_client) in [
            ([10, 0, 1, 11], 81, false),
            ([10, 0, 0, 9], 81, false),
            ([10, 0, 1, 12], 80, false),
            ([10, 0, 1, 12], 81, true),
            ([192, 0, 2, 7], 80, true),
        ] {
            let connection = Established {
                local: ([10, 0, 1, 11], port).into(),
                peer: (peer, 40_000).into(),
                cgroup: 0,
            };
            assert_eq!(reported.is_client(&connection), is_client, "{peer:?} to port {port}");
        }
    }
}
