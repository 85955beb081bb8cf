//! Polls the kernel's device: liveness of the peers, path probes, keepalives.

use super::{
    Request, changes,
    device::{Device, KernelPeer},
    echo_socket::EchoSocket,
};
use crate::{
    DropReason, EngineConfig, EngineStatus, OverlayError, Peer, PeerStatus,
    address::source_to,
    peers::{
        echo::{ICMP, OverlayAddresses},
        liveness::{CHECK_INTERVAL, Liveness},
        nat::Nat,
        path::{PathProber, PathReport},
        probe::{self, Probe},
    },
    worker::TICK,
};
use shoal_wireguard::REJECT_AFTER_TIME;
use std::{collections::BTreeMap, future::pending, net::Ipv4Addr, sync::Arc, time::Instant};
use tokio::{sync::mpsc::UnboundedReceiver, time::sleep_until};

/// Failed polls in a row after which the device counts as deleted: one second.
const MAX_FAILURES: u32 = 10;

pub(super) struct Monitor {
    device: Device,
    /// None if the kernel refuses the socket. Then unresponsive peers are not detected.
    echoes: Option<EchoSocket>,
    device_mtu: u16,
    peers: BTreeMap<[u8; 32], MonitoredPeer>,
    /// The peers as they are configured in the kernel.
    configured: BTreeMap<[u8; 32], Peer>,
    /// Public keys by overlay address.
    addresses: BTreeMap<Ipv4Addr, [u8; 32]>,
    /// Packets sent to the device, at the last poll.
    tx_packets: u64,
    /// Whether a response of a peer is missing.
    is_waiting: bool,
    /// Failed polls in a row.
    failures: u32,
    responsiveness_changed: Option<Arc<dyn Fn() + Send + Sync>>,
}

struct MonitoredPeer {
    liveness: Liveness,
    path: PathProber,
    nat: Nat,
    /// The requested interval. The kernel's keepalives are switched off if no NAT device is on the
    /// path.
    keepalive: Option<u16>,
    report: Option<(PathReport, Instant)>,
    last: KernelPeer,
    handshakes: u64,
    /// Bytes of the engine's own requests since the last poll, as data messages.
    own_bytes: u64,
    /// Whether the peer was sent other packets since the last tick of its path.
    used_since_tick: bool,
}

impl Monitor {
    /// Opens the device. Returns its port, too.
    pub(super) async fn open(config: EngineConfig) -> Result<(Monitor, u16), OverlayError> {
        let (device, port, configured) = Device::open(&config).await?;
        let echoes = EchoSocket::open(&config.device);
        if let Err(error) = &echoes {
            tracing::warn!(
                %error,
                "cannot open the socket for probes: unresponsive peers will not be detected"
            );
        }
        let monitor = Monitor {
            device,
            echoes: echoes.ok(),
            device_mtu: config.mtu as u16,
            peers: BTreeMap::new(),
            configured,
            addresses: BTreeMap::new(),
            tx_packets: 0,
            is_waiting: false,
            failures: 0,
            responsiveness_changed: config.responsiveness_changed,
        };
        Ok((monitor, port))
    }

    /// Runs until the engine ends or the device is deleted.
    pub(super) async fn run(mut self, mut requests: UnboundedReceiver<Request>) {
        let (mut next_poll, mut next_tick) =
            (Instant::now() + CHECK_INTERVAL, Instant::now() + TICK);
        loop {
            let next = next_poll.min(next_tick);
            let echo = async {
                match &mut self.echoes {
                    Some(echoes) => echoes.receive().await.map(<[u8]>::to_vec),
                    None => pending().await,
                }
            };
            tokio::select! {
                request = requests.recv() => match request {
                    Some(Request::SetPeers(peers, reply)) => {
                        let _ = reply.send(self.set_peers(peers).await);
                    }
                    Some(Request::SetMtu(mtu, reply)) => {
                        self.set_device_mtu(mtu);
                        let _ = reply.send(());
                    }
                    Some(Request::Status(reply)) => drop(reply.send(self.status().await)),
                    Some(Request::Unresponsive(reply)) => drop(reply.send(self.unresponsive())),
                    Some(Request::ProbePaths(reply)) => {
                        self.probe_paths();
                        let _ = reply.send(());
                    }
                    None | Some(Request::Stop) => return,
                    Some(Request::RemoveDevice(reply)) => {
                        if let Err(error) = self.device.remove().await {
                            tracing::warn!(%error, "cannot remove the overlay device");
                        }
                        let _ = reply.send(());
                        return;
                    }
                },
                received = echo => match received {
                    Ok(packet) => self.handle_echo(&packet),
                    Err(error) => tracing::debug!(%error, "cannot read an ICMP echo"),
                },
                () = sleep_until(next.into()) => {
                    let now = Instant::now();
                    if now >= next_poll {
                        let is_late = now - next_poll > CHECK_INTERVAL;
                        match self.check_liveness(now, is_late).await {
                            Ok(()) => self.failures = 0,
                            Err(error) if self.failures == MAX_FAILURES => {
                                return tracing::error!(
                                    %error,
                                    "cannot read the overlay device: the overlay engine stops"
                                );
                            }
                            Err(_) => self.failures += 1,
                        }
                        next_poll = now + CHECK_INTERVAL;
                    }
                    if now >= next_tick {
                        self.send_probes(now);
                        self.update_keepalives().await;
                        next_tick = now + TICK;
                    }
                }
            }
        }
    }

