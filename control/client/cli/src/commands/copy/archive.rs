//! Archives of files here: written for the daemon, and extracted from it.
use shoal_common::unless_missing;
use std::{
    fs,
    io::{self, BufWriter, Read, Write},
    os::unix::fs::FileTypeExt,
    path::{Component, Path, PathBuf},
};
use tar::{Archive, Builder, EntryType};

/// Bytes written at once.
const BUFFER: usize = 64 << 10;

/// Writes a file, or a directory with its content, as `name`.
pub(super) fn pack(source: &Path, name: &str, to: impl Write) -> io::Result<()> {
    let mut archive = Builder::new(BufWriter::with_capacity(BUFFER, to));
    archive.follow_symlinks(false);
    append(&mut archive, source, Path::new(name))?;
    archive.into_inner()?.flush()
}

fn append(archive: &mut Builder<impl Write>, source: &Path, name: &Path) -> io::Result<()> {
    let mut rest = vec![(source.to_owned(), name.to_owned())];
    while let Some((source, name)) = rest.pop() {
        let kind = fs::symlink_metadata(&source)?.file_type();
        // A socket is nothing without its process.
        if kind.is_socket() {
            continue;
        }
        archive.append_path_with_name(&source, &name)?;
        if kind.is_dir() {
            for entry in fs::read_dir(&source)? {
                let entry = entry?;
                rest.push((entry.path(), name.join(entry.file_name())));
            }
        }
    }
    Ok(())
}

/// New names for the files of an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Renaming<'a> {
    /// Whether all names begin with that of the copied file.
    pub(super) has_top: bool,
    /// What they begin with here; `.` for nothing.
    pub(super) top: &'a str,
}

impl Renaming<'_> {
    /// A file's path from the directory on that the archive is extracted to.
    fn apply(self, path: &Path) -> io::Result<PathBuf> {
        let mut renamed = PathBuf::from(self.top);
        let is_name =
            |part: &Component<'_>| !matches!(part, Component::CurDir | Component::RootDir);
        for part in path.components().filter(is_name).skip(usize::from(self.has_top)) {
            match part {
                Component::Normal(part) => renamed.push(part),
                _ => return Err(io::Error::other(format!("invalid name {}", path.display()))),
            }
        }
        Ok(renamed)
    }
}

/// Extracts an archive into a directory. Files that exist are replaced, directories are merged. The
/// files belong to the user, whatever their owner in the container.
pub(super) fn unpack(from: impl Read, to: &Path, renaming: Renaming<'_>) -> io::Result<()> {
    let root = to.canonicalize()?;
    let mut archive = Archive::new(from);
    archive.set_preserve_permissions(true);
    // They get their permissions at the end, since these may forbid to write.
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = root.join(renaming.apply(&entry.path()?)?);
        let kind = entry.header().entry_type();
        if kind == EntryType::Directory {
            make_directory(&root, &path)?;
            directories.push((path, entry));
            continue;
        }
        make_directory(&root, path.parent().unwrap_or(&root))?;
        match kind {
            EntryType::Link => {
                let target = entry.link_name()?.unwrap_or_default();
                let target = root.join(renaming.apply(&target)?);
                make_directory(&root, target.parent().unwrap_or(&root))?;
                remove(&path)?;
                fs::hard_link(target, &path)?;
            }
            EntryType::Fifo | EntryType::Char | EntryType::Block => {
                remove(&path)?;
                make_node(&path, entry.header())?;
            }
            _ => {
                entry.unpack(&path)?;
            }
        }
    }
    for (path, mut directory) in directories.into_iter().rev() {
        // A later entry may have replaced it by a link, which the permissions would follow.
        make_directory(&root, &path)?;
        directory.unpack(path)?;
    }
    Ok(())
}

/// Makes a directory, and those above it. A link in the archive must not lead out of `root`.
fn make_directory(root: &Path, path: &Path) -> io::Result<()> {
    let mut existing = path;
    while fs::symlink_metadata(existing).is_err() {
        existing = existing.parent().unwrap_or(root);
    }
    if !existing.canonicalize()?.starts_with(root) {
        return Err(io::Error::other(format!("{} points outside the directory", path.display())));
    }
    fs::create_dir_all(path)
}

fn remove(path: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(path)).map(drop)
}

