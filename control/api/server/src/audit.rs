//! The audit log of this node: files with one JSON object per line.
//!
//! A change has a line before it is carried out, and one with the same id and the status afterwards.
//! So a crash in between leaves the request in the log.
use parking_lot::Mutex;
use shoal_common::{spawn_blocking, unless_missing};
use shoal_model::{Timestamp, access::AuditEntry};
use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// A file is replaced at this size, bytes, and of so many files the oldest is deleted.
const MAX_FILE: u64 = 8 << 20;
const MAX_FILES: usize = 8;

/// The log. Clones share it.
#[derive(Clone)]
pub struct Audit(Arc<Files>);

struct Files {
    directory: PathBuf,
    max_file: u64,
    /// The newest file and its length. It is opened at the first entry, and again after an error.
    newest: Mutex<Option<(File, u64)>>,
    has_failed: AtomicBool,
}

/// Selects entries.
#[derive(Default)]
pub(crate) struct AuditFilter {
    pub(crate) since: Option<Timestamp>,
    pub(crate) until: Option<Timestamp>,
    /// With or without its kind: `token:ci`, `ci`.
    pub(crate) user: Option<String>,
    /// The beginning of an object's name.
    pub(crate) object: Option<String>,
    pub(crate) result: Option<String>,
}

impl AuditFilter {
    fn includes(&self, entry: &AuditEntry) -> bool {
        let name = entry.user.split_once(':').map_or("", |(_, name)| name);
        self.since.is_none_or(|since| entry.time_nano >= since)
            && self.until.is_none_or(|until| entry.time_nano <= until)
            && self.user.as_ref().is_none_or(|user| *user == entry.user || user == name)
            && self.object.as_ref().is_none_or(|start| entry.object.starts_with(start))
            && self.result.as_ref().is_none_or(|result| result == entry.result())
    }
}

impl Audit {
    /// The log in this directory, which is made when it is needed.
    pub fn new(directory: PathBuf) -> Audit {
        Audit::with_files_of(directory, MAX_FILE)
    }

    fn with_files_of(directory: PathBuf, max_file: u64) -> Audit {
        let (newest, has_failed) = Default::default();
        Audit(Arc::new(Files { directory, max_file, newest, has_failed }))
    }

    /// Appends an entry. With `sync` it has reached the disk afterwards.
    pub(crate) async fn write(&self, entry: &AuditEntry, sync: bool) -> io::Result<()> {
        let (files, mut line) = (Arc::clone(&self.0), serde_json::to_vec(entry)?);
        line.push(b'\n');
        let written = spawn_blocking(move || files.append(&line, sync)).await?;
        let had_failed = self.0.has_failed.swap(written.is_err(), Ordering::Relaxed);
        written.inspect_err(|error| {
            if !had_failed {
                tracing::error!(%error, "the audit log cannot be written, and is missing entries");
            }
        })
    }

    /// Appends the entry of a request that has its status.
    pub(crate) async fn write_result(&self, entry: &AuditEntry) {
        let AuditEntry { user, from, method, path, object, status, .. } = entry;
        // The daemon's log may be sent to another host, where an intruder cannot change it.
        if !user.starts_with("uid:") {
            tracing::info!(user, from, method, path, object, status, "audit");
        }
        // The log has reported its error, and the change cannot be taken back.
        drop(self.write(entry, false).await);
    }

    /// The newest entries that match, the oldest of them first.
    pub(crate) async fn read(
        &self,
        filter: AuditFilter,
        limit: usize,
    ) -> io::Result<Vec<AuditEntry>> {
        let files = Arc::clone(&self.0);
        spawn_blocking(move || files.read(&filter, limit)).await?
    }
}

impl Files {
    fn path(&self, age: usize) -> PathBuf {
        self.directory.join(if age == 0 {
            "audit.log".to_owned()
        } else {
            format!("audit.log.{age}")
        })
    }

    fn append(&self, line: &[u8], sync: bool) -> io::Result<()> {
        let mut newest = self.newest.lock();
        let (mut file, mut length) = newest.take().map_or_else(|| self.open(), Ok)?;
        if length >= self.max_file {
            for age in (1..MAX_FILES).rev() {
                unless_missing(fs::rename(self.path(age - 1), self.path(age)))?;
            }
            (file, length) = self.open()?;
        }
        file.write_all(line)?;
        // Other requests do not wait for the disk.
        let synced = sync.then(|| file.try_clone()).transpose()?;
        *newest = Some((file, length + line.len() as u64));
        drop(newest);
        synced.map_or(Ok(()), |file| file.sync_data())
    }

