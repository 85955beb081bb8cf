//! Simulates a slow link. The host's port is removed from the bridge, and two threads relay its
//! frames with a delay.
//!
//! Not every kernel has netem. Frames keep their offload header, so that incomplete checksums and
//! GSO packets survive.

#![expect(unsafe_code, reason = "packet sockets have options and addresses of their own")]

use crate::{Host, Line, line::Modem};
use anyhow::Context as _;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    io,
    os::fd::AsRawFd as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};

/// Maximum number of queued frames in one direction. Further frames are dropped, as on a saturated
/// link.
const MAX_QUEUED: usize = 4096;
const OFFLOAD_HEADER: usize = 10;
/// Length of an offload header and the largest GSO packet with its Ethernet header.
const MAX_FRAME: usize = OFFLOAD_HEADER + 14 + 65_536;
/// Frames may wait in the socket while the relay has no CPU time, bytes.
const RECEIVE_BUFFER: usize = 16 << 20;
/// Interval at which a relay checks whether it must end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a link does to each frame, in each direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    /// The mean delay.
    pub(crate) delay: Duration,
    /// Part of the delay by which a frame may be faster or slower. Frames keep their order.
    pub(crate) jitter: f64,
    /// Probability that a frame is lost.
    pub(crate) loss: f64,
    /// Adds the rates and the buffer of a line.
    pub(crate) line: Option<Line>,
}

/// A delay that lasts until this value is dropped.
#[derive(Debug)]
pub struct Delay<'a> {
    wire: &'a Host,
    bridge: &'static str,
    port: String,
    stop: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl<'a> Delay<'a> {
    pub(crate) fn start(
        wire: &'a Host,
        bridge: &'static str,
        port: &str,
        link: Link,
    ) -> anyhow::Result<Self> {
        // Without the bridge, the port has its own network stack. It must not send or answer
        // anything.
        wire.script(&format!(
            "ip link add {port}-b type veth peer name {port}-r\n\
             for i in {port} {port}-r {port}-b; do\n\
             echo 8 >/proc/sys/net/ipv4/conf/$i/arp_ignore\n\
             echo 1 >/proc/sys/net/ipv6/conf/$i/disable_ipv6\n\
             done\n\
             ip link set {port} nomaster promisc on\n\
             ip link set {port}-r up promisc on\n\
             ip link set {port}-b master {bridge} up"
        ))?;
        let stop = Arc::new(AtomicBool::new(false));
        let port = port.to_owned();
        let mut this = Self { wire, bridge, port, stop, threads: Vec::new() };
        let open = |name: &str| -> anyhow::Result<Arc<Socket>> {
            let socket = wire.in_network(|| packet_socket(name))?;
            Ok(Arc::new(socket.with_context(|| format!("cannot read frames of {name}"))?))
        };
        let (near, far) = (open(&this.port)?, open(&format!("{}-r", this.port))?);
        let up = link.line.map(|line| Modem::new(line, line.up));
        let down = link.line.map(|line| Modem::new(line, line.down));
        if link.line.is_some() {
            // A line carries and loses single packets.
            wire.script(&format!("ip link set {}-b gso_max_segs 1", this.port))?;
            for socket in [&near, &far] {
                rustix::net::sockopt::set_socket_recv_buffer_size_force(socket, RECEIVE_BUFFER)?;
            }
        }
        for (from, to, modem) in [(Arc::clone(&near), Arc::clone(&far), up), (far, near, down)] {
            let (queue, frames) = sync_channel(MAX_QUEUED);
            let stop = Arc::clone(&this.stop);
            this.threads.push(thread::spawn(move || take(&from, &queue, link, modem, &stop)));
            this.threads.push(thread::spawn(move || give(&to, &frames)));
        }
        Ok(this)
    }
}

impl Drop for Delay<'_> {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            // A panicked thread has already ended.
            thread.join().ok();
        }
        let (port, bridge) = (&self.port, self.bridge);
        let script = format!(
            "ip link set {port} promisc off master {bridge}\nip link delete {port}-b\n\
             echo 0 >/proc/sys/net/ipv6/conf/{port}/disable_ipv6"
        );
        if let Err(error) = self.wire.script(&script) {
            eprintln!("{port} is not back on the bridge: {error:#}");
        }
    }
}

/// Reads frames until the relay is stopped. Closing the queue then ends the other thread.
fn take(
    from: &Socket,
    queue: &SyncSender<(Instant, Vec<u8>)>,
    link: Link,
    mut modem: Option<Modem>,
    stop: &AtomicBool,
) {
    let began = Instant::now();
    let mut buffer = vec![0; MAX_FRAME];
    while !stop.load(Ordering::SeqCst) {
        // An error is a timeout, or a link that is temporarily down.
        if let Ok(length) = io::Read::read(&mut &*from, &mut buffer)
            && !rand::random_bool(link.loss)
        {
            let in_modem = match &mut modem {
                Some(modem) => modem.admit(began.elapsed(), length - OFFLOAD_HEADER),
                None => Some(Duration::ZERO),
            };
            let Some(in_modem) = in_modem else { continue };
            let delay = link.delay.mul_f64(1.0 + link.jitter * rand::random_range(-1.0..1.0));
            queue.try_send((Instant::now() + in_modem + delay, buffer[..length].to_vec())).ok();
        }
    }
}

/// Sends frames when their delay has passed.
fn give(to: &Socket, frames: &Receiver<(Instant, Vec<u8>)>) {
    for (due, frame) in frames {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        // A frame that cannot be sent is lost, as on a real link.
        to.send(&frame).ok();
    }
}

/// Opens a socket that receives all frames of a link and can send frames to it.
fn packet_socket(link: &str) -> io::Result<Socket> {
    const ETH_P_ALL: u16 = 3;
    /// include/uapi/linux/if_packet.h: each frame starts with a virtio_net_hdr.
    const PACKET_VNET_HDR: libc::c_int = 15;
    /// include/uapi/linux/if_packet.h: ignores frames that this machine sends.
    const PACKET_IGNORE_OUTGOING: libc::c_int = 23;
    let protocol = ETH_P_ALL.to_be();
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(0)))?;
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    for option in [PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING] {
        let on: libc::c_int = 1;
        let size = size_of_val(&on) as libc::socklen_t;
        // SAFETY: the value is an int that outlives the call, and its size is given.
        let result = unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_PACKET,
                option,
                (&raw const on).cast(),
                size,
            )
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    let index = rustix::net::netdevice::name_to_index(&socket, link)?;
    // SAFETY: the storage is larger than sockaddr_ll and zeroed, which is a valid one.
    let ((), address) = unsafe {
        SockAddr::try_init(|storage, length| {
            let link = storage.cast::<libc::sockaddr_ll>();
            (*link).sll_family = libc::AF_PACKET as u16;
            (*link).sll_protocol = protocol;
            (*link).sll_ifindex = index as i32;
            *length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
            Ok(())
        })
    }?;
    // Frames arrive only after this call. Before it the socket has no link and no protocol.
    socket.bind(&address)?;
    Ok(socket)
}
