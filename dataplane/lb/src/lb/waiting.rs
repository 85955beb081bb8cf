//! Connections that wait for a backend, as user space sees them.
use super::Lb;
use crate::{LbError, maps::failed, program_maps::tcp_flow};
use aya::maps::{Map, MapData, RingBuf};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    os::fd::{AsRawFd, RawFd},
};

const WAKES: &str = "WAKES";

/// Reports the services for which connections wait. Its descriptor is readable when there are any.
pub struct Wakes(RingBuf<MapData>);

impl Wakes {
    /// Returns the services that were reported since the last call, each by one of its
    /// [`crate::service_hashes`].
    pub fn drain(&mut self) -> BTreeSet<u64> {
        let mut services = BTreeSet::new();
        while let Some(entry) = self.0.next() {
            services.extend(entry.first_chunk().copied().map(u64::from_ne_bytes));
        }
        services
    }
}

impl AsRawFd for Wakes {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl Lb {
    /// Opens the reports of waiting connections. Only one reader may exist at a time.
    ///
    /// # Errors
    /// When the map cannot be opened.
    pub fn wakes(&self) -> Result<Wakes, LbError> {
        let map = MapData::from_pin(self.dir.join(WAKES)).map_err(failed("open", WAKES))?;
        RingBuf::try_from(Map::RingBuf(map)).map(Wakes).map_err(failed("use", WAKES))
    }

    /// Whether a container's socket is still connecting, and may wait for its backend's successor.
    pub fn is_waiting(&self, local: SocketAddr, peer: SocketAddr) -> bool {
        let attempt = self.maps.program_maps.attempts.get(&tcp_flow(local, peer));
        let pending = attempt.filter(|attempt| attempt.task != 0);
        let vip = pending.and_then(|attempt| self.current.as_ref()?.vips.get(&attempt.vip));
        vip.is_some_and(|vip| vip.choice.wait_seconds != 0)
    }

    /// Whether a local task has accepted a TCP connection that is still open, other than on loopback.
    pub fn has_accepted(&self, task: &str) -> bool {
        let index = self.current.as_ref().and_then(|current| current.stats.index(crate::id(task)));
        index.is_some_and(|index| self.maps.stats.read(index).accepted > 0)
    }
}
