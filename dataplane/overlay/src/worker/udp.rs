//! A worker's UDP socket. It sends with `UDP_SEGMENT` and receives with `UDP_GRO`.
#![expect(unsafe_code, reason = "sendmmsg, recvmmsg and their control messages")]

mod bind;
mod control;
mod receive;
mod unsegmented;

pub(crate) use receive::{GroMessage, ReceiveBuffer};

use crate::{
    address::{empty, encode},
    drops::{DropReason, Drops},
    offload::Offload,
    worker::batch::{Batch, Group},
};
use control::ControlMessages;
use rustix::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::{
    ffi::{c_int, c_void},
    io,
    mem::zeroed,
    net::SocketAddr,
    time::Instant,
};
use unsegmented::Unsegmented;

/// Messages per system call.
pub(crate) const MAX_MESSAGES: usize = 8;

pub(crate) struct Socket {
    fd: OwnedFd,
    /// The socket for sending, if it is another one.
    sending_socket: Option<OwnedFd>,
    /// Whether the socket serves IPv4 and IPv6. False if IPv6 is switched off on the host.
    dual_stack: bool,
    /// Whether the kernel segments datagrams, except for these receivers.
    uses_gso: bool,
    unsegmented: Unsegmented,
}

impl Socket {
    /// The socket of an engine that this one replaces.
    pub(crate) fn inherited(
        fd: OwnedFd,
        sending_socket: Option<OwnedFd>,
        dual_stack: bool,
    ) -> Socket {
        Socket {
            fd,
            sending_socket,
            dual_stack,
            uses_gso: true,
            unsegmented: Unsegmented::default(),
        }
    }

    /// Switches these offloads off, and all others on.
    pub(crate) fn without(self, offloads: &[Offload]) -> Socket {
        let gro = c_int::from(!offloads.contains(&Offload::UdpGro));
        if let Err(error) = self.set(libc::SOL_UDP, libc::UDP_GRO, &gro) {
            tracing::warn!(
                %error, gro,
                "cannot turn UDP GRO on or off for the overlay's socket"
            );
        }
        Socket { uses_gso: !offloads.contains(&Offload::UdpGso), ..self }
    }

    /// Makes the kernel report the outer headers of datagrams. Call it when this engine begins to read
    /// from the socket, because a 0.7.0 engine turns the reports off when it pauses.
    pub(crate) fn report_headers(&self) {
        let on: c_int = 1;
        let own = match self.dual_stack {
            true => self.set(libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, &on),
            false => self.set(libc::IPPROTO_IP, libc::IP_PKTINFO, &on),
        };
        let ecn = self.set(libc::IPPROTO_IP, libc::IP_RECVTOS, &on).and_then(|()| {
            match self.dual_stack {
                true => self.set(libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS, &on),
                false => Ok(()),
            }
        });
        if let Err(error) = own.and(ecn) {
            tracing::debug!(%error, "the overlay's socket does not report outer headers");
        }
    }

    pub(crate) fn is_dual_stack(&self) -> bool {
        self.dual_stack
    }

