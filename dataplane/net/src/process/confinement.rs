//! The files and capabilities that the process keeps.
use super::{NetArguments, NetError};
use crate::{resolvers, wireguard::SOCKET_DIR};
use shoal_confine::{
    Access::{self, Listen, Own, Read, Write},
    NET, keep_files,
};
use std::{
    env, fs,
    os::{fd::OwnedFd, unix::fs::PermissionsExt as _},
    path::Path,
};

/// The directory beside the control socket in which the daemon mounts the containers' namespaces.
const NAMESPACES: &str = "netns";

const OF_HOST: &[(&str, Access)] = &[
    ("/dev/net/tun", Write),
    ("/proc/sys/net/ipv6/conf", Write),
    (SOCKET_DIR, Listen),
    (resolvers::FILE, Read),
    // The kernel's version, for offloads and BPF programs. No program needs its BTF.
    ("/proc/sys/kernel/osrelease", Read),
    ("/proc/version_signature", Read),
    // The number of processors, for threads and maps.
    ("/sys/devices/system/cpu", Read),
    ("/sys/fs/cgroup", Read),
    ("/proc/self/cgroup", Read),
    ("/proc/self/mountinfo", Read),
];

/// Makes the process's directories, and gives up all other files. There must be no other thread yet.
/// The result has to stay open.
pub(super) fn enter(arguments: &NetArguments) -> Result<Vec<OwnedFd>, NetError> {
    let mut files: Vec<_> =
        OF_HOST.iter().map(|&(path, access)| (Path::new(path), access)).collect();
    for directory in [&arguments.state, &arguments.runtime] {
        fs::create_dir_all(directory)
            .and_then(|()| fs::set_permissions(directory, fs::Permissions::from_mode(0o700)))
            .map_err(|source| NetError::File { path: directory.clone(), source })?;
        files.push((directory.as_path(), Own));
    }
    let namespaces = arguments.socket.with_file_name(NAMESPACES);
    fs::create_dir_all(&namespaces)
        .map_err(|source| NetError::File { path: namespaces.clone(), source })?;
    files.push((namespaces.as_path(), Read));
    // A failure is reported when the socket is opened.
    let _ = fs::create_dir_all(SOCKET_DIR);
    let sockets = arguments.socket.with_file_name(".");
    files.push((sockets.as_path(), Listen));
    // Under libfaketime the process would otherwise have another time than its daemon.
    let clock = env::var_os("FAKETIME_TIMESTAMP_FILE");
    files.extend(clock.iter().filter_map(|file| Some((Path::new(file).parent()?, Read))));

    resolvers::start_reader().map_err(NetError::Confine)?;
    let kept = keep_files(&files).map_err(NetError::Confine)?;
    NET.drop_capabilities().map_err(NetError::Confine)?;
    if kept.is_none() {
        tracing::warn!(
            "shoal net can use all files of the host: add landlock to the kernel's parameter lsm="
        );
    }
    Ok(kept.unwrap_or_default())
}
