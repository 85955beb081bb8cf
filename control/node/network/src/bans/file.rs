//! A list of bans with its file: a line of JSON for each change, with times of day.
use super::now;
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};
use shoal_model::{BanChange, BanList, Timestamp};
use std::{
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Write as _},
    path::PathBuf,
    time::SystemTime,
};

/// The file is written anew when it names twice as many clients as there are bans, and this many
/// more. So on average a ban costs the same, however many there are.
const SPARE: usize = 1_000;

pub(super) struct SavedBans {
    pub(super) list: BanList,
    path: PathBuf,
    durability: Durability,
    /// Clients that the file names. `None` if nothing can be appended: it is missing, damaged or
    /// outdated.
    written: Option<usize>,
    /// The file may have bans that the list lacks, so it must not be replaced.
    is_unread: bool,
}

impl SavedBans {
    /// Reads a file, if there is one. Damaged lines are left out: a power cut may cut the last one.
    pub(super) fn read(path: PathBuf, durability: Durability) -> SavedBans {
        let read = JsonFile::new(&path, OnDamage::Ignore).bytes();
        let is_unread = read.is_err();
        let content = read
            .unwrap_or_else(|error| error.logged("its bans are not enforced"))
            .unwrap_or_default();
        let (mut list, mut written) = (BanList::default(), content.ends_with(b"\n").then_some(0));
        let (time_of_day, now) = (Timestamp::from(SystemTime::now()), now());
        for line in content.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            match serde_json::from_slice::<BanChange>(line) {
                Ok(mut change) => {
                    change.change_clock(time_of_day, now);
                    list.apply(&change);
                    written = written.map(|written| written + change.clients.len());
                }
                Err(error) => {
                    tracing::warn!(%error, "leaving out a damaged line of {}", path.display());
                    written = None;
                }
            }
        }
        while list.pop_ended(now).is_some() {}
        SavedBans { list, path, durability, written, is_unread }
    }

    /// Empties the list. The file follows at the next [`SavedBans::save`].
    pub(super) fn clear(&mut self) {
        self.list = BanList::default();
        self.written = None;
        self.is_unread = false;
    }

    /// Saves changes that the list has already. Returns a warning if that fails; the next call then
    /// saves them, too.
    pub(super) fn save(&mut self, changes: Vec<BanChange>) -> Option<String> {
        let added: usize = changes.iter().map(|change| change.clients.len()).sum();
        let appended = self.written.take().map(|written| written + added);
        let saved = match appended.filter(|clients| *clients <= 2 * self.list.len() + SPARE) {
            Some(clients) => self.append(changes).map(|()| Some(clients)),
            None if self.is_unread => {
                Err(io::Error::other("it was unreadable when the daemon started"))
            }
            None if self.list.is_empty() => self.remove().map(|()| None),
            None => self.replace().map(|()| Some(self.list.len())),
        };
        self.written = saved.as_ref().ok().copied().flatten();
        let (error, path) = (saved.err()?, self.path.display());
        let warning =
            format!("cannot save the bans in {path}, so a restart may undo this: {error}");
        tracing::warn!("{warning}");
        Some(warning)
    }

    fn append(&self, changes: Vec<BanChange>) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(&self.path)?;
        file.write_all(&lines(changes)?)?;
        match self.durability {
            Durability::PowerCut => file.sync_data(),
            Durability::ProcessEnd => Ok(()),
        }
    }

    fn replace(&self) -> io::Result<()> {
        let content = lines(self.list.changes(self.list.clients()))?;
        replace_file(&self.path, &content, Durability::PowerCut)
    }

    fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            // Otherwise a power cut would bring the last bans back.
            Ok(()) if self.durability == Durability::PowerCut => {
                self.path.parent().map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
            }
            removed => removed,
        }
    }
}

fn lines(changes: Vec<BanChange>) -> io::Result<Vec<u8>> {
    let (time_of_day, now) = (Timestamp::from(SystemTime::now()), now());
    let mut lines = Vec::new();
    for mut change in changes {
        change.change_clock(now, time_of_day);
        serde_json::to_writer(&mut lines, &change)?;
        lines.push(b'\n');
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_file_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        // A link to itself cannot be read, but could be replaced.
        std::os::unix::fs::symlink("bans", dir.path().join("bans")).unwrap();
        let mut bans = SavedBans::read(dir.path().join("bans"), Durability::ProcessEnd);
        assert!(bans.save(Vec::new()).is_some());
        assert!(bans.path.is_symlink());
    }
}
