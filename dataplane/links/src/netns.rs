//! Network namespaces held by a bind mount, like those of `ip netns`.
#![expect(unsafe_code, reason = "unshare of a thread, and a socket option rustix does not have")]
use crate::{Links, LinksError};
use rustix::{
    io::Errno,
    mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount},
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe},
};
use shoal_common::Mounts;
use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    thread,
};

/// `getsockopt` at level `SOL_SOCKET`: cookie of the socket's network namespace, `u64`
/// (`include/uapi/asm-generic/socket.h`, Linux 5.14).
const SO_NETNS_COOKIE: libc::c_int = 71;

/// An open network namespace. Clones share the file.
#[derive(Clone, Debug)]
pub struct NetNs {
    path: PathBuf,
    file: Arc<OwnedFd>,
}

impl NetNs {
    /// Creates an empty namespace and mounts it at `path`. Creates the parent directory, too, and
    /// makes it a shared mount. Other mount namespaces have copies of the namespace's mount, which
    /// would keep the namespace alive. On a shared mount the removal also removes these copies.
    ///
    /// # Errors
    /// When something is at `path` already, or without CAP_SYS_ADMIN.
    pub fn create(path: &Path) -> Result<NetNs, LinksError> {
        NetNs::create_or_keep(path, None)
    }

    /// Like [`NetNs::create`], but mounts the namespace `kept` instead of a new one, if that still
    /// exists and is not the caller's own.
    ///
    /// # Errors
    /// As [`NetNs::create`].
    pub fn create_or_keep(path: &Path, kept: Option<&Path>) -> Result<NetNs, LinksError> {
        let kept = kept.and_then(|kept| NetNs::open(kept).ok()).filter(|kept| !kept.is_own());
        let failed =
            |source: io::Error| LinksError::NetNs { action: "create", path: path.into(), source };
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(failed)?;
            share(dir).map_err(failed)?;
        }
        File::create_new(path).map_err(failed)?;
        let made = on_a_thread(|| -> io::Result<()> {
            let network = Some(LinkNameSpaceType::Network);
            match &kept {
                Some(kept) => move_into_link_name_space(kept.as_fd(), network)?,
                // SAFETY: only the network namespace of this thread changes, and the thread ends
                // here.
                None => unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?,
            }
            Ok(mount_bind("/proc/thread-self/ns/net", path)?)
        });
        if let Err(source) = made {
            // After a restart the empty file would look like a namespace.
            let _ = fs::remove_file(path);
            return Err(failed(source));
        }
        NetNs::open(path)
    }

    /// Creates an empty namespace without a file. It ends with its last clone and its last socket.
    ///
    /// # Errors
    /// Without CAP_SYS_ADMIN.
    pub fn anonymous() -> Result<NetNs, LinksError> {
        let path = PathBuf::from("/proc/thread-self/ns/net");
        let opened = on_a_thread(|| {
            // SAFETY: only the network namespace of this thread changes, and the thread ends here.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
            File::open(&path)
        });
        match opened {
            Ok(file) => Ok(NetNs { path, file: Arc::new(file.into()) }),
            Err(source) => Err(LinksError::NetNs { action: "create", path, source }),
        }
    }

    /// Opens a namespace created by [`NetNs::create`], or one of `/proc/PID/ns/net`.
    ///
    /// # Errors
    /// [`LinksError::NoNetNs`] when there is none, or only its empty file.
    pub fn open(path: &Path) -> Result<NetNs, LinksError> {
        let file = File::open(path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => LinksError::NoNetNs { path: path.into() },
            _ => LinksError::NetNs { action: "open", path: path.into(), source },
        })?;
        let kind = rustix::fs::fstatfs(&file).map_err(|e| LinksError::NetNs {
            action: "open",
            path: path.into(),
            source: e.into(),
        })?;
        if kind.f_type as u64 != NSFS_MAGIC {
            return Err(LinksError::NoNetNs { path: path.into() });
        }
        Ok(NetNs { path: path.into(), file: Arc::new(file.into()) })
    }

    /// Removes the file and its mount. The namespace itself exists as long as a process or an open
    /// file uses it. Succeeds if there is none.
    ///
    /// # Errors
    /// Without CAP_SYS_ADMIN, or when the file is not a namespace's and not empty.
    pub fn remove(path: &Path) -> Result<(), LinksError> {
        let failed =
            |e: Errno| LinksError::NetNs { action: "remove", path: path.into(), source: e.into() };
        match unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            // EINVAL: not a mount point, as after a restart of the host.
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(e) => return Err(failed(e)),
        }
        match rustix::fs::unlink(path) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(e) => Err(failed(e)),
        }
    }

    /// Whether the calling thread is in it. Also if that cannot be told.
    fn is_own(&self) -> bool {
        match (rustix::fs::fstat(self), rustix::fs::stat("/proc/thread-self/ns/net")) {
            (Ok(it), Ok(own)) => it.st_ino == own.st_ino,
            _ => true,
        }
    }

    /// Its file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `f` in this namespace, on a thread of its own: for opening sockets or reading
    /// `/proc/net`. Blocks the caller, so `f` must be short.
    ///
    /// # Errors
    /// When the namespace cannot be entered (CAP_SYS_ADMIN).
    pub fn run_in<T: Send>(&self, f: impl FnOnce() -> T + Send) -> Result<T, LinksError> {
        on_a_thread(|| -> io::Result<T> {
            move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(f())
        })
        .map_err(|source| LinksError::NetNs {
            action: "enter",
            path: self.path.clone(),
            source,
        })
    }

    /// The kernel's cookie of the namespace, as the socket programs read it. Unique until the host
    /// restarts.
    ///
    /// # Errors
    /// As [`NetNs::run_in`], or on a kernel older than 5.14.
    pub fn cookie(&self) -> Result<u64, LinksError> {
        self.run_in(|| {
            let socket = std::net::UdpSocket::bind(("127.0.0.1", 0)).or_else(|_| {
                // While `lo` is down there is no 127.0.0.1, but 0.0.0.0 can be bound.
                std::net::UdpSocket::bind(("0.0.0.0", 0))
            })?;
            socket_netns_cookie(socket.as_fd())
        })?
        .map_err(|source| LinksError::NetNs {
            action: "identify",
            path: self.path.clone(),
            source,
        })
    }

    /// Netlink in this namespace. Must be called within a tokio runtime, which serves the socket.
    ///
    /// # Errors
    /// As [`NetNs::run_in`], or when no socket can be opened.
    pub fn links(&self) -> Result<Links, LinksError> {
        let runtime = tokio::runtime::Handle::current();
        self.run_in(|| {
            let _entered = runtime.enter();
            Links::new()
        })?
    }
}