    async fn set_peers(&mut self, peers: Vec<Peer>) -> Result<(), OverlayError> {
        let sorted = |mut peer: Peer| {
            peer.allowed_ips.sort();
            (peer.public_key, peer)
        };
        let mut wanted: BTreeMap<_, _> = peers.into_iter().map(sorted).collect();
        let keepalives: Vec<_> = wanted.values().map(|peer| peer.keepalive).collect();
        for (key, peer) in &mut wanted {
            if self.peers.get(key).is_some_and(|peer| peer.nat.is_ruled_out()) {
                peer.keepalive = None;
            }
        }
        self.device.change(changes::difference(&self.configured, &wanted)).await?;
        self.peers.retain(|key, _| wanted.contains_key(key));
        for (key, keepalive) in wanted.keys().zip(keepalives) {
            let peer = self.peers.entry(*key);
            let peer = peer.or_insert_with(|| MonitoredPeer::new(self.device_mtu));
            peer.keepalive = keepalive;
        }
        let address = |(key, peer): (&[u8; 32], &Peer)| Some((peer.overlay_addresses?.peer, *key));
        self.addresses = wanted.iter().filter_map(address).collect();
        self.configured = wanted;
        Ok(())
    }

    fn set_device_mtu(&mut self, mtu: u16) {
        if std::mem::replace(&mut self.device_mtu, mtu) != mtu {
            self.peers.values_mut().for_each(|peer| peer.path = PathProber::new(mtu));
        }
    }

    /// Detects unresponsive peers. While no packet is sent, this costs one netlink request.
    async fn check_liveness(&mut self, now: Instant, is_late: bool) -> Result<(), OverlayError> {
        let tx_packets = self.device.totals().await?.tx_packets;
        let is_probing = self.peers.values().any(|peer| peer.path.is_busy());
        let is_idle = std::mem::replace(&mut self.tx_packets, tx_packets) == tx_packets;
        if is_idle && !self.is_waiting && !is_probing {
            return Ok(());
        }
        let states = self.device.peers().await?;
        let (mut changed, mut requests) = (false, Vec::new());
        self.is_waiting = false;
        for (key, peer) in &mut self.peers {
            let Some(state) = states.get(key) else { continue };
            peer.update(*state);
            let Some(addresses) = addresses_of(&self.configured, key) else { continue };
            let check = peer.liveness.check(now, is_late, peer.path.report().round_trip);
            self.is_waiting |= check.is_waiting;
            changed |= check.changed;
            if check.send_request {
                let request = addresses.request();
                peer.own_bytes += changes::message_length(request.len(), self.device_mtu);
                requests.push(request);
            }
        }
        if let Some(echoes) = &self.echoes {
            requests.iter().for_each(|request| echoes.send(request));
        }
        if let Some(notify) = self.responsiveness_changed.as_ref().filter(|_| changed) {
            notify();
        }
        Ok(())
    }

    /// Starts a measurement of the path to every peer. An echo request begins a session where there
    /// is none.
    fn probe_paths(&mut self) {
        for (key, peer) in &mut self.peers {
            peer.path.start(Instant::now());
            let addresses = addresses_of(&self.configured, key);
            if let (false, Some(addresses), Some(echoes)) = (peer.is_up(), addresses, &self.echoes)
            {
                let request = addresses.request();
                peer.own_bytes += changes::message_length(request.len(), self.device_mtu);
                echoes.send(&request);
            }
        }
    }

    /// Sends the probes that are due, to peers with a session.
    fn send_probes(&mut self, now: Instant) {
        let Some(echoes) = &self.echoes else { return };
        for (key, peer) in &mut self.peers {
            let Some(addresses) = addresses_of(&self.configured, key) else { continue };
            if !peer.is_up() {
                continue;
            }
            let used = std::mem::take(&mut peer.used_since_tick);
            let (requests, started) = peer.path.tick(used, now);
            if let Some(started) = started {
                peer.path.report().log(addresses.peer);
                peer.report = Some((peer.path.report(), started));
            }
            for request in requests {
                let request = probe::request(request.number, request.length, addresses);
                peer.own_bytes += changes::message_length(request.len(), self.device_mtu);
                echoes.send(&request);
            }
        }
    }

