//! The node's assignment on disk.
use anyhow::Result;
use serde::{Deserialize, Serialize};
use shoal_common::{
    Durability, Journal, JsonFile, OnDamage, replace_file, spawn_blocking, sync_file,
};
use shoal_model::{NodeAssignment, NodeTable, TableEntry, TableList};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Name of the file.
pub(crate) const ASSIGNMENT_FILE: &str = "assignment.json";

/// Changes are saved before they are applied. But in a large cluster the table is large and changes
/// often: once writing has taken this long, changes of only the table wait for [`SAVE_DELAY`].
const WRITE_BUDGET: Duration = Duration::from_millis(50);

/// Changes survive a power cut after this time. No task waits for the disk.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// Pause after a failed attempt to save. The disk may be full for long.
const SAVE_RETRY: Duration = Duration::from_secs(10);

/// Loads the assignment that was saved last. So the node knows its tasks before a manager answers.
pub(crate) fn load_assignment(file: &Path) -> Option<Arc<NodeAssignment>> {
    JsonFile::new(file, OnDamage::Ignore)
        .read_with_journal(|old, change: Change| change.apply(old))
        .unwrap_or_else(|error| error.logged("the node waits for the leader's assignment"))
        .map(Arc::new)
}

/// A line of the journal.
#[derive(Serialize, Deserialize)]
struct Change {
    /// Ids of the networks, peers and services that have changed or gone.
    ids: [Vec<String>; 3],
    has_same_tasks: bool,
    /// The new assignment, without what is the same.
    new: NodeAssignment,
}

impl Change {
    fn between(old: &NodeAssignment, new: &NodeAssignment) -> Change {
        let (a, b, has_same_tasks) = (&old.table, &new.table, old.tasks == new.tasks);
        let ids = [
            a.networks.changed(&b.networks),
            a.peers.changed(&b.peers),
            a.services.changed(&b.services),
        ];
        let table = NodeTable {
            networks: b.networks.select(ids[0].clone()),
            peers: b.peers.select(ids[1].clone()),
            services: b.services.select(ids[2].clone()),
            ..*b
        };
        let tasks = if has_same_tasks { Vec::new() } else { new.tasks.clone() };
        Change {
            ids: ids.map(|ids| ids.into_iter().map(str::to_owned).collect()),
            has_same_tasks,
            new: NodeAssignment {
                generation: new.generation,
                tasks,
                dependencies: Vec::new(),
                table,
            },
        }
    }

    fn apply(self, old: NodeAssignment) -> NodeAssignment {
        fn complete<T: TableEntry>(new: &mut TableList<T>, mut old: TableList<T>, ids: &[String]) {
            ids.iter().for_each(|id| old.set(id, new.get(id).cloned()));
            *new = old;
        }
        let Change { ids: [networks, peers, services], has_same_tasks, mut new } = self;
        complete(&mut new.table.networks, old.table.networks, &networks);
        complete(&mut new.table.peers, old.table.peers, &peers);
        complete(&mut new.table.services, old.table.services, &services);
        if has_same_tasks {
            new.tasks = old.tasks;
        }
        new
    }
}

/// The file with the saved assignment.
pub(crate) struct SavedAssignment {
    file: PathBuf,
    journal: Journal,
    assignment: Option<Arc<NodeAssignment>>,
    due: Option<Instant>,
    /// What is used of [`WRITE_BUDGET`].
    spent: Duration,
}

impl SavedAssignment {
    pub(crate) fn new(file: PathBuf) -> SavedAssignment {
        SavedAssignment {
            file,
            journal: Journal::default(),
            assignment: None,
            due: None,
            spent: Duration::ZERO,
        }
    }

    /// Saves an assignment if it has changed: immediately if that is cheap or its tasks have changed,
    /// otherwise after [`SAVE_DELAY`].
    pub(crate) fn update(&mut self, assignment: &Arc<NodeAssignment>) {
        if self.is_written(assignment) {
            return;
        }
        let saved = self.assignment.as_deref();
        if self.spent < WRITE_BUDGET || saved.is_none_or(|saved| saved.tasks != assignment.tasks) {
            let (began, due) = (Instant::now(), self.due);
            self.write(assignment);
            self.spent += began.elapsed();
            self.due = self.due.or(due);
        }
        // After a failed write, `due` is the time of the next attempt.
        self.due.get_or_insert_with(|| Instant::now() + SAVE_DELAY);
    }

