//! TCP between the daemons of two nodes, through the tunnel.
//!
//! ```text
//! daemon's socket ─ its namespace ─ shoal-ctl ─ from_control ─▶ shoal0 ═▶ from_overlay ─▶ the same
//! ```
//!
//! The node's overlay address is in a network namespace of its own. On the host it could collide with
//! the site's subnet, and the host's routes, firewall and `rp_filter` would apply. The namespace has no
//! file, so it ends with the process that runs the data plane.
use super::Plane;
use crate::tables::gateway;
use anyhow::Result;
use ipnetwork::Ipv4Network;
use shoal_common::{Backoff, boxed};
use shoal_lb::{CONTROL_PORT, ProgramGroup};
use shoal_links::{Attachment, NetNs, Reach, VethSpec, sysctl};
use shoal_net::PathKind;
use std::{
    convert::Infallible,
    future::pending,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::mpsc,
    task::block_in_place,
    time::sleep,
};

/// Name of the host's end.
pub(crate) const CONTROL_VETH: &str = "shoal-ctl";
/// Connections that wait in the kernel to be accepted.
const BACKLOG: u32 = 1_024;
const FIRST_RETRY: Duration = Duration::from_millis(200);
const MAX_RETRY: Duration = Duration::from_secs(30);

/// The namespace behind the veth. The programs pass its packets.
#[derive(Clone)]
pub(super) struct ControlVeth {
    settings: Settings,
    netns: NetNs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Settings {
    address: Ipv4Addr,
    subnet: Ipv4Network,
    mtu: u32,
}

impl Plane {
    /// Connects to another node's control port through the tunnel. Both directions of the connection
    /// carry `dscp`. It waits for the veth and for a path, so the caller needs a timeout.
    ///
    /// # Errors
    /// If the node is no peer, or refuses.
    #[boxed]
    pub async fn connect_to_peer(&self, node: &str, dscp: u8) -> io::Result<TcpStream> {
        let peer = self.core.read().table.peers.get(node).map(|peer| peer.overlay);
        let peer = peer.ok_or_else(|| io::Error::other("the node is no peer in the overlay"))?;
        let mut veths = self.control_veth.subscribe();
        let veth = veths.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
        let veth = veth.expect("it was waited for");
        let socket = veth.socket()?;
        // The two lowest bits of the field are ECN's (RFC 3168).
        socket2::SockRef::from(&socket).set_tos_v4(u32::from(dscp) << 2)?;
        socket.connect(SocketAddr::from((peer, CONTROL_PORT))).await
    }

    /// Whether the tunnel reaches a node at a public address, and without a relay.
    pub fn has_direct_internet_path(&self, node: &str) -> bool {
        let key = self.core.read().table.peers.get(node).map(|peer| peer.public_key.clone());
        let status = self.net_status();
        let peer = status.peers.iter().find(|peer| Some(&peer.public_key) == key.as_ref());
        peer.is_some_and(|peer| peer.path == PathKind::Direct.name() && !peer.unresponsive)
    }

    /// Passes on the connections that other nodes open through the tunnel. Never returns.
    #[boxed]
    pub async fn accept_from_peers(self: Arc<Self>, accepted: mpsc::Sender<TcpStream>) {
        let mut veths = self.control_veth.subscribe();
        loop {
            let veth = veths.borrow_and_update().clone();
            tokio::select! {
                never = accept_all(veth, &accepted) => match never {},
                _ = veths.changed() => {}
            }
        }
    }

    /// Creates the veth when the node gets its first peer, and again when its settings change. Tables
    /// do not wait for this. Never returns.
    #[boxed]
    pub async fn keep_control_veth(self: Arc<Self>) {
        let mut updates = self.core.completed();
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            updates.mark_unchanged();
            if let Some(settings) = self.new_control_settings() {
                if let Err(error) = self.create_control_veth(settings).await {
                    let error = format!("{error:#}");
                    if self.errors.is_new(CONTROL_VETH, &error) {
                        tracing::error!(
                            "cannot call nodes through the tunnel; trying again: {error}"
                        );
                    }
                    sleep(backoff.advance_with_jitter()).await;
                    continue;
                }
                self.errors.clear(CONTROL_VETH);
                backoff.reset();
            }
            // Cannot fail: `self` holds the sender.
            let _ = updates.changed().await;
        }
    }

