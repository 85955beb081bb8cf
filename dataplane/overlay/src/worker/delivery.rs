//! Whether the engine can give packets to the kernel.
//!
//! While the device is down, the engine answers nothing and sends no keepalives or probes, like the
//! kernel's WireGuard. These would make the node look alive, and its peers would keep sending
//! connections to tasks that get no packets.

use super::tun::TunQueue;
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// All workers share it, because a peer may ask another worker than the one that gets its packets.
#[derive(Clone, Default)]
pub(crate) struct Delivery {
    is_down: Arc<AtomicBool>,
}

impl Delivery {
    /// The device has rejected a packet.
    pub(crate) fn handle_error(&self, error: &io::Error) {
        // The TUN driver's error for a device that is down.
        if error.raw_os_error() == Some(libc::EIO) && !self.is_down.swap(true, Ordering::Relaxed) {
            tracing::debug!("the device is down, so the engine stops answering its peers");
        }
    }

    /// Asks the kernel only after an error, so it costs no system call while packets flow.
    pub(crate) fn is_possible(&self, tun: &TunQueue) -> bool {
        if !self.is_down.load(Ordering::Relaxed) {
            return true;
        }
        let is_up = tun.is_up();
        if is_up && self.is_down.swap(false, Ordering::Relaxed) {
            tracing::debug!("the device is up, so the engine answers its peers again");
        }
        is_up
    }
}
