//! The logs of removed containers, by group: `logs/GROUP/ID/` beside the containers' directories.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{LogEntry, LogOptions, entries};
use crate::disk::{Dirs, read_json};
use crate::error::RuntimeError;
use crate::info::ContainerState;
use crate::lifecycle::Lifecycle;
use crate::runtime::{Container, Runtime, Shared};

const RECORD: &str = "ended.json";
/// What each log counts for besides its files, bytes. This bounds the number of small ones.
const OVERHEAD: u64 = 64 << 10;
/// The logs take at most this part of the room that their disk would have without them.
const DISK_PART: u64 = 10;

/// Which logs outlive their containers, and for how long.
#[derive(Debug, Clone)]
pub struct KeptLogs {
    /// Only containers with this label. Its value is their group.
    pub label: &'static str,
    /// Time after a container's removal.
    pub max_age: Duration,
    /// Bytes of all. The largest group loses its oldest log first.
    pub max_size: u64,
}

/// A container that has ended, and whose log can be read.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct EndedLog {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its exit code.
    pub exit_code: i32,
    /// When it has ended.
    pub finished_at: DateTime<Utc>,
}

/// Labels and requests may have any text, and only a plain name becomes part of a path.
fn below(directory: PathBuf, name: &str) -> Option<PathBuf> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    (is_plain && (1..=64).contains(&name.len())).then(|| directory.join(name))
}

fn paths_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

impl Shared {
    fn logs_root(&self) -> PathBuf {
        self.config.data_root.with_file_name("logs")
    }

    /// The container's group and record, if it has ended with a log.
    fn ended(&self, container: &Container) -> Option<(String, EndedLog)> {
        let spec = &container.stored().spec;
        let group = spec.labels.get(self.config.kept_logs.as_ref()?.label)?.clone();
        let ContainerState::Exited(exit) = container.life.borrow().state.clone() else {
            return None;
        };
        let (id, name) = (spec.id.clone(), spec.name.clone());
        let ended = EndedLog { id, name, exit_code: exit.code, finished_at: exit.finished_at };
        (spec.log.kept && spec.request.is_none()).then_some((group, ended))
    }

    /// Keeps the log of a container that is about to be removed. A failure does not prevent that.
    pub(crate) fn keep_log(&self, container: &Container) {
        let is_on = self.config.kept_logs.iter().any(|it| it.max_size > 0 && !it.max_age.is_zero());
        let Some((group, ended)) = self.ended(container).filter(|_| is_on) else { return };
        let Some(to) = below(self.logs_root(), &group).map(|it| it.join(&ended.id)) else { return };
        let log = container.dirs.log(&ended.id);
        let is_part = |path: &PathBuf| {
            path.as_os_str().as_encoded_bytes().starts_with(log.as_os_str().as_encoded_bytes())
                && path.metadata().is_ok_and(|file| file.len() > 0)
        };
        let keep = |path: PathBuf| -> io::Result<()> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&to)?;
            fs::write(to.join(RECORD), serde_json::to_vec(&ended)?)?;
            fs::rename(&path, to.join(path.file_name().unwrap_or_default()))
        };
        if let Err(error) = paths_in(&container.dirs.data).filter(is_part).try_for_each(keep) {
            tracing::warn!(container = ended.name, %error, "cannot keep the log of a container");
        }
    }
}

impl Runtime {
    /// The ended containers of a group, also the removed ones. Blocks.
    pub fn ended_logs(&self, group: &str) -> Vec<EndedLog> {
        let present = self
            .list()
            .into_iter()
            .filter_map(|one| self.shared.ended(&*self.shared.find(&one.id).ok()?));
        let present = present.filter(|(own, _)| own == group).map(|(_, ended)| ended);
        let kept = below(self.shared.logs_root(), group).into_iter().flat_map(|it| paths_in(&it));
        let all = present.chain(kept.filter_map(|path| read_json(&path.join(RECORD)).ok()?));
        BTreeMap::from_iter(all.map(|one| (one.id.clone(), one))).into_values().collect()
    }

