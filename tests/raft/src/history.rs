//! What has happened, and the rules about it that hold at any time.

use serde::{Deserialize, Serialize};
use shoal_store::environment::{Content, Persisted};
use std::{collections::BTreeMap, ops::AddAssign, time::Duration};

/// Lines of the story that a report ends with.
const STORY: usize = 80;

/// What must hold. The rules are those of `docs/contributing/fault-testing.md`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Rule {
    /// All managers apply the same entries in the same order.
    Entries,
    /// One manager at most leads in a term.
    Leader,
    /// A snapshot replaces no newer state.
    Snapshot,
    /// A read sees what was acknowledged before it began.
    Read,
    /// An acknowledged write stays, with the version it was acknowledged with.
    Acknowledged,
    /// A client's writes have versions in the order in which it made them.
    Order,
    /// A manager has after a restart what it had confirmed to another: entries of the one that led, and its vote.
    Persisted,
    /// A store fails only if its disk has failed.
    Failed,
    /// A store that was closed in whatever way can be opened again, unless its disk has failed.
    Opened,
    /// The cluster recovers from all faults in time.
    Recovers,
    /// A leader stays while it reaches a majority, however far that is.
    Steady,
    /// The simulation itself works. What breaks it says nothing about the store.
    Simulation,
}

/// A rule that was broken, and how.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Violation {
    /// Which.
    pub rule: Rule,
    /// What has happened.
    pub text: String,
}

/// An object a client has asked for.
#[derive(Clone, Debug)]
pub(crate) struct WriteRequest {
    pub(crate) id: String,
    /// Requests of one round are sent at the same time. The next round begins when all objects of
    /// this one are known to exist.
    pub(crate) round: u64,
    /// The acknowledged version, and the number of the acknowledged attempt.
    pub(crate) version: Option<u64>,
    pub(crate) attempt: u32,
    /// Whether the object is known to exist.
    pub(crate) there: bool,
}

/// Figures of a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Figures {
    /// Writes known to be there.
    pub writes: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Leaderships.
    pub leaders: u64,
    /// Snapshots that managers took from others or found at their start.
    pub snapshots: u64,
    /// Faults.
    pub faults: u64,
    /// Starts of a manager.
    pub starts: u64,
    /// Changes of the managers that were made.
    pub members: u64,
    /// Simulated time.
    pub time: Duration,
}

impl AddAssign for Figures {
    fn add_assign(&mut self, other: Figures) {
        self.writes += other.writes;
        self.reads += other.reads;
        self.leaders += other.leaders;
        self.snapshots += other.snapshots;
        self.faults += other.faults;
        self.starts += other.starts;
        self.members += other.members;
        self.time += other.time;
    }
}

#[derive(Default)]
pub(crate) struct History {
    pub(crate) figures: Figures,
    pub(crate) write_requests: BTreeMap<String, Vec<WriteRequest>>,
    /// By index, as the first manager applied it.
    entries: BTreeMap<u64, (Content, usize)>,
    /// The last index each manager has applied since its start.
    applied: BTreeMap<usize, u64>,
    /// By term.
    leaders: BTreeMap<u64, usize>,
    /// What each manager has confirmed to others.
    confirmed: BTreeMap<usize, Persisted>,
    violation: Option<Violation>,
    story: Vec<String>,
    pub(crate) aloud: bool,
    /// Directory of the disks. Its name differs in each run and is not part of the history.
    pub(crate) directory: String,
    fingerprint: u64,
    pub(crate) now: Duration,
}

impl History {
    /// The first rule that was broken.
    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    pub(crate) fn violate(&mut self, rule: Rule, what: String) {
        let text = self.nameless(what);
        self.note(format!("VIOLATION: {text}"));
        self.violation.get_or_insert(Violation { rule, text });
    }

    fn nameless(&self, text: String) -> String {
        text.replace(&self.directory, "")
    }

