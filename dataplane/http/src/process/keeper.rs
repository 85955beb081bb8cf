//! The keeper: a child process that makes sockets in the callers' namespaces.
//!
//! To enter a namespace takes `CAP_SYS_ADMIN`, which a process that reads requests should not have. The
//! keeper has nothing else, and reads only a byte and a descriptor for each question. It ends when its
//! parent closes their socket.
use super::{confinement, system};
use parking_lot::Mutex;
use rustix::{
    io::Errno,
    net::{
        AddressFamily, SocketFlags, SocketType, socket_with, socketpair,
        sockopt::{Timeout, set_socket_timeout},
    },
    process::{PidfdFlags, pidfd_open},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use shoal_processes::descriptors::{Message, receive_message, send_message};
use std::{
    convert::Infallible,
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

/// Sockets in one answer.
const BATCH: usize = 16;
/// A keeper that takes longer hangs.
const ANSWER: Duration = Duration::from_secs(20);

pub(crate) struct Keeper {
    channel: Mutex<OwnedFd>,
    /// Becomes readable when the keeper has ended.
    pub(super) process: OwnedFd,
}

impl Keeper {
    /// Call it as root, before any thread is started or other file opened.
    pub(super) fn start(root: &File) -> io::Result<Keeper> {
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let Some(child) = system::fork()? else {
            drop(ours);
            let Err(error) = keep(&theirs, root);
            if error.kind() != io::ErrorKind::UnexpectedEof {
                eprintln!("the keeper of namespaces cannot continue: {error}");
            }
            std::process::exit(0)
        };
        set_socket_timeout(&ours, Timeout::Recv, Some(ANSWER))?;
        Ok(Keeper { channel: Mutex::new(ours), process: pidfd_open(child, PidfdFlags::empty())? })
    }

    /// Unconnected sockets of TCP that do not block. This call does.
    pub(crate) fn sockets(&self, netns: BorrowedFd<'_>, is_v6: bool) -> io::Result<Vec<OwnedFd>> {
        let channel = self.channel.lock();
        send_message(channel.as_fd(), is_v6.into(), &[netns])?;
        // A late answer would be taken for that of the next question, and give a caller another's sockets.
        let answer = receive_message(channel.as_fd())
            .unwrap_or_else(|_| super::fatal("the keeper does not respond"));
        match answer.byte {
            0 if answer.descriptors.is_empty() => Err(Errno::MFILE.into()),
            0 => Ok(answer.descriptors),
            errno => Err(io::Error::from_raw_os_error(errno.into())),
        }
    }
}

fn keep(channel: &OwnedFd, root: &File) -> io::Result<Infallible> {
    let home = File::open("/proc/self/ns/net")?;
    rustix::thread::set_name(c"http-keeper")?;
    confinement::confine(&shoal_confine::KEEPER, root.try_clone()?)?;
    let enter = |netns| move_into_link_name_space(netns, Some(LinkNameSpaceType::Network));
    loop {
        let Message { byte: is_v6, descriptors: files } = receive_message(channel.as_fd())?;
        let family = if is_v6 == 1 { AddressFamily::INET6 } else { AddressFamily::INET };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let made = files.first().ok_or(Errno::BADF).and_then(|netns| {
            move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
            (0..BATCH).map(|_| socket_with(family, SocketType::STREAM, flags, None)).collect()
        });
        // Otherwise it would keep the last caller's namespace alive.
        enter(home.as_fd())?;
        let errno = made.as_ref().err().map_or(0, |errno: &Errno| errno.raw_os_error() as u8);
        let sockets: Vec<OwnedFd> = made.unwrap_or_default();
        send_message(channel.as_fd(), errno, &sockets.iter().map(AsFd::as_fd).collect::<Vec<_>>())?;
    }
}
