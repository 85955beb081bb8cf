//! What this process has repaired on its host. `shoal status` and the metrics read it.
//!
//! Links, pins, files and helper processes are repaired in different crates, so the record belongs
//! to the process, as the registry of metrics does. Processes that run while the daemon is down leave
//! theirs in a file.
mod handover;

pub use handover::{adopt, leave_for_daemon};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// How long a repair counts as recent: long enough to look up why an alert fired.
pub const RECENT: Duration = Duration::from_secs(5 * 60);
/// The message of each repair in the log.
pub const LOG_MESSAGE: &str = "repairing what another program or a fault has changed";
/// Recent objects that are remembered. At this limit the oldest is forgotten.
const MAX_RECENT: usize = 32;

static LEDGER: Mutex<Ledger> = Mutex::new(Ledger::new());

/// The kind of a repaired object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Repaired {
    /// A network interface.
    Link,
    /// An address of an interface.
    Address,
    /// A route, a routing rule or a neighbour entry.
    Route,
    /// An eBPF program's place on an interface or a control group.
    Attachment,
    /// A pin in the BPF file system.
    Pin,
    /// A rule in the host's firewall.
    Rule,
    /// A socket, lock or record in the run directory.
    File,
    /// A helper process.
    Process,
}

impl Repaired {
    /// All kinds.
    pub const ALL: [Repaired; 8] = [
        Self::Link,
        Self::Address,
        Self::Route,
        Self::Attachment,
        Self::Pin,
        Self::Rule,
        Self::File,
        Self::Process,
    ];

    /// Its name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Link => "link",
            Self::Address => "address",
            Self::Route => "route",
            Self::Attachment => "attachment",
            Self::Pin => "pin",
            Self::Rule => "rule",
            Self::File => "file",
            Self::Process => "process",
        }
    }
}

/// The recent repairs of one object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repair {
    /// The object's kind.
    pub kind: Repaired,
    /// The object, as in "the interface shoal0".
    pub object: String,
    /// What was wrong the last time, as in "it was down".
    pub cause: String,
    /// How often it was repaired without a pause of [`RECENT`].
    pub times: u32,
    /// When it was last repaired.
    pub at: Instant,
}

/// Logs and counts a repair.
pub fn record(kind: Repaired, object: &str, cause: &str) {
    tracing::warn!(kind = kind.name(), object, cause, "{LOG_MESSAGE}");
    let mut ledger = LEDGER.lock();
    ledger.add(kind, object, cause, Instant::now());
    // Under the lock, because two threads would overwrite each other's file.
    handover::save(kind, object, cause);
}

/// The number of repairs of one kind since this process started.
pub fn total(kind: Repaired) -> u64 {
    LEDGER.lock().totals.get(&kind).copied().unwrap_or(0)
}

/// The objects that were repaired within [`RECENT`], the latest first.
pub fn recent() -> Vec<Repair> {
    LEDGER.lock().recent(Instant::now())
}

struct Ledger {
    totals: BTreeMap<Repaired, u64>,
    latest_first: VecDeque<Repair>,
}

impl Ledger {
    const fn new() -> Ledger {
        Ledger { totals: BTreeMap::new(), latest_first: VecDeque::new() }
    }

    fn add(&mut self, kind: Repaired, object: &str, cause: &str, now: Instant) {
        *self.totals.entry(kind).or_default() += 1;
        let position = self.latest_first.iter().position(|repair| repair.object == object);
        let earlier = position.and_then(|position| self.latest_first.remove(position));
        let earlier = earlier.filter(|repair| is_recent(repair, now));
        let times = earlier.map_or(1, |repair| repair.times.saturating_add(1));
        let repair =
            Repair { kind, object: object.to_owned(), cause: cause.to_owned(), times, at: now };
        self.latest_first.push_front(repair);
        self.latest_first.truncate(MAX_RECENT);
    }

    fn recent(&self, now: Instant) -> Vec<Repair> {
        self.latest_first.iter().filter(|repair| is_recent(repair, now)).cloned().collect()
    }
}

fn is_recent(repair: &Repair, now: Instant) -> bool {
    now.saturating_duration_since(repair.at) < RECENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_of_one_object_add_up_until_they_expire() {
        let start = Instant::now();
        let mut ledger = Ledger::new();
        ledger.add(Repaired::Link, "shoal0", "it was down", start);
        ledger.add(Repaired::Link, "shoal0", "it was removed", start + RECENT / 2);

        let recent = ledger.recent(start + RECENT);
        assert_eq!(recent.len(), 1);
        assert_eq!(recent[0].times, 2);
        assert_eq!(recent[0].cause, "it was removed");
        assert_eq!(ledger.recent(start + RECENT * 2), []);

        ledger.add(Repaired::Link, "shoal0", "it was down", start + RECENT * 2);
        assert_eq!(ledger.recent(start + RECENT * 2)[0].times, 1);
        assert_eq!(ledger.totals[&Repaired::Link], 3);
    }

    #[test]
    fn many_objects_are_all_counted_and_only_the_latest_are_listed() {
        let now = Instant::now();
        let mut ledger = Ledger::new();
        for number in 0..1_000 {
            ledger.add(Repaired::Link, &format!("veth {number}"), "it was down", now);
        }
        let recent = ledger.recent(now);
        assert_eq!(recent.len(), MAX_RECENT);
        assert_eq!(recent[0].object, "veth 999");
        assert_eq!(ledger.totals[&Repaired::Link], 1_000);
    }
}
