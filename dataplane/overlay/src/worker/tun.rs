//! One queue of the TUN device.
#![expect(unsafe_code, reason = "the TUN driver is configured by ioctl")]

use crate::{
    OverlayError,
    packet::vnet::{PLAIN_LEN, TUNNEL_LEN},
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    fs::{Mode, OFlags},
};
use std::{
    ffi::{c_int, c_uint, c_ulong},
    io::{self, IoSlice},
};

/// Length of the longest device name: `IFNAMSIZ` without the final zero.
const MAX_NAME: usize = libc::IFNAMSIZ - 1;
/// linux/if_tun.h: GSO packets inside a UDP tunnel, since Linux 6.17. Set the header length to
/// [`TUNNEL_LEN`] first, or every read fails.
const TUN_F_UDP_TUNNEL_GSO: c_uint = 0x80;
/// linux/if_tun.h: `_IOW('T', 216, int)`.
const TUNSETVNETHDRSZ: c_ulong = 0x4004_54d8;

const TSO: c_uint = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_TSO_ECN;
/// Since Linux 6.2.
const USO: c_uint = libc::TUN_F_USO4 | libc::TUN_F_USO6;

/// The modes to request, best first: header length, offloads, whether the device accepts UDP GSO
/// packets.
const OFFLOADS: [(usize, c_uint, bool); 3] = [
    (TUNNEL_LEN, TSO | USO | TUN_F_UDP_TUNNEL_GSO, true),
    (PLAIN_LEN, TSO | USO, true),
    (PLAIN_LEN, TSO, false),
];

pub(crate) struct TunQueue {
    fd: OwnedFd,
    vnet_len: usize,
    udp_offload: bool,
}

/// Whether the kernel accepts it as the name of a device.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
    !name.is_empty()
        && name.len() <= MAX_NAME
        && name.bytes().all(allowed)
        && name != "."
        && name != ".."
}

impl TunQueue {
    /// Creates the device with `count` queues in the calling thread's network namespace. It exists
    /// as long as the queues. `name` must be [valid](is_valid_name).
    ///
    /// `allow_gso`: whether the kernel may send GSO packets to the queues.
    pub(crate) fn create(
        name: &str,
        count: usize,
        allow_gso: bool,
    ) -> Result<Vec<TunQueue>, OverlayError> {
        let mut queues = vec![TunQueue::first(name, allow_gso)?];
        let TunQueue { vnet_len, udp_offload, .. } = queues[0];
        for _ in 1..count {
            let fd = open()?;
            attach(&fd, name).map_err(|e| device_error(name, "TUNSETIFF", e))?;
            queues.push(TunQueue { fd, vnet_len, udp_offload });
        }
        Ok(queues)
    }

    fn first(name: &str, allow_gso: bool) -> Result<TunQueue, OverlayError> {
        let fd = open()?;
        // Checks first that the device does not exist. With IFF_MULTI_QUEUE a second engine would
        // get more queues of the same device.
        let socket = rustix::net::socket(
            rustix::net::AddressFamily::INET,
            rustix::net::SocketType::DGRAM,
            None,
        )
        .map_err(|e| device_error(name, "socket", e.into()))?;
        if rustix::net::netdevice::name_to_index(socket, name).is_ok() {
            return Err(OverlayError::DeviceBusy(name.into(), io::ErrorKind::AlreadyExists.into()));
        }
        attach(&fd, name).map_err(|e| match e.raw_os_error() {
            Some(libc::EPERM) => OverlayError::NotPermitted(name.into(), e),
            Some(libc::EBUSY | libc::EINVAL) => OverlayError::DeviceBusy(name.into(), e),
            _ => device_error(name, "TUNSETIFF", e),
        })?;
        let (vnet_len, udp_offload) = negotiate_offloads(&fd, allow_gso, &[TUNNEL_LEN, PLAIN_LEN])
            .map_err(|e| device_error(name, "TUNSETOFFLOAD", e))?;
        tracing::info!(device = name, vnet_len, udp_offload, allow_gso, "TUN device created");
        Ok(TunQueue { fd, vnet_len, udp_offload })
    }

