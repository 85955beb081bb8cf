//! Reads the list of a file or directory, and rejects what cannot be sent to a cluster.
use crate::tree::{Content, Entry, Owner, ROOT, Tree, file_content, on_disk};
use shoal_common::clean_path;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Limits of one deployment. Every deployment reads all its files, and up to three managers store
/// each version.
const MAX_BYTES: u64 = 1 << 30;
const MAX_ENTRIES: u64 = 50_000;

/// How much may still be read.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { bytes: MAX_BYTES, entries: MAX_ENTRIES }
    }
}

/// Why files cannot be sent.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The size limit is exceeded.
    #[error("the project's mounted files exceed the limit of {} GiB", MAX_BYTES >> 30)]
    TooLarge,
    /// The limit on entries is exceeded.
    #[error("the project's mounts exceed the limit of {MAX_ENTRIES} files and directories")]
    TooMany,
    /// A link points outside the project.
    #[error("the symbolic link {link:?} points outside the project, to {target:?}")]
    LinkLeadsOut {
        /// The link.
        link: PathBuf,
        /// What it points to.
        target: PathBuf,
    },
    /// Neither a file, a directory nor a link.
    #[error("{0:?} is a socket, pipe or device file")]
    Special(PathBuf),
    /// A name or the target of a link is not UTF-8.
    #[error("the name {0:?} is not valid UTF-8")]
    NotUtf8(PathBuf),
    /// The file system returned an error.
    #[error("cannot read {path:?}: {cause}")]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        cause: io::Error,
    },
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> ScanError {
    move |cause| ScanError::Read { path: path.to_owned(), cause }
}

/// Lists a path of a project. The path itself may be a link, but no link may lead out of `project`.
pub fn scan_project(source: &Path, project: &Path, budget: &mut Budget) -> Result<Tree, ScanError> {
    let project = fs::canonicalize(project).map_err(unreadable(project))?;
    let real = fs::canonicalize(source).map_err(unreadable(source))?;
    if !real.starts_with(&project) {
        return Err(ScanError::LinkLeadsOut { link: source.to_owned(), target: real });
    }
    let tree = scan(&real, budget)?;
    for (path, entry) in &tree.0 {
        let Content::Link(target) = &entry.content else { continue };
        let link = on_disk(&real, path);
        let end = clean_path(&link.with_file_name("").join(target).to_string_lossy());
        if !Path::new(&end).starts_with(&project) {
            return Err(ScanError::LinkLeadsOut { link, target: target.into() });
        }
    }
    Ok(tree)
}

/// Lists a path without following any link. The budget only shrinks if that succeeds.
pub fn scan(source: &Path, budget: &mut Budget) -> Result<Tree, ScanError> {
    let mut left = *budget;
    // Sizes come first, so that a huge directory is rejected before any file is read.
    let mut tree = list(source, &mut left)?;
    for (path, entry) in &mut tree.0 {
        if let Content::File { size, .. } = entry.content {
            let file = on_disk(source, path);
            let content =
                open_file(&file).and_then(|file| file_content(io::Read::take(file, size)));
            entry.content = content.map_err(unreadable(&file))?;
        }
    }
    *budget = left;
    Ok(tree)
}

/// A file may have become a link or a pipe since it was listed.
pub(crate) fn open_file(path: &Path) -> io::Result<File> {
    use rustix::fs::{Mode, OFlags};
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn list(source: &Path, left: &mut Budget) -> Result<Tree, ScanError> {
    let mut tree = Tree::default();
    let mut open = vec![ROOT.to_owned()];
    while let Some(path) = open.pop() {
        let file = on_disk(source, &path);
        let metadata = fs::symlink_metadata(&file).map_err(unreadable(&file))?;
        let mut mode = metadata.mode() & 0o7777;
        let content = if metadata.is_dir() {
            for child in fs::read_dir(&file).map_err(unreadable(&file))? {
                let child = child.map_err(unreadable(&file))?;
                let name = child.file_name().into_string();
                let name = name.map_err(|_| ScanError::NotUtf8(child.path()))?;
                left.entries = left.entries.checked_sub(1).ok_or(ScanError::TooMany)?;
                open.push(format!("{path}/{name}"));
            }
            Content::Directory
        } else if metadata.is_file() {
            left.bytes = left.bytes.checked_sub(metadata.len()).ok_or(ScanError::TooLarge)?;
            Content::File { size: metadata.len(), digest: String::new() }
        } else if metadata.is_symlink() {
            // Links have a mode of their own on macOS, but not on Linux.
            mode = 0o777;
            let target = fs::read_link(&file).map_err(unreadable(&file))?.into_os_string();
            Content::Link(target.into_string().map_err(|name| ScanError::NotUtf8(name.into()))?)
        } else {
            return Err(ScanError::Special(file));
        };
        let owner = Owner { uid: metadata.uid(), gid: metadata.gid() };
        tree.0.insert(path, Entry { content, mode, owner });
    }
    Ok(tree)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        ffi::OsStr,
        os::unix::{ffi::OsStrExt as _, fs::symlink, net::UnixListener},
    };

    fn scanned(prepare: impl Fn(&Path)) -> Result<Tree, ScanError> {
        let project = tempfile::tempdir().unwrap();
        let conf = project.path().join("conf");
        fs::create_dir(&conf).unwrap();
        prepare(&conf);
        scan_project(&conf, project.path(), &mut Budget::default())
    }

    #[test]
    fn what_cannot_be_sent_is_rejected() {
        let huge = scanned(|conf| File::create(conf.join("a")).unwrap().set_len(50 << 30).unwrap());
        assert!(matches!(huge, Err(ScanError::TooLarge)));
        let socket = scanned(|conf| drop(UnixListener::bind(conf.join("a")).unwrap()));
        assert!(matches!(socket, Err(ScanError::Special(_))));
        let latin = scanned(|conf| fs::write(conf.join(OsStr::from_bytes(b"\xe4")), "").unwrap());
        assert!(matches!(latin, Err(ScanError::NotUtf8(_))));
    }

    #[test]
    fn links_must_stay_in_the_project() {
        for target in ["/etc/passwd", "../../other", "a/../../.."] {
            let result = scanned(|conf| symlink(target, conf.join("link")).unwrap());
            assert!(matches!(result, Err(ScanError::LinkLeadsOut { .. })), "{target}");
        }
        let source = scanned(|conf| {
            fs::remove_dir(conf).unwrap();
            symlink("..", conf).unwrap();
        });
        assert!(matches!(source, Err(ScanError::LinkLeadsOut { .. })));
        let tree = scanned(|conf| symlink("../sites/a", conf.join("link")).unwrap()).unwrap();
        assert_eq!(tree.0["content/link"].content, Content::Link("../sites/a".to_owned()));
    }
}
