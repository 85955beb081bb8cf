//! Mounts the file system that a local volume's options name.
//!
//! The kernel first prepares the file system without a mount point. This happens in a thread of its
//! own, because an unreachable server may block it for minutes. If the file system is ready in
//! time, one system call mounts it at its target. If it is late, it is dropped and was never
//! visible.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, OpenTreeFlags,
    UnmountFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
    mount_change, mount_remount, move_mount, open_tree, unmount,
};

use crate::options::Device;
use crate::within::in_thread;

/// Time limit for creating a file system. A server that answers takes milliseconds.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of unmounts of one directory. More than one mount is there only after a crash.
const MAX_MOUNTS: u32 = 8;
/// Maximum number of the kernel's messages that are read for one attempt.
const MAX_MESSAGES: usize = 16;

/// Mounts `device` at `target`. `attempts` is the volume's: if an earlier attempt still runs, this
/// one fails at once. The error names the file system and the reason, without passwords.
pub(crate) fn mount(device: &Device, target: &Path, attempts: &Arc<()>) -> Result<(), String> {
    let what = format!("mount {:?} (type {:?}): ", device.source, device.kind);
    if Arc::strong_count(attempts) > 1 {
        return Err(
            what + "an earlier attempt still waits for the server; check that it is reachable"
        );
    }
    let (wanted, attempt) = (device.clone(), Arc::clone(attempts));
    let made = in_thread(MOUNT_TIMEOUT, move || {
        let made = detached(&wanted);
        drop(attempt);
        made
    });
    match made {
        Some(Ok(fs)) => attach(device, &fs, target).map_err(|e| what + &e.to_string()),
        Some(Err(cause)) => Err(what + &cause),
        None => Err(format!(
            "{what}no response within {} s; check that the server is reachable",
            MOUNT_TIMEOUT.as_secs()
        )),
    }
}

/// Unmounts everything at `target`. Idempotent.
pub(crate) fn unmount_all(target: &Path) -> io::Result<()> {
    for _ in 0..MAX_MOUNTS {
        // Detached, so that a server that is gone does not block this call.
        match unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::INVAL | Errno::NOENT) => break, // nothing is mounted here
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// Prepares the file system without a mount point. It is dropped with the returned descriptor.
fn detached(device: &Device) -> Result<OwnedFd, String> {
    if let Some(recursive) = device.bind {
        let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        flags.set(OpenTreeFlags::AT_RECURSIVE, recursive);
        return open_tree(CWD, &*device.source, flags).map_err(describe);
    }
    let address = device.server().map(|(server, key)| resolve(&server).map(|ip| (key, ip)));
    let address = address.transpose()?;
    let fs = fsopen(&*device.kind, FsOpenFlags::FSOPEN_CLOEXEC).map_err(|e| match e {
        Errno::NODEV => format!("this node's kernel has no file system {:?}", device.kind),
        e => describe(e),
    })?;
    let made = configure(&fs, device, address).and_then(|()| {
        fsconfig_create(&fs)?;
        fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, attributes(device.flags))
    });
    made.map_err(|e| {
        let texts = messages(&fs);
        if texts.is_empty() {
            describe(e)
        } else {
            format!("{}: {}", describe(e), texts.join("; "))
        }
    })
}

fn configure(
    fs: &OwnedFd,
    device: &Device,
    address: Option<(&str, IpAddr)>,
) -> rustix::io::Result<()> {
    if !device.source.is_empty() {
        fsconfig_set_string(fs, "source", &*device.source)?;
    }
    for (flag, name) in [
        (MountFlags::RDONLY, "ro"),
        (MountFlags::SYNCHRONOUS, "sync"),
        (MountFlags::DIRSYNC, "dirsync"),
    ] {
        if device.flags.contains(flag) {
            fsconfig_set_flag(fs, name)?;
        }
    }
    for (key, value) in &device.data {
        match value {
            _ if address.is_some() && ["addr", "ip"].contains(&key.as_str()) => {}
            Some(value) => fsconfig_set_string(fs, &**key, &**value)?,
            None => fsconfig_set_flag(fs, &**key)?,
        }
    }
    match address {
        Some((key, ip)) => fsconfig_set_string(fs, key, ip.to_string()),
        None => Ok(()),
    }
}

fn attributes(flags: MountFlags) -> MountAttrFlags {
    let mut attributes = MountAttrFlags::empty();
    for (flag, attribute) in [
        (MountFlags::RDONLY, MountAttrFlags::MOUNT_ATTR_RDONLY),
        (MountFlags::NOSUID, MountAttrFlags::MOUNT_ATTR_NOSUID),
        (MountFlags::NODEV, MountAttrFlags::MOUNT_ATTR_NODEV),
        (MountFlags::NOEXEC, MountAttrFlags::MOUNT_ATTR_NOEXEC),
        (MountFlags::NODIRATIME, MountAttrFlags::MOUNT_ATTR_NODIRATIME),
    ] {
        attributes.set(attribute, flags.contains(flag));
    }
    // The kernel takes only one of these. Without any, its default is relatime.
    if flags.contains(MountFlags::STRICTATIME) {
        attributes |= MountAttrFlags::MOUNT_ATTR_STRICTATIME;
    } else if flags.contains(MountFlags::NOATIME) {
        attributes |= MountAttrFlags::MOUNT_ATTR_NOATIME;
    }
    attributes
}

