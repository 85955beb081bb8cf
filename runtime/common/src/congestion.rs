//! Switches the distant TCP connections of Shoal's own processes from CUBIC to BBR.
//!
//! CUBIC takes every loss for congestion, and otherwise fills the modem's buffer. BBR does neither, but
//! its pacing costs throughput on a LAN. eBPF programs do the same for containers.

use crate::round_trip;
use rustix::net::{AddressFamily, SocketType, socket, sockopt};
use std::{
    io,
    os::fd::AsFd,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// A peer is distant if no round trip is shorter. Wired and wireless LANs stay well below it.
pub const DISTANT: Duration = Duration::from_millis(5);
const CUBIC: &str = "cubic";
const BBR: &str = "bbr";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Makes [`suit_path`] work in this process.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Has the kernel load BBR's module, which only root can.
///
/// # Errors
/// If the kernel has no BBR.
pub fn load_bbr() -> io::Result<()> {
    let unused = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    Ok(sockopt::set_tcp_congestion(unused, BBR)?)
}

/// Gives a new connection BBR if its peer is distant. If that fails, the connection stays as it is.
pub fn suit_path(tcp: &impl AsFd) {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return;
    }
    if let Err(error) = round_trip(tcp).and_then(|round_trip| choose(tcp, round_trip)) {
        tracing::debug!(%error, "cannot choose a connection's congestion control");
    }
}

fn choose(tcp: &impl AsFd, round_trip: Duration) -> io::Result<()> {
    // Any other algorithm than Linux's default is a choice of the operator.
    if round_trip >= DISTANT && sockopt::tcp_congestion(tcp)? == CUBIC {
        tracing::debug!(?round_trip, "using BBR for a distant peer");
        sockopt::set_tcp_congestion(tcp, BBR)?;
    }
    Ok(())
}
