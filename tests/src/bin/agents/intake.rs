//! Processes a node's assignments with as little work as possible. Pure.
//!
//! An agent reads and assembles all rows. This module reads only the node's own tasks, and keeps
//! digests of the other rows. With the digests a new session starts like an agent's. The module
//! also checks that an incremental update matches the state before it.

use anyhow::Context as _;
use parking_lot::{Mutex, MutexGuard};
use shoal_model::{NodeAssignment, Row, RowKey, TaskState, WrongBase, row_digest};
use shoal_rpc::{Assignment, Section};
use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasherDefault, DefaultHasher, Hash as _, Hasher},
    sync::LazyLock,
};

/// Desired state of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DesiredTask {
    pub(crate) task: String,
    pub(crate) desired: TaskState,
    /// The state that the manager knows.
    pub(crate) known: TaskState,
}

/// Result of a complete assignment update.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Changes {
    pub(crate) generation: u64,
    /// Whether the list is complete. Tasks that are not in a complete list are removed.
    pub(crate) whole: bool,
    pub(crate) desired_tasks: Vec<DesiredTask>,
    pub(crate) gone: Vec<String>,
}

/// Everything a node has received so far.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    generation: u64,
    /// Received parts of an incomplete update.
    parts: Option<Changes>,
    /// Whether a complete assignment was requested.
    requested_whole: bool,
    /// Rows by the number of their section's name.
    sections: BTreeMap<u32, Rows>,
}

/// The number for "no row".
const NONE: u32 = 0;

/// Rows of a section: the number of each row by the number of its key.
#[derive(Debug, Default)]
struct Rows {
    sum: u64,
    rows: Vec<u32>,
}

impl Rows {
    /// Sets or removes a row. Returns the row before.
    fn put(&mut self, key: u32, row: u32) -> u32 {
        let key = key as usize;
        if key >= self.rows.len() {
            if row == NONE {
                return NONE;
            }
            // Grows in small steps, as thousands of nodes grow at the same moment.
            let more = (self.rows.len() / 8).clamp(16, 512).max(key + 1 - self.rows.len());
            if key >= self.rows.capacity() {
                self.rows.reserve_exact(more);
            }
            self.rows.resize(key + 1, NONE);
        }
        std::mem::replace(&mut self.rows[key], row)
    }
}

/// A row that many nodes receive, as numbers.
#[derive(Clone, Copy)]
struct Shared {
    section: u32,
    key: u32,
    row: u32,
}

/// Keys and rows that many nodes have in common. The first node that receives a row decodes it. All
/// nodes of a network have the same rows. Separate maps for ten thousand nodes would take
/// gigabytes, and decoding each row for each node would take more time than all other work.
struct Known {
    sections: HashMap<String, u32>,
    /// Names of sections, with the number of keys in each.
    names: Vec<(String, u32)>,
    /// Number of a key in its section, by the digest of section and key.
    keys: HashMap<u64, u32, BuildHasherDefault<AsItIs>>,
    /// Digests of rows by number, and numbers by digest.
    digests: Vec<u64>,
    rows: HashMap<u64, Shared, BuildHasherDefault<AsItIs>>,
}

impl Default for Known {
    fn default() -> Known {
        Known {
            sections: HashMap::new(),
            names: Vec::new(),
            keys: HashMap::default(),
            digests: vec![0], // of none
            rows: HashMap::default(),
        }
    }
}

static KNOWN: LazyLock<Mutex<Known>> = LazyLock::new(Mutex::default);

/// A hasher for keys that are already digests.
#[derive(Default)]
struct AsItIs(u64);

impl Hasher for AsItIs {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only numbers are hashed");
    }

    fn write_u64(&mut self, digest: u64) {
        self.0 = digest;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Known {
    fn get() -> MutexGuard<'static, Known> {
        KNOWN.lock()
    }

    fn section(&mut self, name: &str) -> u32 {
        if let Some(number) = self.sections.get(name) {
            return *number;
        }
        let number = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
        self.names.push((name.to_owned(), 0));
        self.sections.insert(name.to_owned(), number);
        number
    }

    fn key(&mut self, section: u32, kind: &str, id: &str) -> u32 {
        let mut hasher = DefaultHasher::new();
        (section, kind, id).hash(&mut hasher);
        let keys = &mut self.names[section as usize].1;
        *self.keys.entry(hasher.finish()).or_insert_with(|| {
            *keys += 1;
            *keys - 1
        })
    }

    fn row(&mut self, digest: u64, (section, kind, id): (&str, &str, &str)) -> Shared {
        let section = self.section(section);
        let key = self.key(section, kind, id);
        let row = u32::try_from(self.digests.len()).unwrap_or(u32::MAX);
        self.digests.push(digest);
        *self.rows.entry(digest).or_insert(Shared { section, key, row })
    }

    fn digest(&self, row: u32) -> u64 {
        self.digests.get(row as usize).copied().unwrap_or_default()
    }
}

