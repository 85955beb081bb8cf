//! Which peers share a trusted subnet with this node, and when their paths are probed. Pure.
pub(crate) mod schedule;
#[cfg(test)]
mod tests;

use sha2::{Digest as _, Sha256};
use shoal_lb::{
    PlainReading,
    offloads::{OffloadCheck, OffloadFault, OffloadState, Receipt, Round},
    plain_packets::{self, Header, PROBE},
};
use shoal_model::{NodeTable, TablePeer, TableTrust};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

/// How often each path is looked at. Waits are counted in ticks, so a delayed daemon closes no path.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Ticks between two probes while nothing is amiss.
const PROBE_EVERY: u32 = 10;
/// Ticks without an answer that close a path, besides those of two round trips.
const CLOSE_AFTER: u32 = 3;
/// Ticks without an answer until that is reported. The peer may get its table later.
const REPORT_AFTER: u32 = 30;

/// The peers that share a trusted subnet with the address `own`, by their addresses. Of several with one
/// address, none can be told from the others.
pub(crate) fn trusted_peers<'a>(
    table: &'a NodeTable,
    trust: &TableTrust,
    own: IpAddr,
) -> BTreeMap<IpAddr, &'a TablePeer> {
    let mut peers = BTreeMap::from([(own, None)]);
    for peer in table.peers.iter().filter(|peer| trust.trusted.has_both(own, peer.endpoint.ip())) {
        peers.entry(peer.endpoint.ip()).and_modify(|known| *known = None).or_insert(Some(peer));
    }
    peers.into_iter().filter_map(|(address, peer)| Some((address, peer?))).collect()
}

/// The token of the two nodes with these addresses in the overlay. It tells nothing of another pair's.
pub(crate) fn token(key: &[u8; 32], a: Ipv4Addr, b: Ipv4Addr) -> u64 {
    let hash = Sha256::digest([&key[..], &a.min(b).octets(), &a.max(b).octets()].concat());
    plain_packets::token(hash.iter().take(8).fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

/// The payload of a probe with an inner packet of this size. That has a valid header, for network cards
/// that look at it, and a protocol for experiments (RFC 3692).
pub(crate) fn probe(token: u64, size: u16) -> Vec<u8> {
    let (size, version, protocol) = (size.max(20), 0x4500_u16, 0x01fd);
    let (sum, carry) = size.overflowing_add(version + protocol);
    let words = [version, size, 0, 0, protocol, !(sum + u16::from(carry))];
    let mut inner = words.map(u16::to_be_bytes).concat();
    inner.resize(size.into(), 0);
    Header::new(PROBE, 0, token, [8, 0]).datagram(&inner)
}

/// What to do about a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    /// Open it, or keep it open, for the time of a lease.
    Open,
    Close,
    /// Send a probe as long as the longest packet.
    LongProbe,
    ShortProbe,
    /// Send the peer something through the tunnel, whose engine then finds out whether it is alive.
    AskTunnel,
    /// Send TCP segments whose checksums and segmentation are left to the network card.
    Segments(Round),
}

/// Why a path stays closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    /// Probes get no answer.
    Unreachable,
    Offloads(OffloadFault),
}

impl Obstacle {
    /// The reason and its fix. `size` is the length of the uplink's longest packet.
    pub(crate) fn remedy(self, uplink: &str, port: u16, size: u32) -> String {
        let card = |packets: &str, features: &str| {
            format!(
                "{packets} inside VXLAN are lost or damaged: run `ethtool -K {uplink} {features}` \
                 on the sending node, or check the receiver's network card and firewalls in between"
            )
        };
        match self {
            Obstacle::Unreachable => format!(
                "probes get no response: allow packets of {size} bytes on {uplink} to port \
                 {port}/udp in both directions"
            ),
            Obstacle::Offloads(OffloadFault::NoResponse) => {
                "the other node does not confirm test packets: check that its daemon is running"
                    .to_owned()
            }
            Obstacle::Offloads(OffloadFault::Checksum) => card("TCP segments", "tx off"),
            Obstacle::Offloads(OffloadFault::Segmentation) => {
                card("large TCP packets", "tx-udp_tnl-segmentation off")
            }
        }
    }
}

