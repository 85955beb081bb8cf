//! Changes files of running containers that the runtime writes only at their start. They are
//! mounted in the container, so they are written in place. With a read-only root, only the node can
//! do so.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use shoal_container_spec::HostEntry;
use shoal_containers::ContainerInfo;

use crate::hosts;

/// The files in a container.
pub(crate) const HOSTS: &str = "/etc/hosts";
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Maximum length of an `/etc/hosts` that is changed, bytes. Programs in the container can make it
/// as long as the disk allows, and longer with holes.
const MAX_HOSTS: u64 = 1 << 20;

/// The node's file that the runtime has mounted here in a running container. A user may have
/// mounted another one there, perhaps the host's own.
pub(crate) fn source_of(info: &ContainerInfo, file: &str) -> Option<PathBuf> {
    let file = Path::new(file);
    let mut mounts = info.spec.mounts.iter();
    let replaced = mounts.any(|mount| mount.target() == file);
    let source = info.directory.join(file.file_name()?);
    info.pid.filter(|_| !replaced).map(|_| source)
}

/// Replaces the content of a container's `/etc/resolv.conf`.
pub(crate) fn write_resolv_conf(file: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).truncate(true).open(file)?.write_all(text.as_bytes())
}

/// Changes entries of a container's `/etc/hosts`.
pub(crate) fn change_hosts(file: &Path, before: &[HostEntry], now: &[HostEntry]) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).open(file)?;
    let mut text = String::new();
    (&file).take(MAX_HOSTS + 1).read_to_string(&mut text)?;
    if text.len() as u64 > MAX_HOSTS {
        return Err(io::Error::other(format!("it is longer than {MAX_HOSTS} bytes")));
    }
    let text = hosts::changed(&text, before, now);
    // In this order the file is never empty.
    file.rewind()?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}

#[cfg(test)]
mod tests;
