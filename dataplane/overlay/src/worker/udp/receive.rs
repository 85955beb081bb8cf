//! Receives the datagrams of a worker's socket.

use super::{
    MAX_MESSAGES, Socket,
    control::{ControlMessages, Received},
};
use crate::address::{OuterHeader, decode, empty};
use std::{ffi::c_int, mem::zeroed, net::SocketAddr, ops::Range, ptr::null_mut};

/// Bytes of a message, which may hold many datagrams.
const MESSAGE_SIZE: usize = 65_536;
/// Bytes that one pass should receive. More would delay the packets of the other direction, and
/// leave the CPU's cache before they are decrypted.
const MAX_RECEIVE: usize = 2 * MESSAGE_SIZE;

/// Datagrams with one outer header that the kernel has merged. They lie back to back.
#[derive(Clone)]
pub(crate) struct GroMessage {
    pub(crate) from: OuterHeader,
    pub(crate) at: Range<usize>,
    /// Length of each datagram; the last may be shorter.
    pub(crate) size: usize,
}

/// The buffer that [`Socket::receive`] fills.
pub(crate) struct ReceiveBuffer {
    buf: Vec<u8>,
    pub(super) messages: Vec<GroMessage>,
}

impl ReceiveBuffer {
    pub(crate) fn new() -> ReceiveBuffer {
        ReceiveBuffer {
            buf: vec![0; MAX_MESSAGES * MESSAGE_SIZE],
            messages: Vec::with_capacity(MAX_MESSAGES),
        }
    }

    /// Number of messages that the next call should receive, if they are as long as the last ones.
    pub(crate) fn next_count(&self) -> usize {
        match self.messages.iter().map(|message| message.at.len()).sum::<usize>() {
            0 => MAX_MESSAGES,
            bytes => (MAX_RECEIVE * self.messages.len() / bytes).clamp(1, MAX_MESSAGES),
        }
    }

    /// The buffer, and the messages in it in order of arrival.
    pub(crate) fn messages(&mut self) -> (&mut [u8], impl Iterator<Item = GroMessage>) {
        (&mut self.buf, self.messages.iter().cloned())
    }

    /// Every datagram with its outer header, in order of arrival.
    pub(crate) fn datagrams(&self) -> impl Iterator<Item = (OuterHeader, &[u8])> {
        self.messages
            .iter()
            .flat_map(|m| self.buf[m.at.clone()].chunks(m.size).map(|datagram| (m.from, datagram)))
    }
}

impl Socket {
    /// Receives at most `max` messages without waiting. False if there were none.
    pub(crate) fn receive(&self, received: &mut ReceiveBuffer, max: usize) -> bool {
        match max {
            // Saves the preparation of the others.
            1 => self.receive_messages::<1>(received, max),
            _ => self.receive_messages::<MAX_MESSAGES>(received, max),
        }
    }

    fn receive_messages<const N: usize>(&self, received: &mut ReceiveBuffer, max: usize) -> bool {
        const { assert!(N <= MAX_MESSAGES) };
        let max = max.min(N);
        received.messages.clear();
        // SAFETY: these are plain C structures for which all zeros is a valid value.
        let (mut iovs, mut messages): ([libc::iovec; N], [libc::mmsghdr; N]) =
            unsafe { (zeroed(), zeroed()) };
        let mut addresses = [empty(); N];
        let mut control = [ControlMessages::EMPTY; N];
        for (i, slot) in
            received.buf.as_chunks_mut::<MESSAGE_SIZE>().0.iter_mut().take(max).enumerate()
        {
            iovs[i] = libc::iovec { iov_base: slot.as_mut_ptr().cast(), iov_len: MESSAGE_SIZE };
            let header = &mut messages[i].msg_hdr;
            header.msg_name = (&raw mut addresses[i]).cast();
            header.msg_namelen = size_of_val(&addresses[i]) as libc::socklen_t;
            header.msg_iov = &raw mut iovs[i];
            header.msg_iovlen = 1;
            let bytes = control[i].bytes();
            header.msg_control = bytes.as_mut_ptr().cast();
            header.msg_controllen = bytes.len();
        }
        // SAFETY: the first `max` messages point to buffers of the lengths they state, which live
        // through the call; the receive buffer has as many slots.
        let count = unsafe {
            let (fd, now) = (self.raw(), libc::MSG_DONTWAIT);
            if N == 1 {
                let len = libc::recvmsg(fd, &raw mut messages[0].msg_hdr, now);
                messages[0].msg_len = len.max(0) as u32;
                c_int::from(len >= 0)
            } else {
                libc::recvmmsg(fd, messages.as_mut_ptr(), max as u32, now, null_mut())
            }
        };
        for i in 0..count.max(0) as usize {
            let (len, header) = (messages[i].msg_len as usize, &messages[i].msg_hdr);
            let whole = header.msg_flags & (libc::MSG_TRUNC | libc::MSG_CTRUNC) == 0;
            if let Some(peer) = decode(&addresses[i]).filter(|_| whole && len > 0) {
                let Received { segment, own, ecn } = control[i].received(header.msg_controllen);
                received.messages.push(GroMessage {
                    from: OuterHeader { peer, own, ecn, needs_common_port: false },
                    at: i * MESSAGE_SIZE..i * MESSAGE_SIZE + len,
                    size: segment.unwrap_or(len),
                });
            }
        }
        count > 0
    }

    /// Receives one datagram, or the start of a longer one, at the port from which the socket
    /// sends. None if there is no datagram, or if the socket sends from the common port.
    pub(crate) fn receive_at_sending_socket<'a>(
        &self,
        room: &'a mut [u8],
    ) -> Option<(SocketAddr, &'a [u8])> {
        let (fd, flags) = (self.sending_socket.as_ref()?, rustix::net::RecvFlags::DONTWAIT);
        let (len, _, from) = rustix::net::recvfrom(fd, &mut *room, flags).ok()?;
        let from = SocketAddr::try_from(from?).ok()?;
        Some((SocketAddr::new(from.ip().to_canonical(), from.port()), &room[..len]))
    }
}
