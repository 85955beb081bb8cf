//! The kernel's WireGuard device, over netlink.

use crate::{Cipher, EngineConfig, OverlayError, Peer, decode_public_key, encode_public_key};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::TryStreamExt as _;
use ipnetwork::IpNetwork;
use nl_wireguard::{WireguardHandle, WireguardParsed, WireguardPeerParsed};
use rtnetlink::{
    Handle, LinkWireguard,
    packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage, Stats64},
};
use std::{
    collections::BTreeMap,
    fmt::Display,
    io,
    net::SocketAddr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use zeroize::Zeroize as _;

pub(super) struct Device {
    name: String,
    links: Handle,
    wireguard: WireguardHandle,
}

/// A peer's state in the kernel.
#[derive(Clone, Copy, Default)]
pub(super) struct KernelPeer {
    pub(super) endpoint: Option<SocketAddr>,
    /// Time since the last handshake.
    pub(super) age: Option<Duration>,
    pub(super) received: u64,
    pub(super) sent: u64,
}

impl Device {
    /// Creates the device, or adopts an existing one. Returns its port, and the peers it has.
    pub(super) async fn open(
        config: &EngineConfig,
    ) -> Result<(Device, u16, BTreeMap<[u8; 32], Peer>), OverlayError> {
        let name = config.device.clone();
        let socket = |e: io::Error| OverlayError::Thread(name.clone(), e);
        let (connection, links, _) = rtnetlink::new_connection().map_err(socket)?;
        tokio::spawn(connection);
        let (connection, wireguard, _) = nl_wireguard::new_connection().map_err(socket)?;
        tokio::spawn(connection);
        let mut device = Device { name, links, wireguard };
        device.create().await?;
        let mut settings = WireguardParsed::default();
        settings.iface_name = Some(device.name.clone());
        // Set only if it differs: setting the same key again ends all sessions.
        let own = encode_public_key(&config.private_key.public_key());
        if device.read().await?.public_key != Some(own) {
            settings.private_key = Some(BASE64.encode(config.private_key.bytes()));
        }
        settings.listen_port = Some(config.listen_port).filter(|port| *port > 0);
        let set = device.wireguard.set(settings).await;
        set.map_err(|e| device.failed("set its key and port", &e))?;
        let mut found = device.read().await?;
        let port = found.listen_port.unwrap_or_default();
        let peers = found.peers.take().unwrap_or_default();
        Ok((device, port, peers.iter().filter_map(configured_peer).collect()))
    }

    async fn create(&self) -> Result<(), OverlayError> {
        match self.links.link().add(LinkWireguard::new(&self.name).build()).execute().await {
            Ok(()) => return Ok(()),
            Err(rtnetlink::Error::NetlinkError(e)) => match -e.raw_code() {
                libc::EEXIST => {}
                libc::EOPNOTSUPP => return Err(OverlayError::NoKernel),
                libc::EPERM => {
                    return Err(OverlayError::NotPermitted(self.name.clone(), e.to_io()));
                }
                _ => return Err(self.failed("create it", &e)),
            },
            Err(e) => return Err(self.failed("create it", &e)),
        }
        let is_wireguard = |attribute: &LinkAttribute| match attribute {
            LinkAttribute::LinkInfo(info) => info.contains(&LinkInfo::Kind(InfoKind::Wireguard)),
            _ => false,
        };
        if self.link().await?.attributes.iter().any(is_wireguard) {
            return Ok(());
        }
        let reason = io::ErrorKind::AlreadyExists.into();
        Err(OverlayError::DeviceBusy(self.name.clone(), reason))
    }

    async fn link(&self) -> Result<LinkMessage, OverlayError> {
        let mut found = self.links.link().get().match_name(self.name.clone()).execute();
        match found.try_next().await {
            Ok(Some(link)) => Ok(link),
            Ok(None) => Err(self.failed("find it", &"it is gone")),
            Err(e) => Err(self.failed("find it", &e)),
        }
    }

    async fn read(&mut self) -> Result<WireguardParsed, OverlayError> {
        let mut found = self.wireguard.get_by_name(&self.name).await;
        // The kernel also returns the private key, which is not needed.
        if let Ok(found) = &mut found {
            found.private_key.zeroize();
        }
        found.map_err(|e| self.failed("read its state", &e))
    }

    pub(super) async fn change(
        &mut self,
        peers: Vec<WireguardPeerParsed>,
    ) -> Result<(), OverlayError> {
        if peers.is_empty() {
            return Ok(());
        }
        let mut settings = WireguardParsed::default();
        settings.iface_name = Some(self.name.clone());
        settings.peers = Some(peers);
        let set = self.wireguard.set(settings).await;
        set.map_err(|e| self.failed("set its peers", &e))
    }

    /// The peers' states, by public key.
    pub(super) async fn peers(&mut self) -> Result<BTreeMap<[u8; 32], KernelPeer>, OverlayError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let state = |peer: WireguardPeerParsed| {
            let key = decode_public_key(peer.public_key.as_deref()?).ok()?;
            let state = KernelPeer {
                endpoint: peer.endpoint.map(canonical),
                age: peer.last_handshake.map(|then| now.saturating_sub(then)),
                received: peer.rx_bytes.unwrap_or_default(),
                sent: peer.tx_bytes.unwrap_or_default(),
            };
            Some((key, state))
        };
        Ok(self.read().await?.peers.into_iter().flatten().filter_map(state).collect())
    }

    /// Counters of the whole device.
    pub(super) async fn totals(&self) -> Result<Stats64, OverlayError> {
        let totals = |attribute| match attribute {
            LinkAttribute::Stats64(totals) => Some(totals),
            _ => None,
        };
        let found = self.link().await?.attributes.into_iter().find_map(totals);
        found.ok_or_else(|| self.failed("read its counters", &"no statistics"))
    }

    pub(super) async fn remove(&self) -> Result<(), OverlayError> {
        let index = self.link().await?.header.index;
        let removed = self.links.link().del(index).execute().await;
        removed.map_err(|e| self.failed("remove it", &e))
    }

    fn failed(&self, step: &'static str, reason: &dyn Display) -> OverlayError {
        OverlayError::Kernel { device: self.name.clone(), step, reason: reason.to_string() }
    }
}

/// A peer as an earlier engine has configured it, as far as the kernel reports it.
fn configured_peer(peer: &WireguardPeerParsed) -> Option<([u8; 32], Peer)> {
    let public_key = decode_public_key(peer.public_key.as_deref()?).ok()?;
    let nets = peer.allowed_ips.iter().flatten();
    let mut allowed_ips: Vec<_> =
        nets.filter_map(|net| IpNetwork::new(net.ip_addr, net.prefix_length).ok()).collect();
    allowed_ips.sort();
    let keepalive = peer.persistent_keepalive.filter(|seconds| *seconds > 0);
    let endpoint = peer.endpoint.map(canonical);
    Some((
        public_key,
        Peer {
            public_key,
            endpoint,
            allowed_ips,
            keepalive,
            overlay_addresses: None,
            paths: None,
            cipher: Cipher::default(),
        },
    ))
}

/// Converts an IPv4-mapped address to IPv4.
fn canonical(endpoint: SocketAddr) -> SocketAddr {
    SocketAddr::new(endpoint.ip().to_canonical(), endpoint.port())
}
