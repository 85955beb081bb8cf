//! Ends Multipath TCP connections (RFC 8684).
//!
//! Socket diagnosis can destroy only a subflow, after which both ends wait for another one. So this
//! borrows the socket from its process and disconnects it, which also sends `MP_FASTCLOSE` to the peer.
use netlink_packet_core::{NLA_TYPE_MASK, Nla as _, NlasIterator};
use netlink_packet_sock_diag::inet::InetResponse;
use rustix::{
    fs::fstat,
    net::connect_unspec,
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use std::{collections::BTreeSet, fs, io, os::fd::RawFd, path::Path};

/// `INET_DIAG_ULP_INFO`, and `INET_ULP_INFO_MPTCP` within it (`linux/inet_diag.h`).
const ULP_INFO: u16 = 19;
const ULP_INFO_MPTCP: u16 = 3;

/// The inode of a subflow's MPTCP socket, if the request asked for `INFO`. `None` for other sockets,
/// and if no process has it.
pub(super) fn inode_of(listed: &InetResponse) -> Option<u64> {
    let info = listed.nlas.iter().find(|attribute| attribute.kind() & NLA_TYPE_MASK == ULP_INFO)?;
    let mut bytes = vec![0; info.value_len()];
    info.emit_value(&mut bytes);
    let mut parts = NlasIterator::new(&bytes[..]).map_while(Result::ok);
    let is_subflow = parts.any(|part| part.kind() == ULP_INFO_MPTCP);
    (is_subflow && listed.header.inode != 0).then_some(listed.header.inode.into())
}

/// Disconnects the sockets with these inodes, and returns the inodes of those that it has found.
pub(super) fn disconnect(inodes: &BTreeSet<u64>) -> io::Result<BTreeSet<u64>> {
    let mut ended = BTreeSet::new();
    if inodes.is_empty() {
        return Ok(ended);
    }
    let namespace = fs::read_link("/proc/thread-self/ns/net")?;
    let is_inside = |pid: &i32| {
        fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|other| other == namespace)
    };
    for pid in numbers_in("/proc")?.filter(is_inside) {
        // A process may exit at any time.
        let Ok(descriptors) = numbers_in(&format!("/proc/{pid}/fd")) else { continue };
        for descriptor in descriptors {
            let Some(inode) = socket_inode(pid, descriptor) else { continue };
            if !inodes.contains(&inode) || ended.contains(&inode) {
                continue;
            }
            match disconnect_one(pid, descriptor, inode) {
                Ok(()) => _ = ended.insert(inode),
                Err(error) => tracing::debug!(pid, %error, "cannot disconnect an MPTCP socket"),
            }
        }
    }
    Ok(ended)
}

fn disconnect_one(pid: i32, descriptor: RawFd, inode: u64) -> io::Result<()> {
    let pid = Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    let socket = pidfd_getfd(process, descriptor, PidfdGetfdFlags::empty())?;
    // The process may have reused the descriptor.
    if fstat(&socket)?.st_ino != inode {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(connect_unspec(&socket)?)
}

fn socket_inode(pid: i32, descriptor: RawFd) -> Option<u64> {
    let target = fs::read_link(format!("/proc/{pid}/fd/{descriptor}")).ok()?;
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

fn numbers_in(directory: &str) -> io::Result<impl Iterator<Item = i32> + use<>> {
    let entries = Path::new(directory).read_dir()?.map_while(Result::ok);
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}