    /// The queue of an engine that this one replaces.
    pub(crate) fn inherited(fd: OwnedFd, vnet_len: usize, udp_offload: bool) -> TunQueue {
        TunQueue { fd, vnet_len, udp_offload }
    }

    /// Sets for all queues whether the kernel may send GSO packets to them. Returns whether the
    /// device accepts UDP GSO packets.
    pub(crate) fn set_gso(&self, allow_gso: bool) -> io::Result<bool> {
        negotiate_offloads(&self.fd, allow_gso, &[self.vnet_len])
            .map(|(_, udp_offload)| udp_offload)
    }

    /// Length of the virtio header in front of each packet, in both directions.
    pub(crate) fn vnet_len(&self) -> usize {
        self.vnet_len
    }

    /// Whether the device accepts UDP GSO packets.
    pub(crate) fn udp_offload(&self) -> bool {
        self.udp_offload
    }

    /// Whether the device is up. The driver reports a queue as writable only then.
    pub(crate) fn is_up(&self) -> bool {
        let mut queue = [PollFd::new(&self.fd, PollFlags::OUT)];
        // After an error the next write shows the truth.
        poll(&mut queue, Some(&Timespec::default())).is_err()
            || queue[0].revents().contains(PollFlags::OUT)
    }

    /// Reads one packet with its header. None when the queue is empty or the device is gone.
    pub(crate) fn read(&self, buf: &mut [u8]) -> Option<usize> {
        rustix::io::read(&self.fd, buf).ok().filter(|&n| n > 0)
    }

    /// Writes one packet: the header, then the pieces of the packet.
    pub(crate) fn write(&self, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        rustix::io::writev(&self.fd, pieces)?;
        Ok(())
    }
}

impl AsFd for TunQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

fn open() -> Result<OwnedFd, OverlayError> {
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let fd = rustix::fs::open("/dev/net/tun", flags, Mode::empty());
    fd.map_err(|e| OverlayError::NoTun(e.into()))
}

fn device_error(device: &str, step: &'static str, source: io::Error) -> OverlayError {
    OverlayError::Device { device: device.into(), step, source }
}

fn attach(fd: &OwnedFd, name: &str) -> io::Result<()> {
    // SAFETY: ifreq is a plain C structure for which all zeros is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes().take(MAX_NAME)) {
        *to = from as libc::c_char;
    }
    let flags = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR | libc::IFF_MULTI_QUEUE;
    request.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: the descriptor is open, and TUNSETIFF reads and writes one ifreq.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TUNSETIFF as _, &raw mut request) })
}

/// Selects the best mode that the kernel supports with one of the header lengths. Returns that
/// length, and whether the device accepts UDP GSO packets.
fn negotiate_offloads(
    fd: &OwnedFd,
    allow_gso: bool,
    lengths: &[usize],
) -> io::Result<(usize, bool)> {
    let mut refused = io::ErrorKind::InvalidInput.into();
    for (vnet_len, offloads, udp_offload) in OFFLOADS {
        if !lengths.contains(&vnet_len) {
            continue;
        }
        match set_offloads(fd, vnet_len, offloads) {
            Ok(()) if allow_gso => return Ok((vnet_len, udp_offload)),
            // The offloads apply to packets from the kernel. It still accepts GSO packets.
            Ok(()) => return set_offloads(fd, vnet_len, 0).map(|()| (vnet_len, udp_offload)),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

fn set_offloads(fd: &OwnedFd, vnet_len: usize, offloads: c_uint) -> io::Result<()> {
    let size = vnet_len as c_int;
    // SAFETY: the descriptor is open, and TUNSETVNETHDRSZ reads one int.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), TUNSETVNETHDRSZ as _, &raw const size) })?;
    // SAFETY: the descriptor is open, and TUNSETOFFLOAD takes its argument by value.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TUNSETOFFLOAD as _, c_ulong::from(offloads)) })
}

fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
