//! Replaces the daemon's socket in running containers that mount it, such as reverse proxies and
//! control panels.
//!
//! A unix socket's file belongs to the process that created it. The next daemon creates a new file,
//! and the one mounted in a container would refuse connections as long as the container runs.
#![expect(unsafe_code, reason = "rustix leaves a shared working directory only unchecked")]
use rustix::{
    fs::CWD,
    mount::{
        MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_remount, move_mount,
        open_tree, unmount,
    },
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe},
};
use shoal_containers::{ContainerInfo, Mount};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// How long the daemon's start waits for the sources of binds. One may be on a file server that is
/// gone, and a look at it blocks until the server is back.
const WAIT: Duration = Duration::from_secs(1);
/// A source that answers later than this is left alone: a process id may be another's by then.
const TOO_LATE: Duration = Duration::from_secs(60);

/// A bind mount of a running container.
struct Bind {
    container: String,
    pid: i32,
    target: PathBuf,
    read_only: bool,
}

/// Mounts this socket in the running containers that have mounted an earlier one from the same
/// path.
pub(crate) fn in_containers(containers: &[ContainerInfo], socket: &Path) {
    let mut sources: BTreeMap<PathBuf, Vec<Bind>> = BTreeMap::new();
    for container in containers {
        let Some(pid) = container.pid else { continue };
        for mount in &container.spec.mounts {
            let Mount::Bind { source, target, read_only, .. } = mount else { continue };
            let (container, target) = (container.name.clone(), target.clone());
            let bind = Bind { container, pid, target, read_only: *read_only };
            sources.entry(source.clone()).or_default().push(bind);
        }
    }
    at_sources(sources, socket);
}

/// Each source has a thread, so that one that blocks holds up no other. A thread that is merely slow
/// finishes its work after this has returned.
fn at_sources(sources: BTreeMap<PathBuf, Vec<Bind>>, socket: &Path) {
    let Ok(file) = socket.canonicalize() else { return };
    // Nothing is sent: the channel closes when each thread has dropped its sender.
    let (working, all_done) = mpsc::channel::<()>();
    let began = Instant::now();
    for (source, binds) in sources {
        let (file, working) = (file.clone(), working.clone());
        let work = move || {
            let _working = working;
            if source.canonicalize().is_ok_and(|source| source == file)
                && began.elapsed() < TOO_LATE
            {
                binds.iter().for_each(|bind| give(bind, &file));
            }
        };
        if let Err(error) = thread::Builder::new().name("may-hang".to_owned()).spawn(work) {
            tracing::warn!(%error, "cannot look for containers that mount the daemon's socket");
        }
    }
    drop(working);
    if all_done.recv_timeout(WAIT) == Err(mpsc::RecvTimeoutError::Timeout) {
        tracing::warn!(
            "the source of a container's bind mount does not respond; continuing without it"
        );
    }
}

fn give(bind: &Bind, socket: &Path) {
    if let Err(error) = replace(bind.pid, socket, &bind.target, bind.read_only) {
        tracing::warn!(
            container = bind.container, socket = %socket.display(), %error,
            "cannot give a container the daemon's new socket: restart it"
        );
    }
}

/// Replaces the mount at `target` in the mount namespace of a process.
fn replace(pid: i32, file: &Path, target: &Path, read_only: bool) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let mount = open_tree(CWD, file, flags)?;
    let within = || {
        // SAFETY: this thread ends here. It unshares only the working directory, root and umask;
        // file descriptors stay shared.
        unsafe { unshare_unsafe(UnshareFlags::FS)? };
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        unmount(target, UnmountFlags::DETACH)?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        move_mount(mount.as_fd(), "", CWD, target, flags)?;
        match read_only {
            true => mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, ""),
            false => Ok(()),
        }
    };
    let ended = thread::scope(|scope| scope.spawn(within).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::eventually;
    use shoal_volumes::{testserver::Gone, within};
    use std::{
        fs,
        io::Read,
        process::{Command, Stdio},
    };

    #[test]
    fn a_bind_whose_server_is_gone_holds_up_neither_the_daemon_nor_the_socket_of_its_container() {
        let home = tempfile::tempdir().unwrap();
        let [socket, target] = ["socket", "target"].map(|name| home.path().join(name));
        fs::write(&socket, "new").unwrap();
        fs::write(&target, "").unwrap();
        // It stands for a container with an earlier socket, and ends with its input.
        let mut process = Command::new("unshare");
        process.args(["-m", "sh", "-c", "mount --bind /dev/null \"$0\"; echo; exec cat"]);
        let process = process.arg(&target).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = process.spawn().unwrap();
        process.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pid = i32::try_from(process.id()).unwrap();
        let seen = format!("/proc/{pid}/root{}", target.display());
        let server = Gone::new().unwrap();
        let bind =
            || vec![Bind { container: "c".into(), pid, target: target.clone(), read_only: false }];
        let sources = [(server.path().join("data"), bind()), (socket.clone(), bind())].into();
        let returned = within(&socket, TOO_LATE, |socket| at_sources(sources, socket));
        assert!(returned.is_some());
        eventually("the socket is replaced", || fs::read_to_string(&seen).unwrap() == "new");
        process.wait().unwrap();
    }
}