/// Decides about one path. It opens only while probes are answered and TCP with offloads arrives intact.
#[derive(Debug, Default)]
pub(crate) struct PathMonitor {
    prober: Prober,
    offloads: OffloadCheck,
}

impl PathMonitor {
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        match self.offloads.state() {
            _ if self.prober.has_failed() => Some(Obstacle::Unreachable),
            OffloadState::Failed(fault) => Some(Obstacle::Offloads(fault)),
            OffloadState::Untested | OffloadState::Passed => None,
        }
    }

    /// The daemon was delayed, so answers may be too old to prove anything.
    pub(crate) fn handle_delay(&mut self) {
        self.prober = Prober::default();
    }

    pub(crate) fn handle_receipt(&mut self, receipt: Receipt) {
        self.offloads.handle_receipt(receipt);
    }

    pub(crate) fn handle_tick(&mut self, now: PlainReading, round_trip: Duration) -> Vec<Command> {
        let before = self.offloads.state();
        let round = if self.prober.has_failed() {
            // The peer may come back with another card or version.
            self.offloads = OffloadCheck::default();
            None
        } else {
            self.offloads.handle_tick(now, distance(round_trip))
        };
        let state = self.offloads.state();
        if state == OffloadState::Passed && state != before {
            // A new prober sends at once, and its answer opens the path.
            self.prober = Prober::default();
        }
        let mut commands = self.prober.handle_tick(now, round_trip);
        commands.retain(|command| *command != Command::Open || state == OffloadState::Passed);
        // An untested path keeps the lease that the previous daemon gave it.
        if now.is_open && matches!(state, OffloadState::Failed(_)) {
            commands.push(Command::Close);
        }
        commands.extend(round.map(Command::Segments));
        commands
    }
}

/// Ticks in two round trips.
fn distance(round_trip: Duration) -> u32 {
    (2 * round_trip.as_millis() / TICK.as_millis()) as u32
}

/// The probing of one path.
#[derive(Debug, Default)]
struct Prober {
    last: Option<PlainReading>,
    /// Ticks until the next regular probe, and the bytes that had been sent at the last one.
    due_in: u32,
    sent_before: u64,
    /// Ticks since the first probe without an answer.
    waited: Option<u32>,
}

impl Prober {
    /// Whether probes have gone unanswered for seconds.
    fn has_failed(&self) -> bool {
        self.waited.is_some_and(|ticks| ticks >= REPORT_AFTER)
    }

    fn handle_tick(&mut self, now: PlainReading, round_trip: Duration) -> Vec<Command> {
        let last = self.last.replace(now).unwrap_or(now);
        let far = distance(round_trip);
        let (mut commands, mut is_open) = (Vec::new(), now.is_open);
        self.waited = self.waited.map(|ticks| ticks.saturating_add(1));
        if now.answers != last.answers {
            (self.waited, is_open) = (None, true);
            commands.push(Command::Open);
        } else if let Some(late) = self.waited.and_then(|ticks| ticks.checked_sub(far)) {
            // The engine overlooks a single packet if one has come since its last check.
            if (1..=CLOSE_AFTER).contains(&late) {
                commands.push(Command::AskTunnel);
            }
            if is_open && late >= CLOSE_AFTER {
                is_open = false;
                commands.push(Command::Close);
            }
        }
        self.due_in = self.due_in.saturating_sub(1);
        let probe = if is_open && self.waited.is_some() {
            Some(Command::LongProbe)
        } else if self.due_in == 0 {
            let is_idle = is_open && now.sent == self.sent_before;
            (self.due_in, self.sent_before) = (PROBE_EVERY, now.sent);
            Some(if is_idle { Command::ShortProbe } else { Command::LongProbe })
        } else {
            let is_one_way = is_open && now.sent != last.sent && now.received == last.received;
            is_one_way.then_some(Command::ShortProbe)
        };
        self.waited = self.waited.or(probe.map(|_| 0));
        commands.extend(probe);
        commands
    }
}
