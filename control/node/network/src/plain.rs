//! Which peers share a trusted subnet with this node, and when their paths are probed. Pure.
#[cfg(test)]
mod tests;

use sha2::{Digest as _, Sha256};
use shoal_lb::{
    PlainReading,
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
}

/// The probing of one path.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    last: Option<PlainReading>,
    /// Ticks until the next regular probe, and the bytes that had been sent at the last one.
    due_in: u32,
    sent_before: u64,
    /// Ticks since the first probe without an answer.
    waited: Option<u32>,
}

impl Prober {
    /// Whether probes have gone unanswered for seconds.
    pub(crate) fn has_failed(&self) -> bool {
        self.waited.is_some_and(|ticks| ticks >= REPORT_AFTER)
    }

    pub(crate) fn handle_tick(&mut self, now: PlainReading, round_trip: Duration) -> Vec<Command> {
        let last = self.last.replace(now).unwrap_or(now);
        let far = (2 * round_trip.as_millis() / TICK.as_millis()) as u32;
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
