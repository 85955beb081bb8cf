//! Changes the propagation of a container's mounts from within its mount namespace.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use libcontainer::syscall::linux::{AT_EMPTY_PATH, AT_RECURSIVE, MOUNT_ATTR_RDONLY, MountAttr};
use libcontainer::syscall::syscall::create_syscall;
use rustix::fs::CWD;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, move_mount, open_tree,
};
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::propagation::{Propagation, PropagationChange};

/// Copies of host mounts that keep propagating to and from the host.
pub(super) struct MountCopies(Vec<(PropagationChange, Option<OwnedFd>)>);

impl MountCopies {
    /// Creates the copies. Must be called in the host's mount namespace.
    pub(super) fn create(changes: &[PropagationChange]) -> io::Result<MountCopies> {
        let tree = |change: &PropagationChange| {
            let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            flags.set(OpenTreeFlags::AT_RECURSIVE, change.recursive);
            let source = change.source.as_ref().filter(|_| change.propagation.is_shared());
            let tree = source.map(|source| open_tree(CWD, source, flags)).transpose()?;
            Ok((change.clone(), tree))
        };
        changes.iter().map(tree).collect::<io::Result<_>>().map(MountCopies)
    }

    /// Mounts the copies over the binds that libcontainer has made. `init` is the container's first
    /// process, whose root must already be set up. The caller must be single-threaded.
    pub(super) fn attach(self, init: i32) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        in_mounts_of(init, || {
            self.0.iter().try_for_each(|(change, tree)| apply_change(change, tree.as_ref()))
        })
    }
}

/// Runs `work` in the mount namespace of a process. The caller must be single-threaded. Its mount
/// namespace and current directory are restored.
pub(super) fn in_mounts_of<T>(process: i32, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mounts = Some(LinkNameSpaceType::Mount);
    let (own, here) = (File::open("/proc/self/ns/mnt")?, File::open(".")?);
    let other = File::open(format!("/proc/{process}/ns/mnt"))?;
    move_into_link_name_space(other.as_fd(), mounts)?;
    let done = work();
    move_into_link_name_space(own.as_fd(), mounts)?;
    fchdir(&here)?;
    done
}

fn apply_change(change: &PropagationChange, tree: Option<&OwnedFd>) -> io::Result<()> {
    let target = &change.target;
    if let Some(tree) = tree {
        if change.read_only {
            make_read_only(tree, change.read_only_below)?;
        }
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        return Ok(move_mount(tree.as_fd(), "", CWD, target, flags)?);
    }
    let mut flags = match change.propagation.is_shared() {
        true => MountPropagationFlags::SHARED,
        false => MountPropagationFlags::PRIVATE,
    };
    flags.set(MountPropagationFlags::REC, change.propagation == Propagation::Rprivate);
    Ok(mount_change(target, flags)?)
}

/// Makes a copy of a mount read-only, and with `below` also the mounts below it. Their other flags
/// stay.
pub(crate) fn make_read_only(tree: &OwnedFd, below: bool) -> io::Result<()> {
    let flags = if below { AT_EMPTY_PATH | AT_RECURSIVE } else { AT_EMPTY_PATH };
    let change =
        MountAttr { attr_set: MOUNT_ATTR_RDONLY, attr_clr: 0, propagation: 0, userns_fd: 0 };
    let size = size_of::<MountAttr>();
    let changed = create_syscall().mount_setattr(tree.as_fd(), Path::new(""), flags, &change, size);
    changed.map_err(|error| io::Error::other(error.to_string()))
}
