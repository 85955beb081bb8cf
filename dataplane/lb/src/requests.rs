//! The maps that send connections to the proxy for requests between services.
//!
//! They are no part of [`crate::Contents`], since the proxy has to know of an entry before it is written.
use crate::{
    LbError,
    maps::{all, failed, missing_is_fine, take},
    xdp::words,
};
use aya::{
    Ebpf,
    maps::{Array, HashMap, MapData, SockHash},
};
use shoal_maps::{Address, HTTP_FILTER_WORDS, HttpPortKey};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    os::fd::{AsRawFd as _, BorrowedFd},
};

const FILTER: &str = "HTTP_FILTER";
const PORTS: &str = "HTTP_PORTS";
const LISTENERS: &str = "LISTENERS";
const CGROUP: &str = "PROXY_CGROUP";

/// VIPs with ports, and the address of its own namespace to which a caller is connected in their place.
pub type HttpPorts = BTreeMap<SocketAddr, IpAddr>;

/// Writes these maps.
pub struct RequestMaps {
    filter: Array<MapData, u64>,
    ports: HashMap<MapData, HttpPortKey, Address>,
    listeners: SockHash<MapData, u64>,
    cgroup: Array<MapData, u64>,
    /// Contents of `ports`. `None` at first and after a failed write.
    written: Option<HttpPorts>,
}

impl RequestMaps {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<RequestMaps, LbError> {
        Ok(RequestMaps {
            filter: take(ebpf, FILTER)?,
            ports: take(ebpf, PORTS)?,
            listeners: take(ebpf, LISTENERS)?,
            cgroup: take(ebpf, CGROUP)?,
            written: None,
        })
    }

    /// The present ports, which may be those of an earlier daemon.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn ports(&self) -> Result<HttpPorts, LbError> {
        let entry = |(key, local): (HttpPortKey, Address)| {
            (SocketAddr::new(key.vip.into(), u16::from_be_bytes(key.port)), local.into())
        };
        match &self.written {
            Some(written) => Ok(written.clone()),
            None => all(self.ports.iter().map(|e| e.map(entry))).map_err(failed("read", PORTS)),
        }
    }

    /// Writes what differs.
    ///
    /// # Errors
    /// When they are too many, or a map cannot be written.
    pub fn set_ports(&mut self, wanted: &HttpPorts) -> Result<(), LbError> {
        if self.written.as_ref() == Some(wanted) {
            return Ok(());
        }
        let present = self.ports()?;
        let old_filter = self.written.take().as_ref().map(filter).unwrap_or_default();
        for gone in present.keys().filter(|at| !wanted.contains_key(at)) {
            missing_is_fine(self.ports.remove(&key(gone))).map_err(failed("write", PORTS))?;
        }
        for (at, local) in wanted.iter().filter(|(at, local)| present.get(at) != Some(local)) {
            self.ports
                .insert(&key(at), &Address::from(*local), 0)
                .map_err(failed("write", PORTS))?;
        }
        words(&mut self.filter, FILTER, &old_filter, &filter(wanted))?;
        self.written = Some(wanted.clone());
        Ok(())
    }

    /// Makes a listening socket that of a network namespace, until it is closed or replaced.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn set_listener(&mut self, cookie: u64, listener: BorrowedFd<'_>) -> Result<(), LbError> {
        self.listeners.insert(&cookie, listener.as_raw_fd(), 0).map_err(failed("write", LISTENERS))
    }

    /// Names the cgroup whose sockets may open connections of which a policy allows only some requests.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn set_proxy_cgroup(&mut self, id: u64) -> Result<(), LbError> {
        self.cgroup.set(0, &id, 0).map_err(failed("write", CGROUP))
    }
}

fn key(at: &SocketAddr) -> HttpPortKey {
    HttpPortKey { vip: at.ip().into(), port: at.port().to_be_bytes(), pad: [0; 6] }
}

fn filter(ports: &HttpPorts) -> Vec<u64> {
    let mut filter = vec![0; HTTP_FILTER_WORDS as usize];
    for (word, bit) in ports.keys().map(|at| key(at).filter_bit()) {
        filter[word as usize] |= 1 << bit;
    }
    filter
}
