//! Finds the edits in a checkout whose tasks use another copy of the files, on a node.
use crate::tree::{Content, Tree, is_placeholder, on_disk};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fs, io, path::Path, time::SystemTime};

/// A checkout's files with their modification times.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct DatedFiles(BTreeMap<String, DatedFile>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct DatedFile {
    content: Content,
    modified: SystemTime,
}

impl DatedFiles {
    /// Adds the times to a tree that was read from `source`.
    pub fn of(source: &Path, tree: &Tree) -> io::Result<DatedFiles> {
        let source = fs::canonicalize(source)?;
        let mut files = BTreeMap::new();
        for (path, entry) in &tree.0 {
            if !entry.is_directory() && !is_placeholder(Path::new(path)) {
                let modified = fs::symlink_metadata(on_disk(&source, path))?.modified()?;
                files.insert(path.clone(), DatedFile { content: entry.content.clone(), modified });
            }
        }
        Ok(DatedFiles(files))
    }

    /// Compares them with a host path, without following any link. Nothing records a common
    /// version, so a file counts as `rewritten` if the host's is newer, and else as `unsent`.
    #[cfg(target_os = "linux")]
    pub fn compare(&self, host_path: &Path) -> io::Result<crate::MergeSummary> {
        let root = crate::seeded::Directory::open(Path::new("/"))?;
        let mut summary = crate::MergeSummary::default();
        for (path, file) in &self.0 {
            if path.split('/').any(|part| ["", ".."].contains(&part)) {
                return Err(io::Error::other(format!("{path:?} is not a path of a project")));
            }
            let on_host = on_disk(host_path, path);
            match root.look(on_host.to_string_lossy().trim_start_matches('/'))? {
                Some(found) if found.content == file.content => {}
                Some(found)
                    if found.content == Content::Other
                        || fs::symlink_metadata(&on_host)?.modified()? > file.modified =>
                {
                    summary.rewritten.push(path.clone());
                }
                _ => summary.unsent.push(path.clone()),
            }
        }
        Ok(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Budget, scan};
    use std::time::Duration;

    fn write(directory: &Path, name: &str, text: &str, second: u64) {
        fs::write(directory.join(name), text).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        fs::File::open(directory.join(name)).unwrap().set_modified(time).unwrap();
    }

    #[test]
    fn only_new_files_and_newer_content_are_edits() {
        let laptop = tempfile::tempdir().unwrap();
        let node = tempfile::tempdir().unwrap();
        for name in ["added", "edited", "same", "state", ".gitkeep"] {
            write(laptop.path(), name, "one", 20);
        }
        write(node.path(), "edited", "two", 10);
        write(node.path(), "same", "one", 10);
        write(node.path(), "state", "two", 30);
        let tree = scan(laptop.path(), &mut Budget::default()).unwrap();
        let mut files = DatedFiles::of(laptop.path(), &tree).unwrap();
        let summary = files.compare(node.path()).unwrap();
        assert_eq!(summary.unsent, ["content/added", "content/edited"]);
        assert_eq!(summary.rewritten, ["content/state"]);

        files.0.insert("content/../beside".into(), files.0["content/same"].clone());
        assert!(files.compare(node.path()).is_err());
    }
}