impl Intake {
    /// Starts a session. Returns the sections received in earlier sessions.
    pub(crate) fn begin(&mut self) -> Vec<Section> {
        (self.parts, self.requested_whole) = (None, false);
        let known = Known::get();
        let section = |(name, rows): (&u32, &Rows)| Section {
            network: known.names[*name as usize].0.clone(),
            digest: rows.sum,
        };
        let mut sections: Vec<Section> = self.sections.iter().map(section).collect();
        sections.sort_by(|a, b| a.network.cmp(&b.network));
        sections
    }

    /// Processes a message. Returns the changes once the update is complete.
    pub(crate) fn take(
        &mut self,
        part: &Assignment,
    ) -> anyhow::Result<Result<Option<Changes>, WrongBase>> {
        let known = &mut *Known::get();
        let (generation, whole) = (part.generation, part.whole);
        let goes_on =
            |changes: &Changes| (changes.generation, changes.whole) == (generation, whole);
        let mut changes = match self.parts.take().filter(goes_on) {
            Some(changes) => changes,
            None if !whole && part.base != self.generation => {
                let wrong = WrongBase { base: part.base, present: self.generation };
                let first = !std::mem::replace(&mut self.requested_whole, true);
                return Ok(if first { Err(wrong) } else { Ok(None) });
            }
            None => {
                if whole {
                    let kept: Vec<u32> = part.kept.iter().map(|n| known.section(n)).collect();
                    self.sections.retain(|name, _| kept.contains(name));
                }
                Changes { generation, whole, ..Changes::default() }
            }
        };
        for key in &part.gone {
            match serde_json::from_slice(key).context("a bad key")? {
                // Dependencies of tasks are ignored, as no task really runs.
                RowKey::Node | RowKey::Dependency(..) => {}
                RowKey::Task(task) => changes.gone.push(task),
                RowKey::Peer { network, node } => self.remove(known, (&network, "peer", &node)),
                RowKey::Network(id) => drop(self.sections.remove(&known.section(&id))),
                RowKey::Service { network, service } => {
                    self.remove(known, (&network, "service", &service));
                }
                RowKey::Member { network, task } => {
                    self.remove(known, (&network, "member", &task));
                }
            }
        }
        for row in part.rows.iter().flat_map(|rows| Row::split(rows)) {
            let row = row?;
            let digest = row_digest(row);
            if let Some(shared) = known.rows.get(&digest).copied() {
                self.put(known, shared);
                continue;
            }
            let about = match Row::read(row)? {
                Row::Node { .. } | Row::Dependency(_) => continue,
                Row::Peer(row) => (row.network_id, "peer", row.node_id),
                Row::Network(row) => (row.id.clone(), "network", row.id),
                Row::Service(row) => (row.network_id, "service", row.id),
                Row::Member(row) => (row.at.network_id, "member", row.id),
                Row::Task(own) => {
                    let task = own.task;
                    let known = task.status.state;
                    changes.desired_tasks.push(DesiredTask {
                        task: task.id,
                        desired: task.desired,
                        known,
                    });
                    continue;
                }
            };
            let (section, kind, id) = &about;
            let shared = known.row(digest, (section, kind, id));
            self.put(known, shared);
        }
        if part.more {
            self.parts = Some(changes);
            return Ok(Ok(None));
        }
        (self.generation, self.requested_whole) = (generation, false);
        Ok(Ok(Some(changes)))
    }

    fn put(&mut self, known: &Known, Shared { section, key, row }: Shared) {
        let rows = self.sections.entry(section).or_default();
        let before = rows.put(key, row);
        let (before, now) = (known.digest(before), known.digest(row));
        rows.sum = rows.sum.wrapping_add(now).wrapping_sub(before);
    }

    fn remove(&mut self, known: &mut Known, (section, kind, id): (&str, &str, &str)) {
        let section = known.section(section);
        let Some(rows) = self.sections.get_mut(&section) else { return };
        let key = known.key(section, kind, id);
        let before = known.digest(rows.put(key, NONE));
        rows.sum = rows.sum.wrapping_sub(before);
    }
}

