//! The packet socket that sends test segments and receives the peers' segments and receipts.
#![expect(unsafe_code, reason = "rustix has no addresses or options for packet sockets")]
use super::packets::{self, Arrival, Round};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use shoal_maps::{
    LOOPBACK_IFINDEX,
    plain::{MAX_PEERS, SEGMENTS_PRIORITY},
};
use std::{
    io,
    os::fd::{AsRawFd as _, OwnedFd},
};

/// With this option a `struct virtio_net_hdr` describes each frame's offloads (`linux/if_packet.h`).
const PACKET_VNET_HDR: libc::c_int = 15;
const ADDRESS_LENGTH: libc::socklen_t = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
/// Bytes of each socket buffer: room for a round with all peers at once.
const BUFFER: usize = 16 << 20;
/// Packets read in one call, enough for such a round. Further ones wait for the next call.
const MAX_BATCH: u32 = 10 * MAX_PEERS;

/// Never blocks. Sending needs the program on the loopback device.
pub struct SegmentSocket {
    socket: OwnedFd,
    packet: Vec<u8>,
}

impl SegmentSocket {
    /// Opens the socket on the VXLAN device with this index. It is bound to IPv4, so it sees only what
    /// `from_plain` passes on, and costs containers' packets nothing.
    ///
    /// # Errors
    /// If the device is gone, or the process may not open packet sockets.
    pub fn open(device: u32) -> io::Result<SegmentSocket> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?;
        set_option(&socket, libc::SOL_PACKET, PACKET_VNET_HDR, 1)?;
        set_option(&socket, libc::SOL_SOCKET, libc::SO_PRIORITY, SEGMENTS_PRIORITY)?;
        // The host's limits stay where the daemon may not exceed them.
        let _ = sockopt::set_socket_send_buffer_size_force(&socket, BUFFER);
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER);
        let at = address(device);
        // SAFETY: the address has this length.
        if unsafe { libc::bind(socket.as_raw_fd(), (&raw const at).cast(), ADDRESS_LENGTH) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(SegmentSocket { socket, packet: vec![0; 1 << 16] })
    }

    /// Sends a round's segments, of `mtu` bytes each, to the peer with this index and token.
    ///
    /// # Errors
    /// If the kernel rejects a packet, or has no route for it by the uplink.
    pub fn send(&self, index: u32, token: u64, mtu: u16, round: Round) -> io::Result<()> {
        let loopback = address(LOOPBACK_IFINDEX);
        let to = (&raw const loopback).cast();
        let socket = self.socket.as_raw_fd();
        for packet in packets::segments(index, token, mtu, round) {
            let bytes = packet.as_ptr().cast();
            // SAFETY: the packet and the address have these lengths.
            if unsafe { libc::sendto(socket, bytes, packet.len(), 0, to, ADDRESS_LENGTH) } < 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }

    /// Takes the packets that have arrived, and returns the intact ones.
    pub fn receive(&mut self) -> Vec<Arrival> {
        let mut arrivals = Vec::new();
        for _ in 0..MAX_BATCH {
            let Ok(length) = rustix::io::read(&self.socket, &mut self.packet[..]) else { break };
            arrivals.extend(packets::parse(&self.packet[..length]));
        }
        arrivals
    }
}

fn address(ifindex: u32) -> libc::sockaddr_ll {
    libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_IP as u16).to_be(),
        sll_ifindex: ifindex as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    }
}

fn set_option(socket: &OwnedFd, level: i32, name: i32, value: u32) -> io::Result<()> {
    let length = size_of_val(&value) as libc::socklen_t;
    let pointer = (&raw const value).cast();
    // SAFETY: the value has this length.
    if unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, pointer, length) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