    fn open(&self) -> io::Result<(File, u64)> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let mut options = OpenOptions::new();
        let mut file =
            options.create(true).append(true).read(true).mode(0o600).open(self.path(0))?;
        let length = file.metadata()?.len();
        let mut last = *b"\n";
        match length.checked_sub(1) {
            Some(end) => file.read_exact_at(&mut last, end)?,
            None => File::open(&self.directory)?.sync_all()?,
        }
        // A crash or a full disk may have left half a line.
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        Ok((file, length))
    }

    fn read(&self, filter: &AuditFilter, limit: usize) -> io::Result<Vec<AuditEntry>> {
        let files: Vec<Option<File>> = {
            let _no_rotation = self.newest.lock();
            let files = (0..MAX_FILES).map(|age| unless_missing(File::open(self.path(age))));
            files.collect::<io::Result<_>>()?
        };
        let (mut found, mut answered) = (Vec::new(), BTreeSet::new());
        for mut file in files.into_iter().flatten() {
            let mut bytes = Vec::new();
            io::copy(&mut file, &mut bytes)?;
            let lines = bytes.rsplit(|byte| *byte == b'\n');
            let entries = lines.filter_map(|line| serde_json::from_slice::<AuditEntry>(line).ok());
            let entries = entries.filter(|entry| match entry.status {
                Some(_) => answered.insert(entry.id.clone()),
                None => !answered.remove(&entry.id),
            });
            found.extend(entries.filter(|entry| filter.includes(entry)).take(limit - found.len()));
            if found.len() == limit {
                break;
            }
        }
        found.reverse();
        found.sort_by_key(|entry| entry.time_nano);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: i64, status: Option<u16>) -> AuditEntry {
        let (id, user) = (number.to_string(), format!("token:user{}", number % 2));
        AuditEntry { id, user, status, time_nano: Timestamp(number), ..AuditEntry::default() }
    }

    async fn times(audit: &Audit, filter: AuditFilter, limit: usize) -> Vec<i64> {
        audit.read(filter, limit).await.unwrap().iter().map(|entry| entry.time_nano.0).collect()
    }

    #[tokio::test]
    async fn a_request_is_listed_once_and_one_without_a_response_outlasts_half_a_line() {
        let directory = tempfile::tempdir().unwrap();
        let before = Audit::new(directory.path().join("audit"));
        for (number, status) in [(1, None), (2, None), (1, Some(200)), (3, Some(403))] {
            before.write(&entry(number, status), true).await.unwrap();
        }
        let mut file = OpenOptions::new().append(true).open(before.0.path(0)).unwrap();
        file.write_all(b"{\"ID\":\"2\",\"Sta").unwrap();
        let audit = Audit::new(directory.path().join("audit"));
        audit.write(&entry(4, Some(500)), false).await.unwrap();
        let all = audit.read(AuditFilter::default(), 10).await.unwrap();
        let results = Vec::from_iter(all.iter().map(AuditEntry::result));
        assert_eq!(results, ["ok", "unknown", "refused", "failed"]);
        let of = |user: &str| AuditFilter { user: Some(user.into()), ..AuditFilter::default() };
        assert_eq!(times(&audit, of("user1"), 10).await, [1, 3]);
        assert_eq!(times(&audit, of("token:user0"), 1).await, [4]);
        let (since, until) = (Some(Timestamp(2)), Some(Timestamp(3)));
        assert_eq!(
            times(&audit, AuditFilter { since, until, ..Default::default() }, 9).await,
            [2, 3]
        );
    }

    #[tokio::test]
    async fn the_oldest_file_gives_way() {
        let directory = tempfile::tempdir().unwrap();
        let audit = Audit::with_files_of(directory.path().to_owned(), 1);
        for number in 0..20 {
            audit.write(&entry(number, Some(200)), false).await.unwrap();
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), MAX_FILES);
        assert_eq!(times(&audit, AuditFilter::default(), 100).await, Vec::from_iter(12..20));
    }
}