    /// The socket for sending, if it is at another port.
    pub(crate) fn sending_socket(&self) -> Option<BorrowedFd<'_>> {
        self.sending_socket.as_ref().map(OwnedFd::as_fd)
    }

    /// Sends the batch and empties it. Waits a short time for room in the socket's buffer.
    /// Meanwhile packets wait in the queue of the TUN device, which drops them if it is full.
    pub(crate) fn send(&self, batch: &mut Batch, drops: &Drops) {
        drops.count(DropReason::SendFailed, batch.take_dropped());
        // The rest of the batch does not wait again: it may have other receivers.
        let mut flags = 0;
        for groups in batch.groups().chunks(MAX_MESSAGES) {
            let mut rest = groups;
            while let Some((first, others)) = rest.split_first() {
                let socket = self.raw_sending(first);
                let fits =
                    |group: &&Group| self.may_segment(group) && self.raw_sending(group) == socket;
                let whole = rest.iter().take_while(fits).count();
                let sent = match whole {
                    0 => {
                        self.send_one_by_one(batch, first, flags, drops);
                        rest = others;
                        continue;
                    }
                    // Most batches have one group, for which the cheaper call is enough.
                    1 => self.send_groups::<1>(batch, &rest[..1], flags),
                    _ => self.send_groups::<MAX_MESSAGES>(batch, &rest[..whole], flags),
                };
                match sent {
                    Ok(sent) => rest = &rest[sent.clamp(1, whole)..],
                    Err(error) => {
                        if error.kind() == io::ErrorKind::WouldBlock {
                            flags = libc::MSG_DONTWAIT;
                        }
                        self.handle_failure(batch, first, &error, flags, drops);
                        rest = others;
                    }
                }
            }
        }
        batch.clear();
    }

    fn may_segment(&self, group: &Group) -> bool {
        let receiver = group.to.peer.ip();
        group.count == 1 || self.uses_gso && !self.unsegmented.contains(receiver, Instant::now)
    }

    /// Sends the batch with DF set, to find the path MTU. Datagrams that are too long are lost.
    pub(crate) fn send_unfragmented(&self, batch: &mut Batch) {
        if batch.groups().is_empty() {
            return;
        }
        let set_fragmentation = |v4: c_int, v6: c_int| {
            self.set(libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, &v4)?;
            if self.dual_stack {
                self.set(libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, &v6)
            } else {
                Ok(())
            }
        };
        if set_fragmentation(libc::IP_PMTUDISC_PROBE, libc::IPV6_PMTUDISC_PROBE).is_ok() {
            // Errors are not counted as drops, because probes that are too long for the link are
            // expected to fail.
            self.send(batch, &Drops::default());
        }
        batch.clear();
        if let Err(error) = set_fragmentation(libc::IP_PMTUDISC_DONT, libc::IPV6_PMTUDISC_DONT) {
            tracing::warn!(
                %error,
                "cannot allow fragmentation again after a path MTU probe: long packets may get \
                 lost"
            );
        }
    }

    /// Sends at most `N` groups of one socket in one system call. Returns how many were sent.
    fn send_groups<const N: usize>(
        &self,
        batch: &Batch,
        groups: &[Group],
        flags: c_int,
    ) -> io::Result<usize> {
        // SAFETY: these are plain C structures for which all zeros is a valid value.
        let (mut iovs, mut messages): ([libc::iovec; N], [libc::mmsghdr; N]) =
            unsafe { (zeroed(), zeroed()) };
        let mut addresses = [empty(); N];
        let mut control = [ControlMessages::EMPTY; N];
        let count = groups.len().min(N);
        for (i, group) in groups.iter().take(N).enumerate() {
            let bytes = batch.bytes(group);
            iovs[i] = libc::iovec { iov_base: bytes.as_ptr() as *mut c_void, iov_len: bytes.len() };
            let (address, len) = self.encode(group.to.peer);
            addresses[i] = address;
            let header = &mut messages[i].msg_hdr;
            header.msg_name = (&raw mut addresses[i]).cast();
            header.msg_namelen = len;
            header.msg_iov = &raw mut iovs[i];
            header.msg_iovlen = 1;
            let segment = (group.count > 1).then_some(group.size as u16);
            control[i] = ControlMessages::to_send(&group.to, segment, self.dual_stack);
            if !control[i].is_empty() {
                let bytes = control[i].bytes();
                header.msg_control = bytes.as_mut_ptr().cast();
                header.msg_controllen = bytes.len();
            }
        }
        let socket = self.raw_sending(&groups[0]);
        // SAFETY: the first `count` messages, of which there is at least one, point to buffers that
        // live through the call, and the kernel only reads them.
        let sent = unsafe {
            match N {
                1 => libc::sendmsg(socket, &raw const messages[0].msg_hdr, flags).min(1) as c_int,
                _ => libc::sendmmsg(socket, messages.as_mut_ptr(), count as u32, flags),
            }
        };
        check(sent)?;
        Ok(sent as usize)
    }

    /// Sends a group again after an error, datagram by datagram, if only the segmentation may have
    /// failed.
    fn handle_failure(
        &self,
        batch: &Batch,
        group: &Group,
        error: &io::Error,
        flags: c_int,
        drops: &Drops,
    ) {
        let is_permanent = matches!(
            error.raw_os_error(),
            Some(libc::EAGAIN | libc::ENETUNREACH | libc::EHOSTUNREACH | libc::EAFNOSUPPORT)
        );
        let is_source = group.to.own.is_some() && may_be_source(error.raw_os_error());
        if (group.count == 1 || is_permanent) && !is_source {
            tracing::trace!(to = %group.to.peer, %error, "send failed");
            return drops.count(DropReason::SendFailed, group.count as u64);
        }
        if error.raw_os_error() == Some(libc::EIO) {
            let to = group.to.peer;
            tracing::debug!(%to, "UDP GSO is not possible: datagrams are sent one by one");
            self.unsegmented.add(to.ip(), Instant::now());
        }
        self.send_one_by_one(batch, group, flags, drops);
    }

    fn send_one_by_one(&self, batch: &Batch, group: &Group, flags: c_int, drops: &Drops) {
        let mut to = group.to;
        for at in (0..group.len).step_by(group.size) {
            let len = group.size.min(group.len - at);
            let send = |to| {
                let one = Group { to, start: group.start + at, len, size: len, count: 1 };
                self.send_groups::<1>(batch, &[one], flags).map_err(|e| e.raw_os_error())
            };
            let mut sent = send(to);
            if sent.is_err_and(may_be_source) && to.own.take().is_some() {
                sent = send(to);
            }
            if sent.is_err() {
                drops.count(DropReason::SendFailed, 1);
            }
        }
    }

    /// A socket for both families needs IPv4-mapped addresses. With a socket for IPv4 alone, the
    /// kernel refuses IPv6 addresses.
    fn encode(&self, to: SocketAddr) -> (libc::sockaddr_in6, libc::socklen_t) {
        match to {
            SocketAddr::V4(v4) if self.dual_stack => {
                encode(SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port()))
            }
            to => encode(to),
        }
    }

    fn raw(&self) -> c_int {
        self.fd.as_raw_fd()
    }

    fn raw_sending(&self, group: &Group) -> c_int {
        if group.to.needs_common_port {
            return self.raw();
        }
        self.sending_socket.as_ref().unwrap_or(&self.fd).as_raw_fd()
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Whether the kernel may refuse the source address, because this node no longer has it. IPv4 says
/// `ENETUNREACH` since some version of Linux, as for a receiver without a route.
fn may_be_source(error: Option<i32>) -> bool {
    matches!(error, Some(libc::EINVAL | libc::ENETUNREACH))
}

fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
