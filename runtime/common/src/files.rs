//! Replaces files by a rename, so that a reader finds the old content or the new one.

use rustix::fs::{FlockOperation, flock, fstat, stat};
use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// What a replaced file survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// A power cut: afterwards the file has the old content or the new one. The call waits for the
    /// disk.
    PowerCut,
    /// Only the end of the process. After a power cut the file may be empty or missing.
    ProcessEnd,
}

/// Replaces a file, or creates it. Only its owner may read it.
///
/// The new content is written to a file with `.new` after its name, and that file is renamed. The
/// writer locks it, so several processes and threads may replace a file at the same time.
///
/// # Errors
/// If it cannot be written, for example on a full disk. The old content stays.
pub fn replace_file(path: &Path, content: &[u8], durability: Durability) -> io::Result<()> {
    let new = with_suffix(path, ".new");
    let mut file = open_locked(&new)?;
    let written = write(&mut file, content, durability);
    if let Err(error) = written {
        // It may fill the disk.
        let _ = fs::remove_file(&new);
        return Err(error);
    }
    fs::rename(&new, path)?;
    match durability {
        Durability::PowerCut => File::open(directory(path))?.sync_all(),
        Durability::ProcessEnd => Ok(()),
    }
}

fn write(file: &mut File, content: &[u8], durability: Durability) -> io::Result<()> {
    if file.metadata()?.len() > 0 {
        // A writer that was killed has left it.
        file.set_len(0)?;
    }
    file.write_all(content)?;
    match durability {
        Durability::PowerCut => file.sync_all(),
        Durability::ProcessEnd => Ok(()),
    }
}

/// Makes a file survive a power cut, after it was replaced with [`Durability::ProcessEnd`].
///
/// # Errors
/// If it is missing, or the disk fails.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()?;
    File::open(directory(path))?.sync_all()
}

/// Opens a file and locks it. While this call waits for the lock, another writer may rename the
/// file. Then the name belongs to another file or to none, and the call starts again.
fn open_locked(path: &Path) -> io::Result<File> {
    loop {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(0o600).open(path)?;
        flock(&file, FlockOperation::LockExclusive)?;
        let locked = fstat(&file)?;
        if stat(path)
            .is_ok_and(|named| (named.st_dev, named.st_ino) == (locked.st_dev, locked.st_ino))
        {
            return Ok(file);
        }
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{os::unix::fs::PermissionsExt as _, thread};

    #[test]
    fn a_file_is_replaced_and_only_its_owner_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.json");
        // What a writer that was killed has left.
        fs::write(dir.path().join("node.json.new"), "long and incomplete").unwrap();
        for (content, durability) in [("a", Durability::PowerCut), ("b", Durability::ProcessEnd)] {
            replace_file(&file, content.as_bytes(), durability).unwrap();
            sync_file(&file).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), content);
        }
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn several_writers_leave_the_whole_content_of_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state");
        let contents = [vec![b'a'; 10_000], vec![b'b'; 30_000], vec![b'c'; 20_000]];
        thread::scope(|scope| {
            for content in &contents {
                scope.spawn(|| {
                    for _ in 0..100 {
                        replace_file(&file, content, Durability::ProcessEnd).unwrap();
                        assert!(contents.contains(&fs::read(&file).unwrap()));
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_that_cannot_be_written_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state");
        fs::write(&file, "old").unwrap();
        fs::create_dir(dir.path().join("state.new")).unwrap();
        replace_file(&file, b"new", Durability::PowerCut).unwrap_err();
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
    }
}