    /// Switches keepalives on only for peers behind a possible NAT device.
    async fn update_keepalives(&mut self) {
        let mut changes = Vec::new();
        for (key, peer) in &self.peers {
            let wanted = peer.keepalive.filter(|_| !peer.nat.is_ruled_out());
            let configured = self.configured.get_mut(key);
            if let Some(configured) = configured.filter(|peer| peer.keepalive != wanted) {
                configured.keepalive = wanted;
                changes.push(changes::keepalive(key, wanted));
            }
        }
        if let Err(error) = self.device.change(changes).await {
            tracing::warn!(%error, "cannot change the persistent keepalive of peers");
        }
    }

    /// Handles replies to probes. The kernel itself answers echo requests.
    fn handle_echo(&mut self, packet: &[u8]) {
        let from = packet.get(12..16).and_then(|from| <[u8; 4]>::try_from(from).ok());
        let key = from.and_then(|from| self.addresses.get(&Ipv4Addr::from(from)));
        let Some(key) = key.filter(|_| packet[9] == ICMP) else { return };
        let addresses = addresses_of(&self.configured, key);
        if let (Some(addresses), Some(peer)) = (addresses, self.peers.get_mut(key))
            && let Some(Probe::Reply(number, data)) = probe::parse(packet, addresses)
        {
            peer.path.handle_reply(number, data.clock, Instant::now());
            if let (Some(seen), Some(to)) = (data.seen_address, peer.last.endpoint) {
                peer.nat.set_seen_address(seen, || source_to(to));
            }
        }
    }

    fn unresponsive(&self) -> Vec<[u8; 32]> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.liveness.is_unresponsive());
        peers.map(|(key, _)| *key).collect()
    }

    async fn status(&mut self) -> EngineStatus {
        match self.device.peers().await {
            Ok(states) => {
                for (key, peer) in &mut self.peers {
                    states.get(key).into_iter().for_each(|state| peer.update(*state));
                }
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot read the peers' state from the kernel: reporting the last known one"
                );
            }
        }
        let peers = self.peers.iter().map(|(key, peer)| peer.status(*key)).collect();
        let mut drops: BTreeMap<_, _> =
            DropReason::ALL.iter().map(|reason| (reason.name(), 0)).collect();
        if let Ok(totals) = self.device.totals().await {
            // The kernel reports no reasons.
            drops.insert("kernel_received", totals.rx_errors + totals.rx_dropped);
            drops.insert("kernel_sent", totals.tx_errors + totals.tx_dropped);
        }
        EngineStatus { peers, drops }
    }
}

fn addresses_of(peers: &BTreeMap<[u8; 32], Peer>, key: &[u8; 32]) -> Option<OverlayAddresses> {
    peers.get(key).and_then(|peer| peer.overlay_addresses)
}

impl MonitoredPeer {
    fn new(device_mtu: u16) -> MonitoredPeer {
        MonitoredPeer {
            liveness: Liveness::default(),
            path: PathProber::new(device_mtu),
            nat: Nat::default(),
            keepalive: None,
            report: None,
            last: KernelPeer::default(),
            handshakes: 0,
            own_bytes: 0,
            used_since_tick: false,
        }
    }

    fn is_up(&self) -> bool {
        self.last.age.is_some_and(|age| age < REJECT_AFTER_TIME)
    }

    /// Evaluates the peer's state in the kernel.
    fn update(&mut self, now: KernelPeer) {
        let before = std::mem::replace(&mut self.last, now);
        if now.received > before.received {
            self.liveness.received();
        }
        let own_bytes = std::mem::take(&mut self.own_bytes);
        if changes::includes_packets(now.sent.saturating_sub(before.sent), own_bytes) {
            self.liveness.sent();
            self.used_since_tick = true;
        }
        // There was a new handshake if the last one is younger than before.
        self.handshakes += u64::from(match (before.age, now.age) {
            (None, Some(_)) => true,
            (Some(before), Some(now)) => now < before,
            _ => false,
        });
        if before.endpoint.is_some() && before.endpoint != now.endpoint {
            self.path.path_changed();
            self.nat = Nat::default();
        }
    }

    fn status(&self, public_key: [u8; 32]) -> PeerStatus {
        PeerStatus {
            public_key,
            endpoint: self.last.endpoint,
            last_handshake: self.last.age,
            handshakes: self.handshakes,
            rx_bytes: self.last.received,
            tx_bytes: self.last.sent,
            workers: usize::from(self.last.age.is_some()),
            unresponsive: self.liveness.is_unresponsive(),
            path: self.report.map(|(report, started)| (report, started.elapsed())),
            ..PeerStatus::default()
        }
    }
}
