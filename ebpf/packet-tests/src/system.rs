//! System calls without a safe function among the dependencies.
#![expect(unsafe_code, reason = "raw system calls: namespaces, packet sockets, TUN")]
use shoal_test_support::eventually;
use std::{
    ffi::CString,
    fs::{File, OpenOptions},
    io::{Error, Result},
    mem::size_of,
    net::{IpAddr, TcpListener, UdpSocket},
    os::fd::{AsFd as _, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
    ptr::null_mut,
    time::Duration,
};

use aya::maps::MapFd;

/// Moves the calling thread into a new network namespace.
///
/// # Panics
///
/// When the kernel refuses.
pub(crate) fn new_network_namespace() {
    // SAFETY: no memory involved; only this thread is moved.
    let refused = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    assert!(
        refused == 0,
        "cannot make a network namespace (CAP_SYS_ADMIN?): {}",
        Error::last_os_error()
    );
}

/// Moves the calling thread into a network namespace.
///
/// # Panics
///
/// When the kernel refuses.
pub(crate) fn enter_network_namespace(namespace: &File) {
    // SAFETY: no memory involved; only this thread is moved.
    let refused = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
    assert!(refused == 0, "cannot enter a network namespace: {}", Error::last_os_error());
}

/// The kernel's id of the calling thread.
pub(crate) fn thread_id() -> i32 {
    // SAFETY: no arguments, no effects.
    unsafe { libc::gettid() }
}

/// Index of an interface of the calling thread's namespace.
///
/// # Panics
///
/// When there is none of the name.
pub(crate) fn ifindex(name: &str) -> u32 {
    let text = CString::new(name).expect("no zero byte");
    // SAFETY: the string outlives the call.
    let index = unsafe { libc::if_nametoindex(text.as_ptr()) };
    assert!(index != 0, "no interface {name}");
    index
}

/// Cookie of the network namespace a socket of this thread belongs to.
///
/// # Panics
///
/// Before Linux 5.14.
pub(crate) fn netns_cookie() -> u64 {
    let socket = UdpSocket::bind("[::]:0").expect("a socket");
    let mut cookie = 0_u64;
    let mut length = size_of::<u64>() as libc::socklen_t;
    // SAFETY: the buffer has the given length.
    let refused = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_NETNS_COOKIE,
            (&raw mut cookie).cast(),
            &raw mut length,
        )
    };
    assert!(refused == 0, "SO_NETNS_COOKIE: {}", Error::last_os_error());
    cookie
}

/// Monotonic time, ns, as fine as the timer tick.
pub(crate) fn now() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call fills the value; this clock is always there.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Waits until one of the host's own addresses receives packets. The kernel configures IPv6
/// addresses in the background, and until then the host answers itself "unreachable".
///
/// # Panics
///
/// When it never does.
pub fn wait_for_address(address: IpAddr) {
    let reached = || -> Result<()> {
        let socket = UdpSocket::bind((address, 0))?;
        socket.set_read_timeout(Some(Duration::from_millis(20)))?;
        socket.send_to(b"?", socket.local_addr()?)?;
        socket.recv(&mut [0]).map(|_| ())
    };
    eventually(&format!("{address} receives packets"), || reached().is_ok());
}

