//! Which test runs begin when, and how many at a time. The sooner the long ones begin, the less is
//! left for the end, when only one of them keeps the machine.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Condvar, Mutex, PoisonError},
    thread,
};

/// Programs without a cluster that take long and mostly wait. They begin first.
const FIRST: [&str; 6] = [
    "runtime/containers: runtime",
    "control/manager/leader: over_grpc",
    "ebpf/packet-tests: packets",
    "dataplane/http: proxy",
    "dataplane/overlay: overlay",
    "control/manager/proxy-certificates: acme",
];
/// Programs that compute all the time, in simulated time and on several cores. They run at the
/// lowest priority beside all others: they use what those leave, and disturb no test that depends
/// on real time.
const SIMULATIONS: [&str; 2] = ["tests/simulator", "tests/raft"];

/// Number of runs that one cluster's share is divided into. The runs end at about the same time,
/// although their durations are estimates.
const PARTS_PER_CLUSTER: usize = 2;

/// Modules with a shared cluster of their own. Each gets a run, since such a cluster would stay, and
/// use CPU time, to the end of a longer one.
const OWN_RUN: [&str; 3] = ["http", "managers", "silence"];

/// Kinds of test runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Multi-node tests.
    WithCluster,
    Other,
    Simulation,
}

/// What each thread runs.
pub(crate) fn threads() -> Vec<Kind> {
    let mut threads = vec![Kind::WithCluster; clusters()];
    threads.extend(vec![Kind::Other; clusters()]);
    threads.push(Kind::Simulation);
    threads
}

/// Limits the runs that are active at a time. Other programs start as the clusters finish, instead of
/// competing with all of them.
#[derive(Default)]
pub(crate) struct Slots {
    taken: Mutex<usize>,
    freed: Condvar,
}

/// Frees its slot when it is dropped.
pub(crate) struct Slot<'a>(&'a Slots);

impl Slots {
    /// Waits for a free slot.
    pub(crate) fn take(&self) -> Slot<'_> {
        let taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = self.freed.wait_while(taken, |taken| *taken >= clusters());
        *taken.unwrap_or_else(PoisonError::into_inner) += 1;
        Slot(self)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        *self.0.taken.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.0.freed.notify_one();
    }
}

fn cores() -> usize {
    thread::available_parallelism().map_or(2, usize::from)
}

/// Number of clusters, with one run of multi-node tests each, that are there at the same time.
fn clusters() -> usize {
    (cores() + 1).min(6)
}

/// Number of a program's tests that run at a time, if it is not that of the cores.
pub(crate) fn test_threads(program: &str) -> Option<usize> {
    // The runtime's tests have a harness of their own.
    (rank(program) < FIRST.len() && !program.starts_with("runtime/")).then(|| cores() + 2)
}

/// Number of runs that the multi-node tests are divided into.
pub(crate) fn parts() -> usize {
    PARTS_PER_CLUSTER * clusters()
}

/// Kind of a program without a cluster, by its name.
pub(crate) fn kind(program: &str) -> Kind {
    let simulates = SIMULATIONS.iter().any(|name| program.starts_with(name));
    if simulates { Kind::Simulation } else { Kind::Other }
}

/// Sort key of a program without a cluster, by its name.
pub(crate) fn rank(program: &str) -> usize {
    // Unit tests are short, so they fill the gaps at the end.
    let otherwise = FIRST.len() + usize::from(!program.ends_with("(test)"));
    FIRST.iter().position(|name| program.starts_with(name)).unwrap_or(otherwise)
}

/// Divides multi-node tests into parts of about equal duration, the longest first. Tests of one
/// module stay together, as they may share more than the cluster.
pub(crate) fn divide<'a>(
    tests: impl Iterator<Item = &'a str>,
    parts: usize,
    duration: impl Fn(&str) -> usize,
) -> Vec<Vec<&'a str>> {
    let mut modules: BTreeMap<&str, (usize, Vec<&str>)> = BTreeMap::new();
    for test in tests {
        let (length, of_module) = modules.entry(module(test)).or_default();
        *length += duration(test);
        of_module.push(test);
    }
    let own: Vec<_> = OWN_RUN.iter().filter_map(|name| modules.remove(name)).collect();
    let mut modules: Vec<_> = modules.into_values().collect();
    modules.sort_by_key(|(length, _)| Reverse(*length));
    let mut divided: Vec<(usize, Vec<&str>)> = vec![(0, Vec::new()); parts];
    for (length, tests) in modules {
        if let Some(shortest) = divided.iter_mut().min_by_key(|(length, _)| *length) {
            shortest.0 += length;
            shortest.1.extend(tests);
        }
    }
    divided.extend(own);
    divided.sort_by_key(|(length, _)| Reverse(*length));
    divided.into_iter().map(|(_, tests)| tests).collect()
}

fn module(test: &str) -> &str {
    match test.rsplit_once("::").map_or("", |(module, _)| module) {
        // Their tests use the cluster of `managers`, so that it is made once.
        "events" | "faults" | "lock" | "rotation" | "status::of_managers" => "managers",
        module if module.starts_with("http::") && module != "http::cases" => "http",
        module => module,
    }
}

#[cfg(test)]
mod tests;