impl AsFd for NetNs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Magic number of the file system of namespaces (`include/uapi/linux/magic.h`).
const NSFS_MAGIC: u64 = 0x6e73_6673;

/// Names of the files in a directory of namespaces, sorted; none when it does not exist. Used to
/// find those that belong to no task.
///
/// # Errors
/// When the directory cannot be read.
pub fn namespaces(dir: &Path) -> Result<Vec<String>, LinksError> {
    let failed = |source: io::Error| LinksError::NetNs { action: "list", path: dir.into(), source };
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.map_err(failed)?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry.map_err(failed)?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Makes `dir` a shared mount of its own, unless its mount is shared already.
fn share(dir: &Path) -> io::Result<()> {
    // Containers start at the same time. A second mount would hide the namespaces in the first.
    static SHARING: Mutex<()> = Mutex::new(());
    let _alone = SHARING.lock().unwrap_or_else(PoisonError::into_inner);
    match mount_change(dir, MountPropagationFlags::SHARED) {
        Ok(()) => Ok(()),
        // The directory is not a mount point but on the mount of a parent directory.
        Err(Errno::INVAL) => {
            if on_a_shared_mount(dir)? {
                return Ok(());
            }
            mount_bind(dir, dir)?;
            Ok(mount_change(dir, MountPropagationFlags::SHARED)?)
        }
        Err(e) => Err(e.into()),
    }
}

/// Whether the mount that contains `dir` is shared.
fn on_a_shared_mount(dir: &Path) -> io::Result<bool> {
    let dir = dir.canonicalize()?;
    Ok(Mounts::read()?.containing(&dir).is_some_and(|mount| mount.is_shared))
}

/// Runs `f` on a new thread, whose namespaces end with it.
fn on_a_thread<T: Send>(f: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let spawned = thread::Builder::new().name("netns".into()).spawn_scoped(scope, f)?;
        spawned.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn socket_netns_cookie(socket: BorrowedFd<'_>) -> io::Result<u64> {
    let mut cookie = 0_u64;
    let mut length = size_of::<u64>() as libc::socklen_t;
    // SAFETY: the option writes at most `length` bytes, and `cookie` has as many.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            SO_NETNS_COOKIE,
            (&raw mut cookie).cast(),
            &raw mut length,
        )
    };
    if result == 0 { Ok(cookie) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[test]
    fn namespaces_that_are_created_at_once_on_a_private_mount_share_one_mount() {
        const AT_ONCE: usize = 8;
        // The threads meet at the wrong moment in about one round of twelve.
        const ROUNDS: usize = 32;
        let top = std::env::temp_dir().join(format!("shoal-links-once-{}", std::process::id()));
        let round = |dir: &Path| {
            let barrier = Barrier::new(AT_ONCE);
            thread::scope(|scope| {
                for name in 0..AT_ONCE {
                    let (barrier, path) = (&barrier, dir.join(name.to_string()));
                    scope.spawn(move || {
                        barrier.wait();
                        NetNs::create(&path).unwrap();
                    });
                }
            });
            Mounts::read().unwrap().iter().filter(|mount| mount.point == dir).count()
        };
        let mounts = on_a_thread(|| {
            // SAFETY: only the mounts of this thread change, and the thread ends here.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            Ok((0..ROUNDS).map(|n| round(&top.join(n.to_string()))).collect::<Vec<_>>())
        });
        fs::remove_dir_all(&top).unwrap();
        assert_eq!(mounts.expect("needs CAP_SYS_ADMIN"), [1; ROUNDS]);
    }
}
