//! Decides which peers of the kernel's device get probes and keepalives. Pure.
//!
//! The rules are those of the userspace engine, with one exception. The kernel takes no part in a
//! search for paths, so a node behind NAT must keep its router open for every peer.

#[cfg(test)]
mod tests;

use super::{device::KernelPeer, peer::WatchedPeer};
use crate::{
    OwnTraffic, Peer, PeerStatus,
    peers::{
        FEW_PEERS,
        echo::ICMP,
        health::Health,
        liveness::CHECK_INTERVAL,
        path::Depth,
        probe::{self, Probe},
        survey::Survey,
    },
};
use shoal_paths::{Budget, Member, PathKind, choose_anchors};
use std::{
    collections::BTreeMap,
    mem,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

type PublicKey = [u8; 32];

/// After any input, send the packets from [`Watch::take_requests`].
pub(super) struct Watch {
    device_mtu: u16,
    source_to: fn(SocketAddr) -> Option<IpAddr>,
    peers: BTreeMap<PublicKey, WatchedPeer>,
    /// Public keys by overlay address.
    addresses: BTreeMap<Ipv4Addr, PublicKey>,
    last_number: u32,
    /// Whether an anchor sees this node at a translated address.
    is_behind_nat: bool,
    budget: Budget,
    health: Health,
    survey: Survey,
    ticks: u32,
    requests: Vec<Vec<u8>>,
}

impl Watch {
    pub(super) fn new(
        own: PublicKey,
        device_mtu: u16,
        source_to: fn(SocketAddr) -> Option<IpAddr>,
        now: Instant,
    ) -> Watch {
        Watch {
            device_mtu,
            source_to,
            peers: BTreeMap::new(),
            addresses: BTreeMap::new(),
            last_number: 0,
            is_behind_nat: false,
            budget: Budget::new(now),
            health: Health::new(now),
            survey: Survey::new(u16::from_le_bytes([own[0], own[1]])),
            ticks: 0,
            requests: Vec::new(),
        }
    }

    pub(super) fn set_peers(&mut self, configs: &[Peer]) {
        let member = |config: &Peer| Some(Member(config.overlay_addresses?.peer));
        let anchors = choose_anchors(
            configs.iter().filter_map(|config| member(config).zip(config.paths.as_ref())),
        );
        let mut before = mem::take(&mut self.peers);
        self.addresses.clear();
        for config in configs {
            let mut peer =
                before.remove(&config.public_key).unwrap_or_else(|| self.new_peer(config));
            peer.addresses = config.overlay_addresses;
            peer.keepalive = config.keepalive;
            peer.is_anchor = member(config).is_some_and(|member| anchors.contains(&member));
            peer.is_kept_ready = peer.is_anchor || configs.len() <= FEW_PEERS;
            self.addresses.extend(member(config).map(|member| (member.0, config.public_key)));
            self.peers.insert(config.public_key, peer);
        }
        let visited = self.peers.values().filter(|_| configs.len() > FEW_PEERS);
        self.survey.set_rotation(visited.map(|peer| peer.number).collect());
    }

    fn new_peer(&mut self, config: &Peer) -> WatchedPeer {
        self.last_number += 1;
        let mut peer = WatchedPeer::new(self.last_number, self.device_mtu);
        // Anchors with the kernel's WireGuard do not report the address that they see.
        let is_private = |address| PathKind::of_address(address) == PathKind::Lan;
        let source = config.endpoint.filter(|to| !is_private(*to)).and_then(self.source_to);
        peer.is_beyond_router = source.is_some_and(|source| is_private(SocketAddr::new(source, 0)));
        peer
    }

    pub(super) fn set_device_mtu(&mut self, mtu: u16) {
        if mem::replace(&mut self.device_mtu, mtu) != mtu {
            self.peers.values_mut().for_each(|peer| peer.set_device_mtu(mtu));
        }
    }

    pub(super) fn knows(&self, key: &PublicKey) -> bool {
        self.peers.contains_key(key)
    }

    /// The interval at which the kernel has to send a peer keepalives.
    pub(super) fn keepalive(&self, key: &PublicKey) -> Option<u16> {
        let peer = self.peers.get(key)?;
        let may_be_translated = peer.is_kept_ready
            || self.is_behind_nat
            || peer.is_beyond_router
            || peer.nat.is_found();
        if peer.is_anchor || may_be_translated && !peer.nat.is_ruled_out() {
            peer.keepalive
        } else {
            None
        }
    }

    /// Whether the peers' states have to be polled even if the device has sent nothing.
    pub(super) fn is_busy(&self) -> bool {
        self.peers.values().any(WatchedPeer::is_busy)
    }

    pub(super) fn handle_states(&mut self, states: &BTreeMap<PublicKey, KernelPeer>) {
        for (key, peer) in &mut self.peers {
            states.get(key).into_iter().for_each(|state| peer.update(*state));
        }
    }

    /// `delay`: how late this check is. Returns whether a peer became unresponsive or responds again.
    pub(super) fn check_liveness(&mut self, delay: Duration, now: Instant) -> bool {
        self.health.handle_timer_delay(delay);
        let is_late = delay > CHECK_INTERVAL;
        let mut changed = false;
        for peer in in_turn(&mut self.peers) {
            changed |= peer.check_liveness(&self.budget, is_late, &mut self.requests, now).changed;
        }
        changed
    }

    /// Queues a measurement of the paths to these peers, or to all.
    pub(super) fn probe_paths(&mut self, keys: Option<&[PublicKey]>) {
        let mut numbers = Vec::new();
        for (key, peer) in &mut self.peers {
            if peer.addresses.is_some() && keys.is_none_or(|keys| keys.contains(key)) {
                peer.is_pending = true;
                numbers.push(peer.number);
            }
        }
        self.survey.add_checks(numbers);
    }

    /// Call it every 250 ms.
    pub(super) fn tick(&mut self, now: Instant) {
        self.health.tick(&self.budget, now);
        self.ticks = self.ticks.wrapping_add(1);
        // Probers count their timeouts in ticks, so skipping some stretches them.
        if !self.ticks.is_multiple_of(self.budget.slowdown()) {
            return;
        }
        let checks = self.survey.poll_checks(&self.budget, now);
        let sample = self.survey.poll_rotation(&self.budget, now);
        for peer in in_turn(&mut self.peers) {
            if checks.contains(&peer.number) {
                let depth = if peer.is_kept_ready { Depth::Full } else { Depth::Coarse };
                peer.visit(depth, &self.budget, &mut self.requests, now);
            } else if sample == Some(peer.number) && !peer.is_pending {
                peer.visit(Depth::Brief, &self.budget, &mut self.requests, now);
            }
            peer.probe(&self.budget, &mut self.requests, now);
            self.survey
                .set_failed(peer.number, peer.is_unanswered || peer.path.retry_at().is_some());
        }
        self.is_behind_nat = self.peers.values().any(|peer| peer.is_anchor && peer.nat.is_found());
    }

    /// Handles replies to the engine's requests. The kernel itself answers echo requests.
    pub(super) fn handle_echo(&mut self, packet: &[u8], now: Instant) {
        let from = packet.get(12..16).and_then(|from| <[u8; 4]>::try_from(from).ok());
        let key = from.and_then(|from| self.addresses.get(&Ipv4Addr::from(from)));
        let Some(key) = key.filter(|_| packet[9] == ICMP) else { return };
        let Some(peer) = self.peers.get_mut(key) else { return };
        let Some(addresses) = peer.addresses else { return };
        if addresses.is_reply(packet) {
            peer.replies.handle_echo_reply(now);
        } else if let Some(Probe::Reply(number, data)) = probe::parse(packet, addresses) {
            if let Some(sent) = peer.path.sent_at(number) {
                peer.replies.handle_round_trip(now - sent);
            }
            peer.path.handle_reply(number, data.clock, now);
            if let (Some(seen), Some(to)) = (data.seen_address, peer.last.endpoint) {
                peer.nat.set_seen_address(seen, || (self.source_to)(to));
            }
        }
        if let Some(is_late) = peer.replies.take_lateness() {
            self.health.handle_reply(peer.number, is_late);
        }
    }

    pub(super) fn take_requests(&mut self) -> Vec<Vec<u8>> {
        mem::take(&mut self.requests)
    }

    pub(super) fn unresponsive(&self) -> Vec<PublicKey> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.liveness.is_unresponsive());
        peers.map(|(key, _)| *key).collect()
    }

    pub(super) fn status(&self, now: Instant) -> Vec<PeerStatus> {
        self.peers.iter().map(|(key, peer)| peer.status(*key, now)).collect()
    }

    pub(super) fn own_traffic(&self) -> OwnTraffic {
        OwnTraffic::of(&self.budget)
    }
}

/// The peer that drew on the budget longest ago comes first, so that none starves.
fn in_turn(peers: &mut BTreeMap<PublicKey, WatchedPeer>) -> Vec<&mut WatchedPeer> {
    let mut peers = Vec::from_iter(peers.values_mut());
    peers.sort_by_key(|peer| peer.last_served);
    peers
}