    /// Saves the newest assignment if it is not saved yet, and flushes the file to the disk.
    pub(crate) fn sync(&mut self, newest: &Arc<NodeAssignment>) {
        (self.due, self.spent) = (None, Duration::ZERO);
        if !self.is_written(newest) {
            self.write(newest);
        }
        let is_written = self.due.is_none();
        if is_written {
            let (file, journal) = (self.file.clone(), self.journal.path().map(Path::to_owned));
            spawn_blocking(move || {
                if let Err(error) =
                    [&file].into_iter().chain(&journal).try_for_each(|f| sync_file(f))
                {
                    tracing::warn!(%error, "cannot sync {}", file.display());
                }
            });
        }
    }

    fn is_written(&self, new: &Arc<NodeAssignment>) -> bool {
        self.assignment.as_ref().is_some_and(|saved| Arc::ptr_eq(saved, new) || saved == new)
    }

    /// Whether [`SavedAssignment::sync`] has work to do.
    pub(crate) fn needs_sync(&self) -> bool {
        self.due.is_some()
    }

    fn write(&mut self, assignment: &Arc<NodeAssignment>) {
        self.due = None;
        match self.try_to_write(assignment) {
            Ok(()) => self.assignment = Some(Arc::clone(assignment)),
            Err(error) => {
                let file = self.file.display();
                tracing::warn!(%error, "cannot save the node's assignment to {file}");
                self.due = Some(Instant::now() + SAVE_RETRY);
                self.spent = WRITE_BUDGET;
            }
        }
    }

    fn try_to_write(&mut self, new: &NodeAssignment) -> Result<()> {
        if let Some(old) = self.assignment.as_ref().filter(|_| self.journal.has_room())
            && self.journal.append(&serde_json::to_vec(&Change::between(old, new))?)
        {
            return Ok(());
        }
        let content = serde_json::to_vec(new)?;
        replace_file(&self.file, &content, Durability::ProcessEnd)?;
        self.journal = Journal::begin(&self.file, &content);
        Ok(())
    }

    pub(crate) async fn due(&self) {
        match self.due {
            Some(due) => sleep_until(due).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::tests::assigned;
    use shoal_model::{TableService, TaskState::Running};
    use std::fs;

    #[test]
    fn a_killed_daemon_leaves_its_last_table_unless_writing_has_taken_too_long() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(ASSIGNMENT_FILE);
        let mut saved = SavedAssignment::new(file.clone());
        for (generation, budgets, expected) in [(1, 0, 1), (2, 0, 2), (3, 1, 2)] {
            saved.spent = WRITE_BUDGET * budgets;
            saved.update(&Arc::new(NodeAssignment { generation, ..NodeAssignment::default() }));
            assert_eq!(load_assignment(&file).unwrap().generation, expected);
        }
    }

    #[tokio::test]
    async fn an_unchanged_assignment_is_written_and_synced_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(ASSIGNMENT_FILE);
        let mut saved = SavedAssignment::new(file.clone());
        saved.update(&Arc::default());
        saved.update(&Arc::default());
        assert!(saved.needs_sync());
        fs::remove_file(&file).unwrap();
        saved.sync(&Arc::default());
        saved.update(&Arc::default());
        assert!(!saved.needs_sync());
        assert!(!file.exists());

        saved.update(&Arc::new(NodeAssignment { generation: 1, ..NodeAssignment::default() }));
        assert!(saved.needs_sync());
        assert_eq!(load_assignment(&file).unwrap().generation, 1);
    }

    #[test]
    fn changes_of_a_large_assignment_leave_its_file_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("assignment.json");
        let (mut saved, mut all) = (SavedAssignment::new(file.clone()), NodeAssignment::default());
        let mut first = None;
        for (id, length) in [("m", 300_000), ("z", 1), ("a", 1), ("z", 2), ("a", 0)] {
            let service = TableService {
                id: id.into(),
                name: "n".repeat(length),
                vips: vec![],
                ports: vec![],
                options: Default::default(),
                tasks: vec![],
            };
            all.generation += 1;
            all.table.services.set(id, (length > 0).then_some(service));
            all.tasks.extend((length == 1).then(|| assigned(id, Running, Running)));
            saved.write(&Arc::new(all.clone()));
            assert!(*load_assignment(&file).unwrap() == all, "{id} {length}");
            let content = fs::read(&file).unwrap();
            assert!(*first.get_or_insert(content.clone()) == content);
        }
        drop(saved);
        assert!(*load_assignment(&file).unwrap() == all);
    }
}
