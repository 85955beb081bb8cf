//! A node's side: one UDP port for all its guests.
use crate::{
    Key, MTU,
    names::NameRelay,
    tun::{self, Tun},
    tunnel::{BUFFER, Tunnel},
};
use anyhow::{Context as _, Result};
use boringtun::noise::{
    Packet, Tunn, TunnResult, handshake::parse_handshake_anon, rate_limiter::RateLimiter,
};
use ipnetwork::Ipv4Network;
use parking_lot::Mutex;
use shoal_common::{boxed, spawn};
use shoal_links::{NetNs, has_ipv6};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Weak},
};
use tokio::net::UdpSocket;
use tokio_util::task::AbortOnDropHandle;
use x25519_dalek::PublicKey;

/// Handshakes a second beyond which a sender must prove its address by a cookie.
const HANDSHAKES: u64 = 100;

/// The guests with their public keys, by the number that boringtun puts into their sessions' indexes.
type Tunnels = Mutex<BTreeMap<u32, (Key, Weak<Tunnel>)>>;

/// The port. It is closed when this value and all visits are dropped.
pub struct Gateway {
    key: Key,
    socket: Arc<UdpSocket>,
    tunnels: Arc<Tunnels>,
    _task: AbortOnDropHandle<()>,
}

/// A guest's place on a network: a namespace that is attached like a container's.
pub struct Place {
    /// File of the namespace.
    pub netns: PathBuf,
    /// Its address, with the network's prefix.
    pub address: Ipv4Network,
    /// The network's gateway, at which the guest finds its name server.
    pub gateway: Ipv4Addr,
    /// Where the namespace has that server.
    pub name_server: SocketAddr,
}

/// A guest that is admitted until this value is dropped.
pub struct Visit {
    tunnel: Arc<Tunnel>,
    _task: AbortOnDropHandle<()>,
}

impl Gateway {
    /// Listens at all addresses of the host, with this private key.
    ///
    /// # Errors
    /// If the port is taken.
    #[boxed]
    pub async fn open(port: u16, key: Key) -> Result<Gateway> {
        let any: IpAddr =
            if has_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, port)).await;
        let socket = Arc::new(
            socket.with_context(|| format!("cannot listen at {port}/udp, see --guest-port"))?,
        );
        let tunnels = Arc::<Tunnels>::default();
        let task = spawn(listen(Arc::clone(&socket), key.clone(), Arc::clone(&tunnels)));
        Ok(Gateway { key, socket, tunnels, _task: AbortOnDropHandle::new(task) })
    }

    /// Admits the guest with this public key.
    ///
    /// # Errors
    /// If the kernel refuses a device, a route or a socket in its namespace.
    #[boxed]
    pub async fn admit(&self, guest: Key, place: &Place) -> Result<Visit> {
        let netns = NetNs::open(&place.netns)?;
        let (file, name) = netns.run_in(tun::create)?.context("cannot make a TUN device")?;
        netns.lend_address(place.address.ip(), place.gateway, &name, MTU).await?;
        let names = NameRelay::open(netns, place)?;
        let mut tunnels = self.tunnels.lock();
        tunnels.retain(|_, (_, tunnel)| tunnel.strong_count() > 0);
        let index =
            (1..1 << 24).find(|index| !tunnels.contains_key(index)).context("too many guests")?;
        let tunnel = Arc::new(Tunnel {
            session: Tunn::new(self.key.secret(), (*guest.0).into(), None, None, index, None)
                .into(),
            peer: Mutex::default(),
            socket: Arc::clone(&self.socket),
            device: Tun::new(file)?,
            remote: vec![place.address.ip().into()],
            local: place.address,
        });
        tunnels.insert(index, (guest, Arc::downgrade(&tunnel)));
        let running = Arc::clone(&tunnel);
        let task = spawn(async move {
            tokio::select! {
                error = running.run() => tracing::warn!(%error, "a guest's device is gone"),
                () = names.run() => {}
            }
        });
        Ok(Visit { tunnel, _task: AbortOnDropHandle::new(task) })
    }
}

impl Visit {
    /// Where the guest is, while it has a session.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        self.tunnel.session.lock().time_since_last_handshake()?;
        self.tunnel.peer.lock().map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()))
    }
}

async fn listen(socket: Arc<UdpSocket>, key: Key, tunnels: Arc<Tunnels>) {
    let (secret, public) = (key.secret(), PublicKey::from(*key.public().0));
    let limiter = RateLimiter::new(&public, HANDSHAKES);
    let (mut datagram, mut out) = (vec![0; 64 << 10], vec![0; BUFFER]);
    loop {
        let Ok((length, from)) = socket.recv_from(&mut datagram).await else { continue };
        limiter.reset_count();
        let by_index = |index: u32| tunnels.lock().get(&(index >> 8))?.1.upgrade();
        let by_key = |key| {
            tunnels.lock().values().filter(|one| *one.0.0 == key).find_map(|one| one.1.upgrade())
        };
        let tunnel = match limiter.verify_packet(Some(from.ip()), &datagram[..length], &mut out) {
            Ok(Packet::HandshakeInit(first)) => parse_handshake_anon(&secret, &public, &first)
                .ok()
                .and_then(|it| by_key(it.peer_static_public)),
            Ok(Packet::HandshakeResponse(message)) => by_index(message.receiver_idx),
            Ok(Packet::PacketCookieReply(message)) => by_index(message.receiver_idx),
            Ok(Packet::PacketData(message)) => by_index(message.receiver_idx),
            Err(TunnResult::WriteToNetwork(cookie)) => {
                socket.try_send_to(cookie, from).ok().and(None)
            }
            Err(_) => None,
        };
        if let Some(tunnel) = tunnel {
            tunnel.receive(&datagram[..length], from, &mut out);
        }
    }
}
