//! A host that returns each packet to its sender, so that one namespace has both ends of a slow path.
use crate::{ip, system};
use std::{
    fs::File,
    io::{Read, Write},
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// The shortest delay of a packet.
const DELAY: Duration = Duration::from_millis(4);
/// The delay of a packet while other traffic fills a modem's buffer.
const QUEUED_DELAY: Duration = Duration::from_millis(60);
const MTU: usize = 1500;

/// It runs until it is dropped.
pub struct Mirror {
    is_stopped: Arc<AtomicBool>,
    has_queue: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Mirror {
    /// A connection to this address reaches the same port of the namespace itself.
    pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 2);

    /// Creates its device in the calling thread's namespace.
    ///
    /// # Panics
    ///
    /// When the kernel has no TUN driver.
    pub fn start() -> Mirror {
        let mut device = File::from(system::tun("mirror").expect("a TUN device"));
        ip("address add 203.0.113.1/24 dev mirror");
        ip("link set mirror up");
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let has_queue = Arc::new(AtomicBool::new(false));
        let is_slow = Arc::clone(&has_queue);
        let thread = thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let packets = Vec::from_iter(std::iter::from_fn(|| read(&mut device)));
                let waits = is_slow.load(Ordering::Relaxed) && !packets.is_empty();
                thread::sleep(if waits { QUEUED_DELAY } else { DELAY });
                for mut packet in packets.into_iter().filter(|packet| packet[0] >> 4 == 4) {
                    // Swapping the addresses changes no checksum.
                    packet[12..20].rotate_left(4);
                    device.write_all(&packet).expect("the device is up");
                }
            }
        });
        Mirror { is_stopped, has_queue, thread: Some(thread) }
    }

    /// Makes packets wait as they would behind other traffic, or ends that.
    pub fn set_queue(&self, has_queue: bool) {
        self.has_queue.store(has_queue, Ordering::Relaxed);
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Its panic has been printed.
            let _ = thread.join();
        }
    }
}

fn read(device: &mut File) -> Option<Vec<u8>> {
    let mut packet = vec![0; MTU];
    let length = device.read(&mut packet).ok()?;
    packet.truncate(length);
    Some(packet)
}
