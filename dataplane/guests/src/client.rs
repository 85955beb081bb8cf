//! A guest's side.
use crate::{
    Invitation,
    resolver::Resolver,
    tun::{self, Tun},
    tunnel::{BUFFER, Tunnel},
};
use anyhow::{Context as _, Result, bail, ensure};
use boringtun::noise::{Tunn, TunnResult};
use shoal_common::boxed;
use shoal_links::Links;
use std::{
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};
use tokio::{
    net::{UdpSocket, lookup_host},
    time::timeout,
};

/// Time for the first handshake, with two repetitions.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(12);

/// A device on this machine that leads to the network. It goes away with this value.
pub struct Connection {
    /// Name of the device.
    pub device: String,
    /// This machine's address on the network.
    pub address: Ipv4Addr,
    tunnel: Tunnel,
    _resolver: Option<Resolver>,
}

impl Connection {
    /// Returns when the node has answered. `with_dns`: this machine then resolves the network's names.
    ///
    /// # Errors
    /// Without the right to make a device, or if the node does not answer.
    #[boxed]
    pub async fn open(invitation: Invitation, with_dns: bool) -> Result<Connection> {
        let Invitation { private_key, address, dns, mtu, peer, endpoint, subnets, keepalive } =
            invitation;
        let node = lookup_host(&endpoint).await.ok().and_then(|mut all| all.next());
        let node = node.with_context(|| format!("cannot find the address of {endpoint}"))?;
        let is_inside =
            matches!(node.ip(), IpAddr::V4(ip) if subnets.iter().any(|subnet| subnet.contains(ip)));
        ensure!(
            !is_inside,
            "{endpoint} is among the AllowedIPs, so the tunnel would be routed through itself"
        );
        let (file, device) =
            tun::create().context("cannot make a network device, which needs root")?;
        let routed = Links::new()?.set_up_tunnel(&device, mtu, address, &subnets).await;
        routed.context(
            "this machine may be connected already, or use the network's addresses itself",
        )?;
        let socket = UdpSocket::bind(if node.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
        let mut session =
            Tunn::new(private_key.secret(), (*peer.0).into(), None, Some(keepalive), 0, None);
        if let TunnResult::WriteToNetwork(first) =
            session.format_handshake_initiation(&mut [0; 256], false)
        {
            socket
                .send_to(first, node)
                .await
                .with_context(|| format!("cannot reach {endpoint}"))?;
        }
        let tunnel = Tunnel {
            session: session.into(),
            peer: Some(node).into(),
            socket: socket.into(),
            device: Tun::new(file)?,
            remote: subnets,
            local: address.into(),
        };
        let has_session = || tunnel.session.lock().time_since_last_handshake();
        timeout(HANDSHAKE_TIMEOUT, carry(&tunnel, has_session)).await.ok().with_context(|| {
            format!("{endpoint} does not respond: the invitation has expired, or a firewall closes that UDP port")
        })??;
        let resolver = (with_dns && !dns.is_empty()).then(|| Resolver::set(&device, &dns));
        let _resolver = resolver.transpose().context("cannot set the DNS server, see --no-dns")?;
        Ok(Connection { device, address, tunnel, _resolver })
    }

    /// Carries packets.
    ///
    /// # Errors
    /// When the device is deleted.
    #[boxed]
    pub async fn run(&self) -> Result<Infallible> {
        carry(&self.tunnel, || None).await
    }
}

/// Carries packets until `until` has a value after a datagram.
async fn carry<T>(tunnel: &Tunnel, until: impl Fn() -> Option<T>) -> Result<T> {
    let receive = async {
        let (mut datagram, mut out) = (vec![0; 64 << 10], vec![0; BUFFER]);
        loop {
            let (length, from) = tunnel.socket.recv_from(&mut datagram).await?;
            tunnel.receive(&datagram[..length], from, &mut out);
            if let Some(value) = until() {
                return Ok(value);
            }
        }
    };
    tokio::select! {
        received = receive => received,
        error = tunnel.run() => bail!("the network device is gone: {error}"),
    }
}
