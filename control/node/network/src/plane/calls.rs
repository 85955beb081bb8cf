//! Collects the lookups and connections of tasks, for verified updates and for their placement.
mod stalls;

use super::Plane;
use crate::{
    inspect::{Names, Sockets},
    names::is_private,
};
use anyhow::Result;
use shoal_common::boxed;
use shoal_lb::{CallCounter, ConnectionCounts};
use shoal_links::{NetNs, connecting};
use shoal_model::{CallCounts, CallReport, CallTarget, MAX_CALL_TARGETS, OutgoingCalls};
use shoal_net::{LookupCounts, ServiceLookups};
use stalls::Stalls;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::task::block_in_place;

/// Observes the calls of some tasks until it is dropped.
pub struct CallObserver {
    plane: Arc<Plane>,
    counter: CallCounter,
    /// The network namespaces of the last reading, by their cookies.
    observed: BTreeSet<u64>,
    /// By the same cookies.
    stalls: BTreeMap<u64, Stalls>,
    names: Names,
    /// The number of the desired state that `names` is from.
    names_version: Option<u64>,
}

struct Container {
    task: String,
    netns: PathBuf,
}

/// The calls of one reading, by task id.
#[derive(Default)]
struct Reading(BTreeMap<String, BTreeMap<CallTarget, CallCounts>>);

impl Plane {
    /// The DNS lookups of this node's containers, by the name of the calling service.
    #[boxed]
    pub async fn lookups(&self) -> Result<BTreeMap<String, ServiceLookups>> {
        Ok(self.net.connect().await?.lookups().await?)
    }
}

impl CallObserver {
    /// Attaches the programs that count connections. Fails until the load balancer is open.
    pub async fn start(plane: Arc<Plane>) -> Result<CallObserver> {
        // The counters must be attached after the socket programs, whose decisions they read.
        plane.load_programs(shoal_lb::ProgramGroup::Containers).await?;
        let cgroup = plane.with_lb(|lb| Ok(lb.cgroup().to_owned()))?;
        Ok(CallObserver {
            plane,
            counter: block_in_place(|| CallCounter::attach(&cgroup))?,
            observed: BTreeSet::new(),
            stalls: BTreeMap::new(),
            names: Names::default(),
            names_version: None,
        })
    }

    /// The calls of these tasks since the last reading. Call it once a second.
    #[boxed]
    pub async fn read(&mut self, tasks: &BTreeSet<String>) -> Result<CallReport> {
        let lookups = self.plane.net.connect().await?.take_names(tasks.clone()).await?;
        let mut reading = block_in_place(|| self.read_connections(tasks))?;
        for (task, names) in lookups {
            for (name, counts) in names {
                let counts = lookup_counts(&name, counts);
                reading.add(&task, Some(CallTarget::Name(name)), counts);
            }
        }
        Ok(reading.into_report())
    }

    /// The connections that these tasks have open, however old they are.
    pub fn open_connections(&self, tasks: &BTreeSet<String>) -> CallReport {
        let mut reading = Reading::default();
        for Container { task, netns } in self.containers(tasks).values() {
            block_in_place(|| self.add_open(task, netns, &mut reading));
        }
        reading.into_report()
    }

    fn read_connections(&mut self, tasks: &BTreeSet<String>) -> Result<Reading> {
        self.update_names();
        let containers = self.containers(tasks);
        let cookies = BTreeSet::from_iter(containers.keys().copied());
        let mut reading = Reading::default();
        for counted in self.counter.read(&cookies)? {
            let Some(container) = containers.get(&counted.netns_cookie) else { continue };
            let ConnectionCounts { established, failed, denied } = counted.counts;
            let counts = CallCounts { succeeded: established, failed, denied };
            reading.add(&container.task, target(&self.names, counted.destination), counts);
            let stalls = self.stalls.entry(counted.netns_cookie).or_default();
            stalls.handle_counts(counted.destination, counted.counts);
        }
        self.add_stalls(&containers, &mut reading);
        // A connection pool may never connect again, so what is open at the start counts too.
        for cookie in cookies.difference(&self.observed) {
            let Container { task, netns } = &containers[cookie];
            reading.0.entry(task.clone()).or_default();
            self.add_open(task, netns, &mut reading);
        }
        self.observed = cookies;
        Ok(reading)
    }