/// A socket for whole frames of one interface of the calling thread's namespace.
///
/// # Errors
///
/// Those of `socket` and `bind`.
pub(crate) fn packet_socket(interface: &str) -> Result<OwnedFd> {
    let protocol = (libc::ETH_P_ALL as u16).to_be();
    // SAFETY: the descriptor is new and owned by nothing else.
    let socket = unsafe {
        let fd = libc::socket(
            libc::AF_PACKET,
            libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK,
            i32::from(protocol),
        );
        if fd < 0 {
            return Err(Error::last_os_error());
        }
        OwnedFd::from_raw_fd(fd)
    };
    // SAFETY: zero is a valid value of every field.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = protocol;
    address.sll_ifindex = ifindex(interface) as i32;
    // SAFETY: the address has the given length.
    let refused = unsafe {
        libc::bind(
            socket.as_raw_fd(),
            (&raw const address).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    if refused == 0 { Ok(socket) } else { Err(Error::last_os_error()) }
}

/// `include/uapi/linux/if_packet.h`: a virtio header precedes each frame.
const PACKET_VNET_HDR: libc::c_int = 15;

/// Sends a TCP packet with several segments of this size as one packet (GSO).
///
/// # Panics
///
/// When the kernel refuses.
pub(crate) fn send_aggregated(interface: &str, frame: &[u8], segment: u16) {
    let socket = packet_socket(interface).expect("a packet socket");
    let on: libc::c_int = 1;
    // SAFETY: the option is an int, which outlives the call.
    let refused = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            PACKET_VNET_HDR,
            (&raw const on).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    assert_eq!(refused, 0, "PACKET_VNET_HDR: {}", Error::last_os_error());
    // `struct virtio_net_hdr` (linux/virtio_net.h): the checksum is missing, TCP over IPv4 or IPv6.
    let (kind, transport) = if frame[14] >> 4 == 4 { (1, 34_u16) } else { (4, 54) };
    let headers = transport + u16::from(frame[usize::from(transport) + 12] >> 4) * 4;
    let mut bytes = vec![1, kind];
    for field in [headers, segment, transport, 16] {
        bytes.extend(field.to_ne_bytes());
    }
    bytes.extend(frame);
    write(&socket, &bytes);
}

/// Creates an L3 TUN device in the calling thread's namespace, which ends with the descriptor.
///
/// # Errors
///
/// Those of opening `/dev/net/tun` and of `TUNSETIFF`.
pub(crate) fn tun(name: &str) -> Result<OwnedFd> {
    let file: File = OpenOptions::new().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: zero is a valid value of every field.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as i16;
    // SAFETY: the request is of the type the call takes. The descriptor becomes non-blocking.
    unsafe {
        if libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF as _, &raw mut request) < 0
            || libc::fcntl(file.as_raw_fd(), libc::F_SETFL, libc::O_NONBLOCK) < 0
        {
            return Err(Error::last_os_error());
        }
    }
    Ok(file.into())
}

/// The programs' clock: monotonic time, ns.
pub fn monotonic() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the value outlives the call, which cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Shuts a listening socket down, like the end of its process: its port refuses connections from
/// then on, and threads in `accept()` wake up.
///
/// # Panics
///
/// When it is none.
pub fn shut_down(listener: &TcpListener) {
    // SAFETY: no memory involved.
    let refused = unsafe { libc::shutdown(listener.as_raw_fd(), libc::SHUT_RDWR) };
    assert!(refused == 0, "shutdown: {}", Error::last_os_error());
}

/// Waits until one of the descriptors is readable; empty after the timeout.
pub(crate) fn readable(fds: &[RawFd], timeout: Duration) -> Vec<usize> {
    let mut set: Vec<_> =
        fds.iter().map(|&fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 }).collect();
    // SAFETY: the array has the given length.
    unsafe { libc::poll(set.as_mut_ptr(), set.len() as _, timeout.as_millis() as i32) };
    set.iter()
        .enumerate()
        .filter(|(_, fd)| fd.revents & libc::POLLIN != 0)
        .map(|(i, _)| i)
        .collect()
}

/// Reads one frame, if there is one.
pub(crate) fn read(fd: &OwnedFd) -> Option<Vec<u8>> {
    let mut frame = vec![0; 65_536];
    // SAFETY: the buffer has the given length.
    let length = unsafe { libc::read(fd.as_raw_fd(), frame.as_mut_ptr().cast(), frame.len()) };
    frame.truncate(usize::try_from(length).ok()?);
    Some(frame)
}

