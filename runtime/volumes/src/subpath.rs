//! Mounts a single file or directory of a volume, for the mount option `volume-subpath`.

use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat2};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use shoal_common::unmount_below;

use crate::error::{IoContext, VolumeError};
use crate::local::unmount_all;
use crate::within::with_timeout;

/// Mounts `subpath` of a volume or image at `target`, which is created. `volume` is the path of its
/// content, `what` names it in errors.
///
/// The subpath is resolved once. It cannot lead out of the volume, whatever links a container has
/// created there. Afterwards the mount stays the same file or directory, even if its path changes.
///
/// # Errors
/// When the path does not exist in the volume, or leads out of it.
pub fn pin(what: &str, volume: &Path, subpath: &str, target: &Path) -> Result<(), VolumeError> {
    let (root, path) = (volume.to_owned(), subpath.to_owned());
    let found = with_timeout(&volume.join(subpath), move |_| {
        let found = open(&root, &path)?;
        let directory = fstat(&found).is_ok_and(|s| FileType::from_raw_mode(s.st_mode).is_dir());
        Ok((found, directory))
    });
    let (found, directory) = found.map_err(|e| {
        let escapes = "path concatenation escapes the base directory";
        let reason = match Errno::from_io_error(&e) {
            Some(Errno::NOENT) => {
                format!("cannot access path {subpath}: no such file or directory")
            }
            Some(Errno::XDEV | Errno::LOOP) => {
                format!("{escapes}: {subpath} points outside it")
            }
            _ => format!("cannot access path {subpath}: {e}"),
        };
        VolumeError::Subpath { what: what.to_owned(), reason }
    })?;
    unmount_all(target).at("unmount", target)?;
    let made = match directory {
        true => fs::create_dir_all(target),
        false => File::create(target).map(drop),
    };
    made.at("create", target)?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(found.as_fd(), "", flags).at("copy the mount for", target)?;
    move_mount(tree.as_fd(), "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .at("mount a part of a volume at", target)
}

/// Removes the mount of a [`pin`], or all mounts in a directory. Idempotent.
///
/// # Errors
/// When the kernel returns an error.
pub fn unpin(target: &Path) -> Result<(), VolumeError> {
    unmount_below(target).at("unmount", target)
}

fn open(volume: &Path, subpath: &str) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = rustix::fs::open(volume, flags | OFlags::DIRECTORY, Mode::empty())?;
    let inside = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    openat2(&root, subpath, flags, Mode::empty(), inside)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy;
    use crate::first_copy::{Writers, fill};
    use std::os::unix::fs::symlink;

    #[test]
    fn a_part_is_mounted_and_no_link_leads_out() {
        let home = tempfile::tempdir().unwrap();
        let (volume, target) = (home.path().join("v"), home.path().join("pins/0"));
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::create_dir(home.path().join("pins")).unwrap();
        fs::write(volume.join("a/b/file"), "x").unwrap();
        fs::write(home.path().join("secret"), "").unwrap();
        symlink("a/b", volume.join("inside")).unwrap();
        symlink("../", volume.join("up")).unwrap();
        symlink("/", volume.join("root")).unwrap();
        for good in ["a/b", "inside", "./a/../a/b"] {
            pin("v", &volume, good, &target).unwrap();
            assert!(target.join("file").exists(), "{good}");
        }
        unpin(&target).unwrap();
        unpin(&target).unwrap();
        assert!(!target.join("file").exists());
        for bad in ["..", "up", "root", "up/secret", "/etc", "a/../.."] {
            let error = pin("v", &volume, bad, &target).unwrap_err().to_string();
            assert!(error.ends_with("points outside it"), "{bad}: {error}");
        }
        assert!(pin("v", &volume, "none", &target).unwrap_err().to_string().contains("access"));
        // Only an empty directory gets the image's files.
        fs::create_dir(volume.join("new")).unwrap();
        let image = copy::open(&volume.join("a/b")).unwrap();
        for (part, copied) in [("new", true), ("a", false)] {
            pin("v", &volume, part, &target).unwrap();
            fill(&target, Some(&image), Writers::ThisHost).unwrap();
            assert_eq!(volume.join(part).join("file").exists(), copied, "{part}");
        }
        unpin(&target).unwrap();
        let file = home.path().join("pins/1");
        pin("v", &volume, "a/b/file", &file).unwrap();
        fill(&file, Some(&image), Writers::ThisHost).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "x");
        unpin(&file).unwrap();
    }
}
