//! Plain paths to the peers in a trusted subnet: their maps, their device and their probes.
//!
//! If [`Plane::probe_plain_paths`] is cancelled, this node's packets return to the tunnel within seconds. The
//! kernel still accepts the peers' packets and answers their probes, until the peers miss the receipts
//! for their test segments and return to the tunnel too.
use super::{NET_CHECK_INTERVAL, Plane, witness::send_echoes};
use crate::{
    input::Input,
    plain::{
        Command, TICK, probe,
        schedule::{Rotation, ScheduledPath},
        token, trusted_peers,
    },
};
use anyhow::{Context as _, Result, bail};
use ipnetwork::IpNetwork;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use shoal_common::boxed;
use shoal_lb::{
    PlainMaps, PlainReading,
    offloads::{Message, SegmentSocket, marker},
    plain_packets::{PlainConfig, VNI, overhead},
};
use shoal_links::Links;
use shoal_model::{NodeHealth, NodeTable, PlainHealth, TableTrust};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::Arc,
};
use tokio::time::{Instant, sleep};

/// Name of the VXLAN device.
pub(crate) const PLAIN_DEVICE: &str = "shoal-plain";

/// The path to a peer in a trusted subnet.
#[derive(Clone, Debug)]
pub struct PlainPath {
    /// The peer's host name.
    pub node: String,
    /// Whether it is open, and what it has carried.
    pub reading: PlainReading,
    /// Whether it is open, or has passed its last test and opens when there is traffic.
    pub is_usable: bool,
    /// Why it stays closed, and what to do.
    pub remedy: Option<String>,
}

#[derive(Default)]
pub(super) struct PlainState {
    pub(super) maps: Option<PlainMaps>,
    /// What the maps were written from. `None` without trusted peers.
    applied: Option<(Settings, Arc<NodeTable>)>,
    peers: BTreeMap<IpAddr, Peer>,
    rotation: Rotation,
    /// Open as long as the device exists, since peers test their paths at any time.
    segments: Option<SegmentSocket>,
    /// Why there is no device.
    error: Option<String>,
}

#[derive(PartialEq, Eq)]
struct Settings {
    trust: TableTrust,
    own: SocketAddr,
    overlay: Ipv4Addr,
    uplink: String,
    config: PlainConfig,
}

struct Peer {
    node_id: String,
    token: u64,
    path: ScheduledPath,
}

impl Plane {
    /// Comes before the load balancer's table, so that no endpoint meets what was true of its address before.
    pub(super) fn update_plain(&self, next: &Input) -> Result<()> {
        let settings = self.plain_settings(next);
        let mut state = self.plain.lock();
        let PlainState { maps: Some(maps), applied, peers, .. } = &mut *state else {
            return Ok(());
        };
        let wanted =
            settings.as_ref().map(|own| trusted_peers(&next.table, &own.trust, own.own.ip()));
        let (wanted, before) = (wanted.unwrap_or_default(), applied.take());
        maps.retain(|peer| wanted.contains_key(&peer));
        peers.retain(|peer, _| wanted.contains_key(peer));
        let Some(settings) = settings.filter(|_| !wanted.is_empty()) else { return Ok(()) };
        if before.as_ref().is_none_or(|(known, _)| known.config != settings.config) {
            // Results for another card, port or MTU prove nothing.
            peers.clear();
        }
        let before = before.filter(|(known, _)| *known == settings).map(|(_, table)| table);
        if before.is_none() {
            let subnets = settings.trust.overlays.iter().map(|net| (net.network(), net.prefix()));
            maps.configure(settings.config, &Vec::from_iter(subnets))?;
        }
        let changed = before
            .as_ref()
            .map(|table| BTreeSet::from_iter(table.peers.changed(&next.table.peers)));
        for (address, peer) in wanted {
            let known = peers.get(&address).filter(|known| known.node_id == peer.node_id);
            if known.is_some()
                && changed.as_ref().is_some_and(|ids| !ids.contains(peer.node_id.as_str()))
            {
                continue;
            }
            let token = token(&settings.trust.key, settings.overlay, peer.overlay);
            maps.trust(address, token, peer.overlay, peer.allowed_ips.iter().map(IpNetwork::ip))?;
            if known.is_none_or(|known| known.token != token) {
                let node_id = peer.node_id.clone();
                peers.insert(address, Peer { node_id, token, path: ScheduledPath::default() });
            }
        }
        *applied = Some((settings, Arc::clone(&next.table)));
        Ok(())
    }

