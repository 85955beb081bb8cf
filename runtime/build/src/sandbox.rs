//! Starts a program in a build's cgroup and network, with mounts of its own.
#![expect(unsafe_code, reason = "namespaces are entered between fork and exec")]

use crate::error::{BuildError, IoContext};
use rustix::{
    fs::{Mode, OFlags, open},
    io::{Errno, write},
    mount::{MountPropagationFlags, mount_bind, mount_change},
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe},
};
use std::{
    ffi::{CStr, CString},
    fs::{self, File},
    os::{fd::AsFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};
use tokio::process::Command;

/// The network of a build's steps.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// Path of its namespace. `None`: the steps have no network.
    pub namespace: Option<PathBuf>,
    /// Content of `/etc/hosts`.
    pub hosts: String,
    /// Content of `/etc/resolv.conf`.
    pub resolv_conf: String,
}

/// Where a program runs.
#[derive(Default)]
pub(crate) struct Sandbox {
    /// Directory of its cgroup in the version 2 hierarchy.
    pub(crate) cgroup: PathBuf,
    pub(crate) namespace: Option<PathBuf>,
    /// Files that it sees in the place of the host's.
    pub(crate) files: Vec<(PathBuf, &'static CStr)>,
}

impl Sandbox {
    /// Makes a command enter it. What the program mounts vanishes with its last process.
    pub(crate) fn apply(&self, command: &mut Command) -> Result<(), BuildError> {
        fs::create_dir_all(&self.cgroup).at("create", &self.cgroup)?;
        let path = self.cgroup.join("cgroup.procs");
        let processes = File::options().write(true).open(&path).at("open", &path)?;
        let namespace = self.namespace.as_ref().map(|path| File::open(path).at("open", path));
        let namespace = namespace.transpose()?;
        let mut files = Vec::new();
        for (path, target) in &self.files {
            files.push((c_path(path)?, *target));
        }
        let enter = move || {
            write(&processes, b"0")?;
            // The daemon is spared when memory runs out. A build must not inherit that.
            write(
                open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?,
                b"0",
            )?;
            if let Some(namespace) = &namespace {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            }
            // SAFETY: the table of file descriptors is not unshared, and the process has one thread.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
            // What the host unmounts meanwhile is unmounted here, too.
            mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
            for (path, target) in &files {
                match mount_bind(path.as_c_str(), *target) {
                    // The host has no such file.
                    Ok(()) | Err(Errno::NOENT) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(())
        };
        // SAFETY: the closure makes only system calls, with descriptors and strings that exist
        // already. It neither allocates nor takes a lock.
        unsafe { command.pre_exec(enter) };
        Ok(())
    }
}

fn c_path(path: &Path) -> Result<CString, BuildError> {
    CString::new(path.as_os_str().as_bytes()).at("use", path)
}
