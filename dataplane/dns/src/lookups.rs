//! Results of containers' lookups: totals by service for metrics, and names by task for verified
//! updates. Queries that the kernel answers always succeed, and are not counted here.
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

/// Upper bounds of the latency classes in microseconds. The last class has none.
pub const LOOKUP_BOUNDS: [u64; 8] =
    [1_000, 5_000, 25_000, 100_000, 250_000, 1_000_000, 4_000_000, u64::MAX];
/// Names that are kept for a task between two readings. Further ones count only in the totals.
const MAX_NAMES: usize = 32;
/// Services without a local container that keep their totals, so that a crash loop is visible.
const MAX_UNUSED_SERVICES: usize = 64;

/// How a lookup ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LookupResult {
    Found,
    NotFound,
    Denied,
    Error,
}

/// Lookups by their result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LookupCounts {
    /// The name exists, though perhaps without records of that type.
    pub found: u64,
    /// The name does not exist.
    pub not_found: u64,
    /// An egress allowlist or an internal network forbids the name.
    pub denied: u64,
    /// No resolver gave a usable response.
    pub errors: u64,
}

impl LookupCounts {
    fn add(&mut self, result: LookupResult) {
        match result {
            LookupResult::Found => self.found += 1,
            LookupResult::NotFound => self.not_found += 1,
            LookupResult::Denied => self.denied += 1,
            LookupResult::Error => self.errors += 1,
        }
    }
}

/// All lookups of one service's containers on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceLookups {
    /// Their results.
    pub counts: LookupCounts,
    /// Their number in each class of [`LOOKUP_BOUNDS`].
    pub classes: [u64; LOOKUP_BOUNDS.len()],
    /// The sum of their durations in microseconds.
    pub micros: u64,
    /// Whether the service has no container on this node at present.
    pub is_idle: bool,
}

/// One task's address lookups, by name.
pub type NameLookups = BTreeMap<String, LookupCounts>;

/// The records of all name servers of a node.
#[derive(Debug, Default)]
pub struct Lookups {
    services: Mutex<BTreeMap<String, Arc<Mutex<ServiceLookups>>>>,
    tasks: Mutex<BTreeMap<String, Weak<Mutex<NameLookups>>>>,
}

impl Lookups {
    /// The totals of each service that has looked something up.
    pub fn by_service(&self) -> BTreeMap<String, ServiceLookups> {
        let services = self.services.lock();
        let all = services.iter().map(|(name, totals)| {
            let is_idle = Arc::strong_count(totals) == 1;
            (name.clone(), ServiceLookups { is_idle, ..totals.lock().clone() })
        });
        all.filter(|(_, totals)| totals.counts != LookupCounts::default()).collect()
    }

    /// Returns a task's lookups since the last call.
    pub fn take_names(&self, task: &str) -> NameLookups {
        let names = self.tasks.lock().get(task).and_then(Weak::upgrade);
        names.map(|names| mem::take(&mut *names.lock())).unwrap_or_default()
    }

    pub(crate) fn recorder(&self, service: &str, task: &str) -> Recorder {
        let mut services = self.services.lock();
        let totals = Arc::clone(services.entry(service.to_owned()).or_default());
        let unused = services.values().filter(|totals| Arc::strong_count(totals) == 1);
        if unused.count() > MAX_UNUSED_SERVICES {
            services.retain(|_, totals| Arc::strong_count(totals) > 1);
        }
        let names = Arc::default();
        let mut tasks = self.tasks.lock();
        tasks.retain(|_, names| names.strong_count() > 0);
        tasks.insert(task.to_owned(), Arc::downgrade(&names));
        Recorder { totals, names }
    }
}

/// Where one name server records its lookups.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    totals: Arc<Mutex<ServiceLookups>>,
    names: Arc<Mutex<NameLookups>>,
}

impl Recorder {
    /// `name` is `None` unless the query asks for addresses.
    pub(crate) fn record(&self, name: Option<&str>, result: LookupResult, took: Duration) {
        let micros = took.as_micros() as u64;
        let mut totals = self.totals.lock();
        totals.counts.add(result);
        totals.classes[LOOKUP_BOUNDS.partition_point(|bound| *bound < micros)] += 1;
        totals.micros += micros;
        let Some(name) = name else { return };
        let mut names = self.names.lock();
        if let Some(counts) = names.get_mut(name) {
            counts.add(result);
        } else if names.len() < MAX_NAMES {
            names.entry(name.to_owned()).or_default().add(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_names_take_bounded_room_and_displace_nothing_of_another_task() {
        let lookups = Lookups::default();
        let crawler = lookups.recorder("crawler", "c1");
        let worker = lookups.recorder("worker", "w1");
        for number in 0..1_000_000 {
            crawler.record(Some(&number.to_string()), LookupResult::NotFound, Duration::ZERO);
        }
        worker.record(Some("db"), LookupResult::Found, Duration::from_millis(5));
        assert_eq!(lookups.take_names("c1").len(), MAX_NAMES);
        assert_eq!(lookups.take_names("w1")["db"].found, 1);
        assert!(lookups.take_names("w1").is_empty());
        let totals = lookups.by_service();
        assert_eq!(totals["crawler"].counts.not_found, 1_000_000);
        assert_eq!(totals["worker"].classes, [0, 1, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn totals_outlast_a_task_but_removed_services_do_not_pile_up() {
        let lookups = Lookups::default();
        let crash = |service: &str| {
            lookups.recorder(service, "t").record(None, LookupResult::Error, Duration::ZERO);
        };
        crash("worker");
        crash("worker");
        assert_eq!(lookups.by_service()["worker"].counts.errors, 2);
        assert!(lookups.by_service()["worker"].is_idle);
        let running = lookups.recorder("worker", "t");
        assert!(!lookups.by_service()["worker"].is_idle);
        drop(running);
        (0..1_000).for_each(|number| crash(&number.to_string()));
        assert!(lookups.by_service().len() <= MAX_UNUSED_SERVICES + 1);
    }
}
