//! What the process does as root, and how it stops being root. The calls change only their thread.
use rustix::{
    fs::Mode,
    io::Errno,
    process::{self, DumpableBehavior, Gid, Resource, Rlimit, Uid},
    thread::{self, CapabilitySet, CapabilitySets, LinkNameSpaceType},
};
use std::{
    fs::{self, File},
    io,
    os::{fd::AsFd, unix::net::UnixListener},
    path::Path,
};

/// The user `nobody` and its group.
const NOBODY: u32 = 65534;
/// The kernel's usual `fs.nr_open`.
const OPEN_FILES: u64 = 1 << 20;

/// Of the proxy's own namespace. The range of ports is for connections to tasks.
const SETTINGS: [(&str, &str); 4] = [
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("core/somaxconn", "16384"),
    ("ipv4/ip_local_port_range", "16384 65535"),
    ("ipv4/tcp_tw_reuse", "1"),
];

pub(super) fn enter(netns: &Path) -> io::Result<()> {
    thread::move_into_link_name_space(
        File::open(netns)?.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?;
    for (name, value) in SETTINGS {
        if let Err(error) = fs::write(Path::new("/proc/sys/net").join(name), value) {
            tracing::warn!(name, %error, "cannot change a setting of the namespace");
        }
    }
    Ok(())
}

/// Returns the new limit.
pub(super) fn raise_open_files() -> u64 {
    let allowed = process::getrlimit(Resource::Nofile).maximum.unwrap_or(OPEN_FILES);
    let set = |limit| {
        process::setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum: Some(limit) })
    };
    let _ = set(OPEN_FILES).or_else(|_| set(allowed));
    process::getrlimit(Resource::Nofile).current.unwrap_or(OPEN_FILES)
}

/// A socket to which only the present user can connect.
pub(super) fn listen_for_root(path: &Path) -> io::Result<UnixListener> {
    let _ = fs::remove_file(path);
    process::umask(Mode::from_raw_mode(0o177));
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// A directory in which the process can make files when it no longer may pass those above it.
pub(super) fn own_directory(path: &Path) -> io::Result<File> {
    fs::create_dir_all(path)?;
    let directory = File::open(path)?;
    rustix::fs::fchmod(&directory, Mode::RWXU)?;
    if process::geteuid().is_root() {
        std::os::unix::fs::fchown(&directory, Some(NOBODY), Some(NOBODY))?;
    }
    Ok(directory)
}

/// Keeps only these capabilities.
pub(super) fn drop_privileges(kept: CapabilitySet) -> io::Result<()> {
    thread::set_no_new_privs(true)?;
    process::chdir("/")?;
    if !process::geteuid().is_root() {
        return Ok(());
    }
    for number in 0..u64::BITS {
        let capability = CapabilitySet::from_bits_retain(1 << number);
        match thread::remove_capability_from_bounding_set(capability) {
            // The kernel knows no further ones.
            Err(Errno::INVAL) => break,
            other => other?,
        }
    }
    let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    thread::set_keep_capabilities(!kept.is_empty())?;
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)?;
    thread::set_capabilities(
        None,
        CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() },
    )?;
    // Otherwise other processes of `nobody` could read the keys.
    Ok(process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}