    /// Of all that has happened.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn story(&self) -> &[String] {
        &self.story[self.story.len().saturating_sub(STORY)..]
    }

    /// Something that a reader of the story wants to know.
    pub(crate) fn note(&mut self, what: String) {
        let what = self.nameless(what);
        let line = format!("{:9.3} {what}", self.now.as_secs_f64());
        self.mix(&line);
        if self.aloud {
            println!("{line}");
        }
        self.story.push(line);
    }

    /// Something that only the fingerprint wants to know: FNV-1a.
    pub(crate) fn mix(&mut self, what: &str) {
        for byte in what.bytes() {
            self.fingerprint = (self.fingerprint ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// A manager's process begins.
    pub(crate) fn started(&mut self, manager: usize) {
        self.figures.starts += 1;
        self.applied.remove(&manager);
    }

    /// A manager applies an entry: the one after the last, and the same as all others at that index.
    pub(crate) fn applying(&mut self, manager: usize, index: u64, content: Content) {
        self.mix(&format!("{:?} m{manager} {index} {content:?}", self.now));
        if let Some(leader) = content.leader.strip_prefix('m').and_then(|n| n.parse().ok()) {
            self.leads(leader, content.term);
        }
        let expected = self.applied.get(&manager).map_or(0, |last| last + 1);
        if index != expected {
            self.violate(
                Rule::Entries,
                format!("m{manager} applies entry {index}, not {expected}"),
            );
        }
        self.applied.insert(manager, index);
        match self.entries.get(&index) {
            None => drop(self.entries.insert(index, (content, manager))),
            Some((known, _)) if *known == content => {}
            Some((known, first)) => {
                let differ = format!(
                    "m{manager} applies {content:?} at {index}, where m{first} applied {known:?}"
                );
                self.violate(Rule::Entries, differ);
            }
        }
    }

    /// A manager's state is that of a snapshot: not of an older one than the state it replaces.
    pub(crate) fn installed(&mut self, manager: usize, index: u64) {
        self.figures.snapshots += 1;
        self.note(format!("m{manager} has a snapshot up to {index}"));
        let last = self.applied.insert(manager, index);
        if let Some(last) = last.filter(|last| *last > index) {
            self.violate(
                Rule::Snapshot,
                format!("m{manager} goes back from {last} to a snapshot up to {index}"),
            );
        }
    }

    /// A manager reports to another that this is on its disk.
    pub(crate) fn confirmed(&mut self, manager: usize, persisted: Persisted) {
        let confirmed = self.confirmed.entry(manager).or_default();
        // An answer that is late says nothing of what a newer leader has discarded since.
        if persisted.vote >= confirmed.vote {
            confirmed.vote = persisted.vote;
            confirmed.last = persisted.last.max(confirmed.last.take());
        }
    }

    /// A manager discards the entries from one on, for a newer leader.
    pub(crate) fn truncating(&mut self, manager: usize, from: Persisted) {
        let confirmed = self.confirmed.entry(manager).or_default();
        confirmed.vote = from.vote.max(confirmed.vote.take());
        let index =
            |persisted: &Option<(u64, String, u64)>| persisted.as_ref().map(|(_, _, index)| *index);
        if index(&confirmed.last) >= index(&from.last) {
            confirmed.last = None;
        }
    }

    /// A manager's store is opened: it has what it has confirmed.
    pub(crate) fn opened(&mut self, manager: usize, persisted: Persisted) {
        let confirmed = self.confirmed.get(&manager).cloned().unwrap_or_default();
        if persisted.vote < confirmed.vote || persisted.last < confirmed.last {
            self.violate(
                Rule::Persisted,
                format!(
                    "m{manager} has {persisted:?} after a restart, and had confirmed {confirmed:?}"
                ),
            );
        }
    }

    /// A manager's disk is wiped, and no other manager counts on it.
    pub(crate) fn wiped(&mut self, manager: usize) {
        self.confirmed.remove(&manager);
    }

    /// A manager believes that it leads. No other manager ever did in this term.
    pub(crate) fn leads(&mut self, manager: usize, term: u64) {
        match self.leaders.get(&term) {
            None => {
                self.leaders.insert(term, manager);
                self.figures.leaders += 1;
                self.note(format!("m{manager} leads in term {term}"));
            }
            Some(first) if *first == manager => {}
            Some(first) => {
                let first = *first;
                self.violate(Rule::Leader, format!("m{first} and m{manager} lead in term {term}"));
            }
        }
    }

    /// How many objects of each client are there for certain.
    pub(crate) fn acknowledged(&self) -> BTreeMap<String, u64> {
        let there = |write_requests: &Vec<WriteRequest>| {
            write_requests.iter().filter(|write_request| write_request.there).count() as u64
        };
        self.write_requests
            .iter()
            .map(|(client, write_requests)| (client.clone(), there(write_requests)))
            .collect()
    }

    /// A read that began when so many were acknowledged sees them.
    pub(crate) fn read(&mut self, began: &BTreeMap<String, u64>, seen: &BTreeMap<String, u64>) {
        self.figures.reads += 1;
        for (client, least) in began {
            let found = seen.get(client).copied().unwrap_or(0);
            if found < *least {
                self.violate(Rule::Read, format!(
                    "a read sees {found} objects of {client}, of which {least} were acknowledged \
                     before it began"
                ));
            }
        }
    }

    /// Once all is well: every acknowledged write is in the state, with its version, in its order.
    pub(crate) fn judge(&mut self, state: &shoal_model::State) {
        for (client, write_requests) in self.write_requests.clone() {
            // The greatest version of the rounds before, and of this one.
            let (mut before, mut round) = ((0, String::new()), (0, String::new()));
            let mut number = 0;
            for (at, write_request) in write_requests.iter().enumerate() {
                let found = state.nodes.get(&write_request.id).map(|node| node.meta.version);
                let Some(version) = found else {
                    if write_request.there {
                        self.violate(
                            Rule::Acknowledged,
                            format!("{} is lost, which was acknowledged", write_request.id),
                        );
                    }
                    continue;
                };
                if write_request.version.is_some_and(|acknowledged| acknowledged != version) {
                    self.violate(
                        Rule::Acknowledged,
                        format!(
                            "{} has version {version}, not {:?} as acknowledged",
                            write_request.id, write_request.version
                        ),
                    );
                }
                if write_request.round != number {
                    number = write_request.round;
                    before = std::mem::take(&mut round).max(before);
                }
                if version <= before.0 {
                    self.violate(Rule::Order, format!(
                        "{client} wrote {} after {}, it has version {version}, not more than {}",
                        write_request.id, before.1, before.0
                    ));
                }
                let earlier = write_requests[..at]
                    .iter()
                    .rev()
                    .find(|w| w.round == write_request.round && w.attempt == write_request.attempt);
                if let Some(earlier) = earlier
                    && let (Some(first), Some(second)) = (earlier.version, write_request.version)
                    && first >= second
                {
                    self.violate(Rule::Order, format!(
                        "{client} asked for {} before {}, they have versions {first} and {second}",
                        earlier.id, write_request.id
                    ));
                }
                round = round.max((version, write_request.id.clone()));
            }
        }
    }
}
