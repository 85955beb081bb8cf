//! The tasks that this node has started, on disk, so that none is started twice.
//!
//! Nothing else can tell after a crash: reports may not have reached a manager, the saved assignment
//! and a container's files may be older than the start, and a client may have removed the container.
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_common::{Durability, JsonFile, JsonFileError, OnDamage, replace_file, spawn_blocking};
use std::{
    collections::BTreeSet,
    fs, io,
    mem::take,
    path::{Path, PathBuf},
    sync::Arc,
};

/// In the node's state directory.
pub(crate) const FILE: &str = "starts.json";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Records of tasks that are not assigned; the oldest are dropped. They are kept because a power cut
/// or a restore can bring back an earlier assignment.
const MAX_UNASSIGNED: usize = 512;

/// What is known of a task that may have run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Start {
    /// Begun since the host has booted. Its container's state tells whether it came about.
    ThisBoot,
    /// Begun before that.
    EarlierBoot,
    /// The task has ended by itself, without an error.
    Complete,
}

#[derive(Default, Serialize, Deserialize)]
struct Records {
    boot: String,
    /// Oldest first.
    tasks: Vec<(String, Start)>,
    #[serde(skip)]
    is_changed: bool,
}

/// The records with their file.
pub(crate) struct Starts {
    records: Mutex<Records>,
    /// Locked during a write. Tasks that start meanwhile share the next one.
    file: Mutex<PathBuf>,
}

impl Starts {
    /// Reads the file, or creates it.
    pub(crate) fn open(state_dir: &Path) -> Result<Arc<Starts>, JsonFileError> {
        Starts::in_boot(
            state_dir.join(FILE),
            fs::read_to_string(BOOT_ID).unwrap_or_default().trim(),
        )
    }

    fn in_boot(file: PathBuf, boot: &str) -> Result<Arc<Starts>, JsonFileError> {
        let on_damage = OnDamage::SetAside { consequence: "a task that has run may run again" };
        let read = JsonFile::new(&file, on_damage).read()?;
        let mut records: Records = read.unwrap_or_default();
        if records.boot != boot {
            (records.boot, records.is_changed) = (boot.to_owned(), true);
            for (_, start) in records.tasks.iter_mut().filter(|(_, s)| *s == Start::ThisBoot) {
                *start = Start::EarlierBoot;
            }
        }
        let starts = Starts { records: Mutex::new(records), file: Mutex::new(file) };
        if let Err(error) = starts.write() {
            tracing::warn!(%error, "cannot write {FILE}; no task starts until that is possible");
        }
        Ok(Arc::new(starts))
    }

    pub(crate) fn get(&self, task: &str) -> Option<Start> {
        self.records.lock().tasks.iter().find(|(id, _)| id == task).map(|(_, start)| *start)
    }

    /// Changes a task's record, and waits until that survives a power cut.
    pub(crate) async fn set(self: &Arc<Self>, task: &str, start: Option<Start>) -> io::Result<()> {
        if self.get(task) == start {
            return Ok(());
        }
        {
            let mut records = self.records.lock();
            records.tasks.retain(|(id, _)| id != task);
            records.tasks.extend(start.map(|start| (task.to_owned(), start)));
            records.is_changed = true;
        }
        let this = Arc::clone(self);
        spawn_blocking(move || this.write()).await.map_err(io::Error::other)?
    }

    /// Applies [`MAX_UNASSIGNED`]. The file follows with the next change.
    pub(crate) fn trim(&self, assigned: &BTreeSet<&str>) {
        let mut records = self.records.lock();
        let others = records.tasks.iter().filter(|(id, _)| !assigned.contains(id.as_str()));
        let mut excess = MAX_UNASSIGNED..others.count();
        records.tasks.retain(|(id, _)| assigned.contains(id.as_str()) || excess.next().is_none());
    }

    fn write(&self) -> io::Result<()> {
        let file = self.file.lock();
        let mut records = self.records.lock();
        if !take(&mut records.is_changed) {
            return Ok(());
        }
        let content = serde_json::to_vec(&*records)?;
        drop(records);
        replace_file(&file, &content, Durability::PowerCut)
            .inspect_err(|_| self.records.lock().is_changed = true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_start_is_known_to_the_next_daemon_and_after_a_boot() {
        let dir = tempfile::tempdir().unwrap();
        let open = |boot| Starts::in_boot(dir.path().join(FILE), boot).unwrap();
        open("1").set("a", Some(Start::ThisBoot)).await.unwrap();
        open("1").set("b", Some(Start::Complete)).await.unwrap();
        for (boot, a) in [("1", Start::ThisBoot), ("2", Start::EarlierBoot)] {
            let known = ["a", "b", "c"].map(|task| open(boot).get(task));
            assert_eq!(known, [Some(a), Some(Start::Complete), None]);
        }
        fs::remove_dir_all(&dir).unwrap();
        open("2").set("c", Some(Start::ThisBoot)).await.unwrap_err();
    }

    #[test]
    fn only_the_oldest_records_of_unassigned_tasks_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let starts = Starts::open(dir.path()).unwrap();
        starts
            .records
            .lock()
            .tasks
            .extend((0..MAX_UNASSIGNED + 2).map(|n| (n.to_string(), Start::Complete)));
        starts.trim(&["0"].into());
        assert_eq!(["0", "1", "2"].map(|task| starts.get(task).is_some()), [true, false, true]);
    }

    #[test]
    fn unreadable_records_are_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        // A link to itself cannot be read, but could be replaced.
        std::os::unix::fs::symlink(FILE, dir.path().join(FILE)).unwrap();
        assert!(Starts::open(dir.path()).is_err());
        assert!(dir.path().join(FILE).is_symlink());
    }
}