/// Returns the same result for an assignment that an agent assembled.
pub(crate) fn changes(assignment: &NodeAssignment) -> Changes {
    let desired_tasks = assignment.tasks.iter().map(|assigned| DesiredTask {
        task: assigned.task.id.clone(),
        desired: assigned.task.desired,
        known: assigned.task.status.state,
    });
    Changes {
        generation: assignment.generation,
        whole: true,
        desired_tasks: desired_tasks.collect(),
        gone: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_agent::{AssignmentAssembler, AssignmentUpdate};
    use shoal_model::{Meta, Timestamp, docker::TaskSpec};
    use std::sync::Arc;

    impl Intake {
        fn rows(&self, section: &str) -> usize {
            let rows = &self.sections[&Known::get().section(section)].rows;
            rows.iter().filter(|row| **row != NONE).count()
        }
    }

    fn own(id: &str) -> Vec<u8> {
        let spec: Arc<TaskSpec> = Arc::default();
        let row = serde_json::json!({ "Task": {
            "service_name": "web", "service_labels": {}, "networks": [],
            "task": {
                "id": id, "meta": Meta::default(), "service_id": "s", "slot": 1, "spec": spec,
                "spec_version": 1, "name": format!("web.1.{id}"), "desired": "Running",
                "not_before": Timestamp::default(), "networks": [],
                "status": {
                    "state": "Assigned", "since": Timestamp::default(), "message": "", "err": "",
                },
            },
        } });
        serde_json::from_value::<Row>(row).unwrap().write()
    }

    fn peer(id: &str, port: u16) -> Vec<u8> {
        let row = Row::Peer(shoal_model::PeerRow {
            network_id: "net".into(),
            node_id: id.into(),
            hostname: id.into(),
            public_key: "k".into(),
            endpoint: ([192, 0, 2, 1], port).into(),
            overlay: [10, 0, 0, 2].into(),
            accepts_aes: true,
            drain_addr: None,
            other_endpoints: Vec::new(),
            control_port: None,
            no_relay: false,
        });
        row.write()
    }

    fn part(generation: u64, base: Option<u64>, rows: Vec<Vec<u8>>, more: bool) -> Assignment {
        let (whole, base) = (base.is_none(), base.unwrap_or_default());
        let rows = rows.into_iter().map(Into::into).collect();
        Assignment { generation, whole, base, rows, more, ..Assignment::default() }
    }

    #[test]
    fn own_tasks_are_read_and_others_rows_kept_over_all_parts() {
        let mut intake = Intake::default();
        let first = part(5, None, vec![own("a"), peer("n", 1)], true);
        assert_eq!(intake.take(&first).unwrap(), Ok(None));
        let changes = intake.take(&part(5, None, vec![peer("m", 1), own("b")], false)).unwrap();
        let changes = changes.unwrap().unwrap();
        let tasks: Vec<&str> =
            changes.desired_tasks.iter().map(|desired_task| desired_task.task.as_str()).collect();
        assert_eq!((tasks, intake.rows("net")), (vec!["a", "b"], 2));
        assert_eq!(changes.desired_tasks[0].known, TaskState::Assigned);
    }

    #[test]
    fn a_new_session_says_the_same_as_an_agents() {
        let (mut intake, mut assembler) = (Intake::default(), AssignmentAssembler::default());
        let mut gone = part(6, Some(5), vec![peer("n", 2)], false);
        gone.gone = vec![
            serde_json::to_vec(&RowKey::Peer { network: "net".into(), node: "m".into() }).unwrap(),
        ];
        let all = [part(5, None, vec![peer("n", 1), peer("m", 1)], false), gone];
        for message in all {
            assert!(intake.take(&message).unwrap().unwrap().is_some());
            assert!(matches!(
                assembler.take(message, 0).unwrap(),
                Some(AssignmentUpdate::Assignment(_))
            ));
        }
        assert_eq!(intake.begin(), assembler.begin());
        assert_eq!(intake.begin()[0].digest, row_digest(&peer("n", 2)));
        let kept = Assignment { kept: vec!["net".into()], ..part(9, None, vec![], false) };
        assert!(intake.take(&kept).unwrap().unwrap().is_some());
        assert_eq!(intake.rows("net"), 1);
        intake.take(&part(10, None, vec![], false)).unwrap().unwrap();
        assert!(intake.begin().is_empty());
    }

    #[test]
    fn a_difference_to_something_else_asks_for_the_whole_once() {
        let mut intake = Intake::default();
        let stray = part(6, Some(5), vec![own("a")], false);
        assert_eq!(intake.take(&stray).unwrap(), Err(WrongBase { base: 5, present: 0 }));
        assert_eq!(intake.take(&stray).unwrap(), Ok(None));
        assert!(intake.take(&part(7, None, vec![], false)).unwrap().unwrap().is_some());
        let next = intake.take(&part(9, Some(7), vec![own("b")], false)).unwrap().unwrap();
        assert_eq!(next.unwrap().generation, 9);
    }
}