    fn add_open(&self, task: &str, netns: &Path, reading: &mut Reading) {
        for open in Sockets::read(netns).iter().flat_map(Sockets::outgoing) {
            let counts = CallCounts { succeeded: 1, ..CallCounts::default() };
            reading.add(task, target(&self.names, open.peer), counts);
        }
    }

    fn add_stalls(&mut self, containers: &BTreeMap<u64, Container>, reading: &mut Reading) {
        self.stalls.retain(|cookie, stalls| containers.contains_key(cookie) && !stalls.is_empty());
        for (cookie, stalls) in &mut self.stalls {
            let Container { task, netns } = &containers[cookie];
            // This fails if the container has just ended.
            let sockets = NetNs::open(netns).and_then(|netns| netns.run_in(connecting)?);
            for destination in stalls.handle_sockets(sockets.unwrap_or_default()) {
                tracing::debug!(task, %destination, "a connection attempt still hangs");
                let counts = CallCounts { failed: 1, ..CallCounts::default() };
                reading.add(task, target(&self.names, destination), counts);
            }
        }
    }

    fn update_names(&mut self) {
        let version = Some(self.plane.core.read().version);
        if self.names_version != version {
            let desired = self.plane.core.read();
            self.names = Names::new(&desired.named_table(), &desired.node, &desired.local, "");
            self.names_version = version;
        }
    }

    /// The tasks that have a network namespace of their own, by its cookie.
    fn containers(&self, tasks: &BTreeSet<String>) -> BTreeMap<u64, Container> {
        let desired = self.plane.core.read();
        let container = |task: &String| {
            let endpoint = desired.local.get(task)?;
            let container = Container { task: task.clone(), netns: endpoint.netns.clone() };
            Some((endpoint.netns_cookie, container))
        };
        tasks.iter().filter_map(container).collect()
    }
}

impl Reading {
    fn add(&mut self, task: &str, target: Option<CallTarget>, counts: CallCounts) {
        let Some(target) = target.filter(|_| counts.total() > 0) else { return };
        let targets = self.0.entry(task.to_owned()).or_default();
        if targets.len() < MAX_CALL_TARGETS || targets.contains_key(&target) {
            targets.entry(target).or_default().add(counts);
        }
    }

    fn into_report(self) -> CallReport {
        let list = |targets: BTreeMap<CallTarget, CallCounts>| {
            targets.into_iter().map(|(target, counts)| OutgoingCalls { target, counts }).collect()
        };
        self.0.into_iter().map(|(task, targets)| (task, list(targets))).collect()
    }
}

/// `None` for the container's own loopback, which health checks and the mesh proxy use.
fn target(names: &Names, destination: SocketAddr) -> Option<CallTarget> {
    let address = destination.ip().to_canonical();
    let port = destination.port();
    let destination = SocketAddr::new(address, port);
    if let Some(name) = names.end(destination).service {
        return Some(CallTarget::Service { name, port });
    }
    if address.is_loopback() {
        return None;
    }
    Some(if is_private(address) {
        CallTarget::Address(destination)
    } else {
        CallTarget::Internet { port }
    })
}

/// A resolver's error says nothing about a release. But many resolvers respond with an error to any
/// name without a dot, and such a name was meant to be a service.
fn lookup_counts(name: &str, counts: LookupCounts) -> CallCounts {
    let unknown_services = if name.contains('.') { 0 } else { counts.errors };
    CallCounts {
        succeeded: counts.found,
        failed: counts.not_found.saturating_add(unknown_services),
        denied: counts.denied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_addresses_count_together_and_loopback_not_at_all() {
        let of = |text: &str| target(&Names::default(), text.parse().unwrap());
        assert_eq!(of("[2001:db8::1]:443"), Some(CallTarget::Internet { port: 443 }));
        assert_eq!(of("203.0.113.9:443"), Some(CallTarget::Internet { port: 443 }));
        let private = CallTarget::Address("10.0.0.9:25".parse().unwrap());
        assert_eq!(of("[::ffff:10.0.0.9]:25"), Some(private));
        assert_eq!(of("[::ffff:127.0.0.1]:80"), None);
    }

    #[test]
    fn a_resolver_error_counts_only_for_a_name_without_a_dot() {
        let counts = LookupCounts { errors: 2, ..LookupCounts::default() };
        assert_eq!(lookup_counts("postgress", counts).failed, 2);
        assert_eq!(lookup_counts("api.example.com", counts).total(), 0);
    }
}