/// Mounts the file system at `target`, or leaves nothing mounted there.
fn attach(device: &Device, fs: &OwnedFd, target: &Path) -> io::Result<()> {
    move_mount(fs.as_fd(), "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    let rest = || {
        if device.bind.is_some() && !device.flags.is_empty() {
            mount_remount(target, MountFlags::BIND | device.flags, c"")?;
        }
        match device.propagation.is_empty() {
            true => Ok(()),
            false => mount_change(target, device.propagation),
        }
    };
    rest().map_err(|e| {
        let _ = unmount_all(target); // the first error is returned
        e.into()
    })
}

fn resolve(server: &str) -> Result<IpAddr, String> {
    if let Ok(address) = server.parse() {
        return Ok(address);
    }
    let found = (server, 0).to_socket_addrs();
    let mut found = found.map_err(|e| format!("cannot resolve {server:?}: {e}"))?;
    found.next().map(|a| a.ip()).ok_or_else(|| format!("{server:?} has no address"))
}

/// The kernel's error messages about a file system that was not created. They name options, never
/// the values of passwords.
fn messages(fs: &OwnedFd) -> Vec<String> {
    let mut texts = Vec::new();
    let mut buffer = [0; 1024];
    while texts.len() < MAX_MESSAGES {
        let Ok(length) = rustix::io::read(fs, &mut buffer[..]) else { break };
        let text = String::from_utf8_lossy(&buffer[..length]).trim().to_owned();
        // The first letter is the severity: `e`, `w` or `i`.
        if let Some(error) = text.strip_prefix("e ") {
            texts.push(error.to_owned());
        }
        if length == 0 {
            break;
        }
    }
    texts
}

fn describe(error: Errno) -> String {
    let text = io::Error::from(error).to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_common::unmount_below;
    use std::collections::BTreeMap;
    use std::fs;

    fn device(kind: &str, source: &str, o: &str) -> Device {
        let options = [("type", kind), ("device", source), ("o", o)];
        let options = options.map(|(k, v)| (k.to_owned(), v.to_owned()));
        Device::of(&BTreeMap::from(options)).unwrap()
    }

    fn refused(device: &Device, target: &Path) -> String {
        mount(device, target, &Arc::new(())).unwrap_err()
    }

    #[test]
    fn file_systems_and_directories_are_mounted_with_their_options() {
        let home = tempfile::tempdir().unwrap();
        let target = home.path().join("_data");
        fs::create_dir(&target).unwrap();
        let attempts = Arc::new(());
        mount(&device("tmpfs", "tmpfs", "size=1m,uid=1000,noexec"), &target, &attempts).unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::uid(&fs::metadata(&target).unwrap()), 1000);
        fs::write(target.join("a"), vec![0; 2 << 20]).unwrap_err();
        unmount_all(&target).unwrap();
        unmount_all(&target).unwrap();
        let source = home.path().join("source");
        fs::create_dir(&source).unwrap();
        fs::write(source.join("here"), "").unwrap();
        mount(&device("none", source.to_str().unwrap(), "bind,ro"), &target, &attempts).unwrap();
        assert!(target.join("here").exists());
        assert!(fs::write(target.join("new"), "").is_err(), "it is read-only");
        fs::write(source.join("new"), "").unwrap();
        unmount_all(&target).unwrap();
        assert_eq!(fs::read_dir(&target).unwrap().count(), 0);
    }

    #[test]
    fn what_is_mounted_below_a_directory_is_taken_away_whatever_its_name() {
        let home = tempfile::tempdir().unwrap();
        let (inner, source) = (home.path().join("v/_data/a b\\"), home.path().join("source"));
        fs::create_dir_all(&inner).unwrap();
        fs::create_dir_all(source.join("kept")).unwrap();
        let bind = device("none", source.to_str().unwrap(), "bind");
        mount(&bind, &inner, &Arc::new(())).unwrap();
        assert!(inner.join("kept").exists());
        unmount_below(&home.path().join("v")).unwrap();
        assert!(!inner.join("kept").exists() && source.join("kept").exists());
        unmount_below(&home.path().join("none")).unwrap();
    }

    #[test]
    fn what_the_kernel_refuses_is_reported_with_the_cause_and_nothing_is_mounted() {
        let home = tempfile::tempdir().unwrap();
        let target = home.path().join("_data");
        fs::create_dir(&target).unwrap();
        let wrong = refused(&device("tmpfs", "tmpfs", "size=1m,colour=red"), &target);
        assert!(wrong.contains("colour"), "{wrong}");
        let none = refused(&device("nosuchfs", "x", ""), &target);
        assert!(none.contains("no file system \"nosuchfs\""), "{none}");
        let absent = refused(&device("none", "/no/such/directory", "bind"), &target);
        assert!(absent.ends_with("no such file or directory"), "{absent}");
        assert!(unmount(&target, UnmountFlags::empty()).is_err());
    }
}