/// Writes one frame.
///
/// # Panics
///
/// When it is refused.
pub(crate) fn write(fd: &OwnedFd, frame: &[u8]) {
    // SAFETY: the buffer has the given length.
    let length = unsafe { libc::write(fd.as_raw_fd(), frame.as_ptr().cast(), frame.len()) };
    assert!(length == frame.len() as isize, "cannot send a frame: {}", Error::last_os_error());
}

/// Arguments of `bpf(2)` for an element of a map.
#[repr(C)]
struct Element {
    map: u32,
    pad: u32,
    key: u64,
    /// Also of the next key.
    value: u64,
    flags: u64,
}

/// `enum bpf_cmd` (linux/bpf.h).
const UPDATE: libc::c_long = 2;
const DELETE: libc::c_long = 3;
const NEXT_KEY: libc::c_long = 4;
const TEST_RUN: libc::c_long = 10;

fn element(command: libc::c_long, map: &MapFd, key: u64, value: u64) -> bool {
    let map = map.as_fd().as_raw_fd() as u32;
    let attributes = Element { map, pad: 0, key, value, flags: 0 };
    // SAFETY: the callers' keys and values are as long as the map's, and live through the call.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, command, &raw const attributes, size_of::<Element>())
    };
    result == 0
}

/// Removes all elements of a map whose keys have this size.
pub(crate) fn empty(map: &MapFd, key: usize) {
    let mut first = vec![0_u8; key];
    let address = first.as_mut_ptr() as u64;
    while element(NEXT_KEY, map, 0, address) {
        assert!(element(DELETE, map, address, 0), "cannot empty a map: {}", Error::last_os_error());
    }
}

/// Writes zeros to all bytes of an array that can be mapped into memory.
pub(crate) fn wipe(map: &MapFd, length: usize) {
    let (access, map) = (libc::PROT_READ | libc::PROT_WRITE, map.as_fd().as_raw_fd());
    // SAFETY: the address is the kernel's choice, and nothing else knows it before it is removed.
    unsafe {
        let at = libc::mmap(null_mut(), length, access, libc::MAP_SHARED, map, 0);
        assert!(at != libc::MAP_FAILED, "cannot map an array: {}", Error::last_os_error());
        at.cast::<u8>().write_bytes(0, length);
        libc::munmap(at, length);
    }
}

/// Writes zeros over the elements of an array.
pub(crate) fn zero(map: &MapFd, value: usize, count: u32) {
    let zeros = vec![0_u8; value];
    for index in 0..count {
        let written = element(UPDATE, map, &raw const index as u64, zeros.as_ptr() as u64);
        assert!(written, "cannot empty an array: {}", Error::last_os_error());
    }
}

/// Arguments of `bpf(2)` for a test run.
#[repr(C)]
#[derive(Default)]
struct TestRun {
    program: u32,
    verdict: i32,
    /// Each pair is for input and output.
    data_sizes: [u32; 2],
    data: [u64; 2],
    repeat: u32,
    duration: u32,
    context_sizes: [u32; 2],
    contexts: [u64; 2],
    flags: u32,
    rest: [u32; 3],
}

/// Runs a program with `BPF_F_TEST_SKB_CHECKSUM_COMPLETE`, which aya lacks. Returns the verdict.
pub(crate) fn run_with_complete_sum(
    program: BorrowedFd<'_>,
    frame: &[u8],
    context: &[u8],
) -> Result<i32> {
    let mut run = TestRun {
        program: program.as_raw_fd() as u32,
        data_sizes: [frame.len() as u32, 0],
        data: [frame.as_ptr() as u64, 0],
        context_sizes: [context.len() as u32, 0],
        contexts: [context.as_ptr() as u64, 0],
        flags: 1 << 2,
        ..TestRun::default()
    };
    // SAFETY: both buffers have the given lengths and are only read.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, TEST_RUN, &raw mut run, size_of::<TestRun>()) };
    if result == 0 { Ok(run.verdict) } else { Err(Error::last_os_error()) }
}