    /// `None` unless the cluster has trusted subnets, and the uplink has the address that the peers know.
    fn plain_settings(&self, next: &Input) -> Option<Settings> {
        let trust =
            next.table.networks.iter().find_map(|network| network.trust.as_deref())?.clone();
        let desired = self.core.read();
        let known = desired.public_address.or(desired.data_path_addr);
        let address = desired.uplink_address.filter(|used| Some(*used) == known)?;
        let mtu = desired.node.uplink_mtu.saturating_sub(overhead(address.is_ipv6()));
        Some(Settings {
            own: SocketAddr::new(address, trust.trusted.port),
            overlay: next.table.overlay?,
            uplink: desired.uplink.clone()?,
            config: PlainConfig {
                address: address.into(),
                ifindex: next.node.outer_ifindex,
                mtu: mtu.min(next.node.overlay_mtu).try_into().ok()?,
                port: trust.trusted.port.to_be_bytes(),
            },
            trust,
        })
    }

    /// Opens and closes the plain paths. Never returns.
    #[boxed]
    pub async fn probe_plain_paths(self: Arc<Self>) {
        self.opened().await;
        // An earlier daemon may have left a device.
        let (mut device, mut ticked) = (Some(0), Instant::now());
        loop {
            let socket = self.prepare_plain(&mut device).await;
            let error = socket.as_ref().err().map(|error| format!("{error:#}"));
            match &error {
                Some(error) if self.errors.is_new("plain", error) => {
                    tracing::warn!("the trusted subnet's packets stay in the tunnel: {error}");
                }
                Some(_) => {}
                None => self.errors.clear("plain"),
            }
            self.plain.lock().error = error;
            let Ok(Some(socket)) = socket else {
                shoal_common::tick(NET_CHECK_INTERVAL).await;
                continue;
            };
            self.wake_busy_plain_paths();
            for _ in 0..NET_CHECK_INTERVAL.as_millis() / TICK.as_millis() {
                self.tick_plain(&socket, ticked.elapsed() > NET_CHECK_INTERVAL);
                ticked = Instant::now();
                sleep(TICK).await;
            }
        }
    }

    /// Makes or removes the device, whose index is kept in `device`. Returns a socket if there are paths.
    async fn prepare_plain(&self, device: &mut Option<u32>) -> Result<Option<UdpSocket>> {
        let (link, is_unused) = {
            let mut state = self.plain.lock();
            let link = state.applied.as_ref().map(|(own, _)| (own.own, own.uplink.clone()));
            let Some(maps) = &mut state.maps else { return Ok(None) };
            maps.sweep(false)?;
            (link, maps.is_empty())
        };
        let Some((own, uplink)) = link else {
            if is_unused && device.is_some() {
                self.remove_plain_device().await?;
                *device = None;
            }
            return Ok(None);
        };
        self.load_programs(shoal_lb::ProgramGroup::Plain).await?;
        let known = *device.get_or_insert(0);
        // A socket lists one thing at a time, so this task cannot share the data plane's.
        let links = Links::new()?;
        // An address on the loopback device is reached by several links, of which probes would try only one.
        if !links.has_address(&uplink, own.ip()).await? {
            self.remove_plain_device().await?;
            bail!("plain paths need the address {} on {uplink} itself", own.ip());
        }
        let index = links.ensure_vxlan(PLAIN_DEVICE, VNI, own).await;
        let index = index.context("plain paths need the module vxlan and a free --trusted-port")?;
        if index != known {
            self.with_lb(|lb| lb.attach_plain(Some(PLAIN_DEVICE)))?;
            self.core.change(|state| state.handle_plain_device(Some(index)));
            let segments = SegmentSocket::open(index).context("open a socket for test segments")?;
            self.plain.lock().segments = Some(segments);
            *device = Some(index);
        }
        probe_socket(own.ip(), &uplink).map(Some).context("open a socket for probes")
    }

    fn wake_busy_plain_paths(&self) {
        let encrypted = BTreeMap::from_iter(
            self.net_status().peers.iter().map(|peer| (peer.public_key.clone(), peer.tx_bytes)),
        );
        let mut state = self.plain.lock();
        let PlainState { maps: Some(maps), applied: Some((_, table)), peers, .. } = &mut *state
        else {
            return;
        };
        for (address, peer) in peers {
            if let Some(node) = table.peers.get(&peer.node_id)
                && let Some(bytes) = encrypted.get(&node.public_key)
            {
                peer.path.handle_sent(bytes + maps.read(*address).sent);
            }
        }
    }

    /// Tests the resting paths, a few at a time.
    pub(super) fn test_plain_paths(&self) {
        self.plain.lock().peers.values_mut().for_each(|peer| peer.path.request_test());
    }

