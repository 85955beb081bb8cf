//! The checks that end every cluster test: no error in any log, no unexpected drop, and no repair.
//!
//! This file collects what the nodes have recorded, and [`rules`] judges it.

mod rules;

pub use rules::Dropped;

use crate::{Cluster, LbDrop, Node, http, in_network_of, node::metrics_url, program};
use parking_lot::Mutex;
use rules::{Expected, Line, Record};
use shoal_common::repairs::Repaired;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

/// A daemon that takes longer for its metrics is overloaded or hangs. Its drops are not checked.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long after its end a test can cause drops. Its removed tasks have ten seconds to stop, and
/// the daemon copies the overlay's counters once a second.
const LATE_DROPS: Duration = Duration::from_secs(15);

/// The state of one cluster's checks.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    expected: Expected,
    /// Whether any error, drop and repair is expected.
    expects_damage: bool,
    /// What each node had recorded when the test began, by its name. A new cluster has no entries.
    before: BTreeMap<String, Record>,
    /// Notable lines of logs that a boot has deleted, by the node's name.
    saved_lines: BTreeMap<String, Vec<Line>>,
    /// What processes logged while a power failure killed one after the other.
    last_words: BTreeSet<Line>,
}

impl Cluster {
    /// Declares that this test may cause errors that contain this text in a node's log.
    pub fn expect_error(&self, text: &'static str) {
        self.checks().lock().expected.errors.push(text);
    }

    /// Declares that this test may cause drops for this reason.
    pub fn expect_drops(&self, reason: impl Into<Dropped>) {
        self.checks().lock().expect_drops(reason.into());
    }

    /// Declares that this test may cause repairs of this kind.
    pub fn expect_repair(&self, kind: Repaired) {
        self.checks().lock().expected.repairs.push(kind);
    }

    /// Declares that this cluster is broken on purpose, and that the test judges the effects itself.
    pub fn expect_damage(&self) {
        self.checks().lock().expects_damage = true;
    }

    /// Begins a test on a shared cluster. Earlier events and declarations no longer count.
    pub fn begin_test(&self) {
        let before = self.records();
        let mut checks = self.checks().lock();
        checks.before = before;
        let late_drops = checks.expected.next_test();
        if !late_drops.is_empty() {
            self.skip_late_drops(late_drops);
        }
    }

    /// Reads the counters again in the background, so that the test need not wait for the end of
    /// the previous test's drops.
    fn skip_late_drops(&self, reasons: Vec<Dropped>) {
        let checks = Arc::clone(self.checks());
        let mut holders = BTreeMap::new();
        for node in self.nodes() {
            holders.insert(node.name().to_owned(), node.holder());
        }
        thread::spawn(move || {
            thread::sleep(LATE_DROPS);
            for (node, holder) in holders {
                let later = read_drops(holder);
                if let Some(before) = checks.lock().before.get_mut(&node) {
                    before.skip_drops(&reasons, &later);
                }
            }
            checks.lock().expected.end_late_drops(&reasons);
        });
    }

    /// Runs the checks. Dropping or removing a cluster does this too.
    ///
    /// # Panics
    ///
    /// If a node has logged an error, dropped a packet or repaired something, and the test has not
    /// declared it.
    pub fn end_test(&self) {
        fail_on(&self.violations());
    }

    /// Finds nothing in the demo, in a benchmark, or in a test that has already failed.
    pub(crate) fn violations(&self) -> Vec<String> {
        if !program::is_test() || thread::panicking() || self.checks().lock().expects_damage {
            return Vec::new();
        }
        // The ingress proxy may still close its connections to a task that has lost its route.
        if self.nodes().iter().any(|node| node.exec_root().join("http.log").exists()) {
            self.expect_drops(LbDrop::OtherNetwork);
        }
        let records = self.records();
        let checks = self.checks().lock();
        let mut found = Vec::new();
        for (node, now) in &records {
            let violations = rules::violations(checks.before.get(node), now, &checks.expected);
            found.extend(violations.iter().map(|violation| format!("{node}: {violation}")));
        }
        found
    }

    /// Reads all nodes at once, so that several that hang cost only one timeout.
    fn records(&self) -> BTreeMap<String, Record> {
        thread::scope(|scope| {
            let mut threads = BTreeMap::new();
            for node in self.nodes() {
                threads.insert(node.name(), scope.spawn(|| record(node, self.checks())));
            }
            let mut records = BTreeMap::new();
            for (name, thread) in threads {
                records.insert(name.to_owned(), thread.join().expect("reading does not panic"));
            }
            records
        })
    }
}

impl Checks {
    pub(crate) fn expect_drops(&mut self, reason: Dropped) {
        self.expected.drops.push(reason);
    }

    /// Keeps what the checks need from the logs in a node's run directory, before a boot empties it.
    pub(crate) fn save_logs(&mut self, node: &Node) {
        let saved = self.saved_lines.entry(node.name().to_owned()).or_default();
        saved.extend(notable_lines(helper_logs(node)));
    }
}

/// Excuses what a node logs during `kill`. Its last processes may notice the loss of the first ones,
/// which they could not in a real power failure.
pub(crate) fn without_last_words<T>(
    node: &Node,
    checks: &Mutex<Checks>,
    kill: impl FnOnce() -> T,
) -> T {
    let before = notable_lines(all_logs(node));
    let result = kill();
    let after = notable_lines(all_logs(node));
    checks.lock().last_words.extend(after.into_iter().filter(|line| !before.contains(line)));
    result
}

pub(crate) fn fail_on(violations: &[String]) {
    /// An error that repeats would bury the others.
    const MAX_SHOWN: usize = 40;
    assert!(
        violations.is_empty(),
        "the nodes recorded what this test has not declared:\n{}\nFix the cause. If the test \
         provokes it on purpose, call `expect_error`, `expect_drops` or `expect_repair`.",
        violations[..violations.len().min(MAX_SHOWN)].join("\n")
    );
}

fn record(node: &Node, checks: &Mutex<Checks>) -> Record {
    let drops = if can_answer(node) { read_drops(node.holder()) } else { BTreeMap::new() };
    let mut lines = notable_lines(all_logs(node));
    let checks = checks.lock();
    lines.extend(checks.saved_lines.get(node.name()).into_iter().flatten().cloned());
    lines.retain(|line| !checks.last_words.contains(line));
    Record { lines, drops }
}

/// Returns no counters if the daemon does not answer.
fn read_drops(holder: u32) -> BTreeMap<String, u64> {
    match in_network_of(holder, || http::get_within(&metrics_url(), METRICS_TIMEOUT)) {
        Ok(Ok(response)) => rules::drops(&response.body),
        Ok(Err(_)) | Err(_) => BTreeMap::new(),
    }
}

/// The kernel accepts connections for a stopped process, so a request would wait for its timeout.
fn can_answer(node: &Node) -> bool {
    let Some(pid) = node.daemon_pid() else { return false };
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    status.is_ok_and(|status| !status.contains("State:\tT"))
}

fn all_logs(node: &Node) -> Vec<PathBuf> {
    let mut logs = helper_logs(node);
    logs.push(node.log_path());
    logs
}

fn helper_logs(node: &Node) -> Vec<PathBuf> {
    let entries = fs::read_dir(node.exec_root()).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect()
}

fn notable_lines(logs: Vec<PathBuf>) -> Vec<Line> {
    let mut lines = Vec::new();
    for path in logs {
        // A node whose daemon never ran has no log.
        let Ok(text) = fs::read(&path) else { continue };
        let file = path.file_name().expect("a log has a name").to_string_lossy();
        lines.extend(rules::notable_lines(&file, &text));
    }
    lines
}