    /// Reads the log of one of them. `None` if there is no such log.
    pub fn ended_log(
        &self,
        group: &str,
        id: &str,
        options: LogOptions,
    ) -> Option<impl futures_util::Stream<Item = Result<LogEntry, RuntimeError>> + use<>> {
        let data = below(below(self.shared.logs_root(), group)?, id)?;
        let path = if data.exists() {
            Dirs { data, bundle: PathBuf::new() }.log(id)
        } else {
            let container = self.shared.find(id).ok()?;
            self.shared.ended(&container).filter(|(own, _)| own == group)?;
            container.dirs.log(container.id())
        };
        Some(entries(path, watch::channel(Lifecycle::created()).1, options, &self.shared))
    }

    /// Deletes the kept logs that exceed a bound. Blocks.
    pub fn trim_kept_logs(&self) {
        if let Some(bounds) = &self.shared.config.kept_logs {
            trim(&self.shared.logs_root(), bounds, SystemTime::now());
        }
    }
}

fn trim(root: &Path, bounds: &KeptLogs, now: SystemTime) {
    let remove = |log: &Path| {
        if let Err(error) = fs::remove_dir_all(log) {
            tracing::warn!(%error, "cannot remove {}", log.display());
        }
    };
    // Each group with its bytes and its logs, the oldest last.
    let mut groups = std::collections::BinaryHeap::new();
    for group in paths_in(root) {
        let mut logs = Vec::new();
        for log in paths_in(&group) {
            let kept = log.metadata().and_then(|it| it.modified()).unwrap_or(now);
            let bytes: u64 = paths_in(&log).filter_map(|it| Some(it.metadata().ok()?.size())).sum();
            match now.duration_since(kept).unwrap_or_default() {
                age if age > bounds.max_age => remove(&log),
                age => logs.push((age, bytes + OVERHEAD, log)),
            }
        }
        // This fails unless the group is empty.
        let _ = fs::remove_dir(&group);
        logs.sort();
        groups.push((logs.iter().map(|log| log.1).sum::<u64>(), logs));
    }
    let mut total: u64 = groups.iter().map(|group| group.0).sum();
    let free = rustix::fs::statvfs(root).map_or(u64::MAX, |disk| disk.f_bavail * disk.f_frsize);
    let limit = bounds.max_size.min(free.saturating_add(total) / DISK_PART);
    while total > limit
        && let Some(mut largest) = groups.peek_mut()
        && let Some((_, bytes, log)) = largest.1.pop()
    {
        remove(&log);
        (total, largest.0) = (total - bytes, largest.0 - bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_logs_go_and_then_the_oldest_of_the_largest_group() {
        let (root, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let logs = [
            ("quiet/a", 1, 9),
            ("quiet/b", 1, 5),
            ("loud/a", 3, 3),
            ("loud/b", 3, 2),
            ("gone/a", 1, 8),
        ];
        for (name, size, age) in logs {
            let log = root.path().join(name);
            fs::create_dir_all(&log).unwrap();
            fs::write(log.join("log"), vec![0; size << 20]).unwrap();
            fs::File::open(log).unwrap().set_modified(now - Duration::from_secs(age)).unwrap();
        }
        trim(
            root.path(),
            &KeptLogs { label: "", max_age: Duration::from_secs(7), max_size: 5 << 20 },
            now,
        );
        assert_eq!(
            logs.map(|log| root.path().join(log.0).exists()),
            [false, true, false, true, false]
        );
        assert!(!root.path().join("gone").exists());
    }

    #[test]
    fn no_name_leads_out_of_the_logs() {
        assert_eq!(
            ["", "..", "a/b", "/etc"].map(|name| below("logs".into(), name)),
            [const { None }; 4]
        );
    }
}