    /// `is_late`: answers may be so old that they prove nothing.
    fn tick_plain(&self, socket: &UdpSocket, is_late: bool) {
        let round_trip = self.longest_round_trip();
        let mut state = self.plain.lock();
        let PlainState {
            maps: Some(maps),
            applied: Some((own, table)),
            peers,
            rotation,
            segments: Some(segments),
            ..
        } = &mut *state
        else {
            return;
        };
        let mut inbox: BTreeMap<u64, Vec<Message>> = BTreeMap::new();
        for arrival in segments.receive() {
            inbox.entry(arrival.token).or_default().push(arrival.message);
        }
        // Each node begins with its successor, so that they do not all test the same peer at once.
        let predecessors = peers.range(..own.own.ip()).count();
        let mut paths = Vec::from_iter(peers.values_mut().map(|peer| &mut peer.path));
        paths.rotate_left(predecessors);
        rotation.handle_tick(paths);
        for (&address, peer) in peers {
            if peer.path.is_resting() && !inbox.contains_key(&peer.token) {
                continue;
            }
            let Some(node) = table.peers.get(&peer.node_id) else { continue };
            if is_late {
                peer.path.handle_delay();
            }
            let (reading, token) = (maps.read(address), peer.token);
            // What cannot be sent is not answered, and that is reported.
            let send = |bytes: Vec<u8>| drop(socket.send_to(&bytes, (address, own.own.port())));
            for message in inbox.remove(&token).unwrap_or_default() {
                match message {
                    Message::Test(receipt) => send(receipt.datagram(token)),
                    Message::Response(receipt) => peer.path.handle_receipt(receipt),
                }
            }
            for command in peer.path.handle_tick(reading, round_trip) {
                match command {
                    Command::Open | Command::Close => {
                        let plain = command == Command::Open;
                        maps.set_open(address, plain);
                        if plain != reading.is_open {
                            tracing::info!(
                                node = node.hostname,
                                plain,
                                "the path to a node changes"
                            );
                        }
                    }
                    Command::LongProbe => send(probe(token, own.config.mtu)),
                    Command::ShortProbe => send(probe(token, 0)),
                    Command::Segments(round) => {
                        let Some(index) = maps.index(address) else { continue };
                        drop(segments.send(index, token, own.config.mtu, round));
                        send(marker(token, round));
                    }
                    Command::AskTunnel => drop(send_echoes(own.overlay, [node.overlay])),
                }
            }
        }
    }

    /// The node leaves its cluster.
    pub(super) async fn remove_plain(&self) -> Result<()> {
        let Some(mut maps) = std::mem::take(&mut *self.plain.lock()).maps else { return Ok(()) };
        maps.sweep(true)?;
        self.remove_plain_device().await
    }

    async fn remove_plain_device(&self) -> Result<()> {
        self.core.change(|state| state.handle_plain_device(None));
        self.links.remove(PLAIN_DEVICE).await?;
        self.plain.lock().segments = None;
        self.with_lb(|lb| lb.attach_plain(None))
    }

    /// The paths within this node's trusted subnets, by the peers' public keys.
    pub fn plain_paths(&self) -> BTreeMap<String, PlainPath> {
        let state = self.plain.lock();
        let (Some(maps), Some((own, table))) = (&state.maps, &state.applied) else {
            return BTreeMap::new();
        };
        let size = u32::from(own.config.mtu) + overhead(own.own.is_ipv6());
        let paths = state.peers.iter().filter_map(|(address, peer)| {
            let node = table.peers.get(&peer.node_id)?;
            let remedy = state
                .error
                .clone()
                .or_else(|| Some(peer.path.obstacle()?.remedy(&own.uplink, own.own.port(), size)));
            let reading = maps.read(*address);
            let is_usable = reading.is_open || remedy.is_none() && peer.path.is_on_standby();
            let path = PlainPath { node: node.hostname.clone(), reading, is_usable, remedy };
            Some((node.public_key.clone(), path))
        });
        paths.collect()
    }

    /// The same for `shoal status`. A peer that does not answer at all has a finding of its own.
    pub fn plain_health(&self) -> Option<PlainHealth> {
        let (paths, mut health) = (self.plain_paths(), PlainHealth::default());
        let unresponsive = self.core.read().node.silent.clone();
        let mut remedies = BTreeSet::new();
        for (key, path) in paths {
            if path.is_usable {
                health.open.push(path.node);
            } else if let Some(remedy) = path.remedy.filter(|_| !unresponsive.contains_key(&key)) {
                health.closed.push(path.node);
                remedies.insert(remedy);
            }
        }
        health.remedy = Vec::from_iter(remedies).join("; ");
        health.open_count = health.open.len();
        for names in [&mut health.open, &mut health.closed] {
            names.sort();
            names.truncate(NodeHealth::MAX_ENTRIES);
        }
        (health != PlainHealth::default()).then_some(health)
    }
}

/// Probes pass the host's firewall. They leave by no other interface, and never in fragments.
fn probe_socket(own: IpAddr, uplink: &str) -> io::Result<UdpSocket> {
    /// Probes for dead peers wait for their neighbour entries, and must leave room for the others.
    const BUFFER: usize = 16 << 20;
    let socket = UdpSocket::bind((own, 0))?;
    socket2::SockRef::from(&socket).bind_device(Some(uplink.as_bytes()))?;
    socket.set_nonblocking(true)?;
    // The host's limit stays where the daemon may not exceed it.
    let _ = sockopt::set_socket_send_buffer_size_force(&socket, BUFFER);
    match own {
        IpAddr::V4(_) => sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
        IpAddr::V6(_) => sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
    }
    Ok(socket)
}