    /// `None` if the present veth has them already, or if none is needed yet.
    fn new_control_settings(&self) -> Option<Settings> {
        let desired = self.core.read();
        if desired.table.peers.is_empty() || desired.node.overlay_mtu == 0 {
            return None;
        }
        let settings = Settings::new(
            desired.table.overlay?,
            desired.table.networks.iter().find(|network| network.ingress)?.subnet,
            desired.node.overlay_mtu,
        )?;
        let present = self.control_veth.borrow().as_ref().map(|veth| veth.settings);
        (present != Some(settings) || desired.node.control_ifindex == 0).then_some(settings)
    }

    async fn create_control_veth(&self, settings: Settings) -> Result<()> {
        self.load_programs(ProgramGroup::Control).await?;
        self.forget_control_veth();
        // The sockets of an earlier process may keep its namespace, and so its veth, for a while.
        self.links.remove(CONTROL_VETH).await?;
        let netns = block_in_place(NetNs::anonymous)?;
        netns.run_in(sysctl::reflect_dscp)??;
        let attachment = Attachment {
            address: settings.address.into(),
            subnet: settings.subnet.into(),
            gateway: gateway(settings.subnet.into()),
            default_route: false,
            reach: Reach::Gateway,
        };
        let spec = VethSpec {
            netns: &netns,
            host_ifname: CONTROL_VETH,
            container_ifname: "eth0",
            container_mac: None,
            attachments: &[attachment],
            mtu: settings.mtu,
        };
        let veth = self.links.attach_veth(&spec).await?;
        block_in_place(|| self.with_lb(|lb| lb.attach_control(Some(CONTROL_VETH))))?;
        self.core.change(|state| state.handle_control_veth(veth.ifindex));
        self.wait_until_applied().await?;
        tracing::debug!(?settings, "calls between nodes can use the tunnel");
        self.control_veth.send_replace(Some(ControlVeth { settings, netns }));
        Ok(())
    }

    /// Makes [`Plane::keep_control_veth`] create another veth after the next update.
    pub(super) fn forget_control_veth(&self) {
        self.control_veth.send_replace(None);
        self.core.change(|state| state.handle_control_veth(0));
    }

    /// The caller has ended [`Plane::keep_control_veth`].
    pub(super) async fn remove_control_veth(&self) -> Result<()> {
        self.forget_control_veth();
        self.links.remove(CONTROL_VETH).await?;
        if let Some(lb) = self.lb.lock().as_mut() {
            lb.attach_control(None)?;
        }
        Ok(())
    }
}

impl Settings {
    /// `None` if the ingress network was replaced, and the node has no address in the new one yet.
    fn new(address: Ipv4Addr, subnet: Ipv4Network, mtu: u32) -> Option<Settings> {
        subnet.contains(address).then_some(Settings { address, subnet, mtu })
    }
}

impl ControlVeth {
    fn socket(&self) -> io::Result<TcpSocket> {
        self.netns.run_in(TcpSocket::new_v4).map_err(io::Error::other)?
    }

    fn listen(&self) -> io::Result<TcpListener> {
        let socket = self.socket()?;
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from((self.settings.address, CONTROL_PORT)))?;
        socket.listen(BACKLOG)
    }
}

/// Runs until it is dropped.
async fn accept_all(veth: Option<ControlVeth>, accepted: &mpsc::Sender<TcpStream>) -> Infallible {
    let Some(veth) = veth else { pending::<!>().await };
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    loop {
        let Err(error) = accept_until_error(&veth, accepted, &mut backoff).await;
        tracing::warn!(%error, "cannot accept calls through the tunnel; trying again");
        sleep(backoff.advance_with_jitter()).await;
    }
}

async fn accept_until_error(
    veth: &ControlVeth,
    accepted: &mpsc::Sender<TcpStream>,
    backoff: &mut Backoff,
) -> io::Result<Infallible> {
    let listener = veth.listen()?;
    loop {
        let (tcp, _) = listener.accept().await?;
        backoff.reset();
        accepted.send(tcp).await.map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_for_its_address_in_a_new_ingress_network() {
        let subnet = "10.77.0.0/20".parse().unwrap();
        assert_eq!(Settings::new(Ipv4Addr::new(10, 0, 0, 2), subnet, 1_420), None);
        assert!(Settings::new(Ipv4Addr::new(10, 77, 0, 2), subnet, 1_420).is_some());
    }
}