#[cfg(not(target_os = "linux"))]
fn make_node(_: &Path, _: &tar::Header) -> io::Result<()> {
    Err(io::Error::other("devices and pipes are copied only to Linux"))
}

#[cfg(target_os = "linux")]
fn make_node(path: &Path, header: &tar::Header) -> io::Result<()> {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
    let kind = match header.entry_type() {
        EntryType::Fifo => FileType::Fifo,
        EntryType::Char => FileType::CharacterDevice,
        _ => FileType::BlockDevice,
    };
    let major = header.device_major()?.unwrap_or_default();
    let device = makedev(major, header.device_minor()?.unwrap_or_default());
    let mode = Mode::from_raw_mode(header.mode()? & 0o7777);
    Ok(mknodat(CWD, path, kind, mode, device)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn names_are_replaced_only_at_their_beginning() {
        let renamed = |has_top, top, path: &str| {
            let path = Renaming { has_top, top }.apply(Path::new(path)).ok()?;
            Some(path.to_str()?.to_owned())
        };
        assert_eq!(renamed(true, "b", "a/a/x").as_deref(), Some("b/a/x"));
        assert_eq!(renamed(true, "b", "a/").as_deref(), Some("b"));
        assert_eq!(renamed(false, "b", "./a/x").as_deref(), Some("b/a/x"));
        assert_eq!(renamed(false, ".", "/a").as_deref(), Some("./a"));
        assert_eq!(renamed(true, "b", "a/../../x"), None);
    }

    #[test]
    fn a_packed_directory_is_the_same_when_it_is_extracted() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        fs::create_dir_all(source.join("sub")).unwrap();
        fs::write(source.join("sub/file"), "content").unwrap();
        symlink("sub/file", source.join("link")).unwrap();
        fs::set_permissions(source.join("sub"), fs::Permissions::from_mode(0o500)).unwrap();
        let mut packed = Vec::new();
        pack(&source, "source", &mut packed).unwrap();
        unpack(&packed[..], dir.path(), Renaming { has_top: true, top: "copy" }).unwrap();
        let copy = dir.path().join("copy");
        assert_eq!(fs::read_to_string(copy.join("link")).unwrap(), "content");
        assert_eq!(fs::metadata(copy.join("sub")).unwrap().permissions().mode() & 0o777, 0o500);
        for sub in [source, copy] {
            fs::set_permissions(sub.join("sub"), fs::Permissions::from_mode(0o700)).unwrap();
        }
    }

    #[test]
    fn a_link_in_an_archive_does_not_lead_out() {
        let dir = tempfile::tempdir().unwrap();
        let (outside, inside) = (dir.path().join("outside"), dir.path().join("inside"));
        fs::create_dir(&outside).unwrap();
        fs::create_dir(&inside).unwrap();
        symlink(&outside, inside.join("link")).unwrap();
        let mut packed = Vec::new();
        fs::write(dir.path().join("file"), "x").unwrap();
        pack(&dir.path().join("file"), "link/file", &mut packed).unwrap();
        let renaming = Renaming { has_top: false, top: "." };
        assert!(unpack(&packed[..], &inside, renaming).is_err());
        assert!(!outside.join("file").exists());
    }

    #[test]
    fn permissions_do_not_follow_a_link_that_has_replaced_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (outside, inside) = (dir.path().join("outside"), dir.path().join("inside"));
        fs::create_dir_all(outside.join("sub")).unwrap();
        fs::create_dir_all(inside.join("own")).unwrap();
        let private = fs::Permissions::from_mode(0o700);
        fs::set_permissions(outside.join("sub"), private).unwrap();
        let mut packed = Builder::new(Vec::new());
        let mut add = |name: &str, kind, target: &Path| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o777);
            header.set_size(0);
            if kind == EntryType::Symlink {
                packed.append_link(&mut header, name, target).unwrap();
            } else {
                packed.append_data(&mut header, name, io::empty()).unwrap();
            }
        };
        add("link", EntryType::Symlink, Path::new("own"));
        add("link/sub", EntryType::Directory, Path::new(""));
        add("link", EntryType::Symlink, &outside);
        let packed = packed.into_inner().unwrap();
        let renaming = Renaming { has_top: false, top: "." };
        assert!(unpack(&packed[..], &inside, renaming).is_err());
        let mode = fs::metadata(outside.join("sub")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
    }
}
