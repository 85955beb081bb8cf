//! Picks the paths to challenge, and decides when to try relays and TLS.

use super::{Command, Finder};
use crate::{Link, Member, Path, Priority, message::Kind, path::Rank, search::Due};
use std::{
    ops::Bound::{Excluded, Unbounded},
    time::{Duration, Instant},
};

/// Relays that a round tries besides the anchors. Later rounds try the next ones.
const OTHER_RELAYS: usize = 2;
/// With more searches, or under overload, a round tries only one relay. A challenge through a relay
/// causes about ten packets on three nodes.
const FEW_SEARCHES: usize = 8;
/// The round from which UDP may be blocked.
const DIAL_ROUND: usize = 3;
/// Under overload, relays and TLS wait for this many more rounds. Silence then most likely means a
/// late response, and both would add load.
const PATIENT_ROUNDS: usize = 4;
/// The pause after a dial doubles from the first to the last of these.
const DIAL_PAUSE: Duration = Duration::from_secs(1);
const MAX_DIAL_PAUSE: Duration = Duration::from_secs(8);
/// What the TCP and TLS handshakes are charged.
const PACKETS_PER_DIAL: u32 = 8;

impl Finder {
    /// Looks for better paths now, even to idle peers, because the network may have changed.
    pub fn hurry(&mut self, now: Instant) {
        for search in self.peers.values_mut().filter_map(|peer| peer.search.as_mut()) {
            search.handle_demand(Priority::Background, now);
        }
        self.restart_rounds(now);
    }

    /// Dormant searches stay dormant.
    pub(super) fn restart_rounds(&mut self, now: Instant) {
        for member in self.searching() {
            if let Some(search) = self.search_mut(member) {
                search.hurry(now);
            }
            self.settle(member, now);
        }
    }

    pub(super) fn send_due(&mut self, member: Member, now: Instant) {
        let jitter = self.jitter(member);
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let path = peer.path();
        let has_nat = self.public.is_some() || peer.public.is_some();
        let Some(search) = &mut peer.search else { return };
        let kind = if search.is_needed(now) { Kind::Ping } else { Kind::Check };
        let patience = if search.pace.slowdown > 1 { PATIENT_ROUNDS } else { 0 };
        match search.poll_due(jitter, now) {
            None => {}
            Some(Due::Heartbeat) => self.challenge(member, path, kind, now),
            Some(Due::Round(round)) => {
                let wants_relay = search.wants(Rank::Relayed) && search.has_seen_failure();
                let mut paths = self.paths_to_try(member);
                // Only a challenge through a relay opens a router.
                if wants_relay && (has_nat || round >= patience) {
                    let mut relays = self.next_relays(member);
                    if patience > 0 || self.timers.len() > FEW_SEARCHES {
                        let attempt = if has_nat { round } else { round - patience };
                        relays = Vec::from_iter(relays.into_iter().cycle().nth(attempt));
                    }
                    paths.extend(relays.into_iter().map(Path::Relay));
                }
                self.challenge_all(member, &paths, kind, now);
                if let Some(attempt) = round.checked_sub(DIAL_ROUND + patience) {
                    self.try_streams(member, attempt, now);
                }
            }
        }
    }

    /// A factor from 0.75 to 1, so that searches that began together drift apart.
    fn jitter(&self, member: Member) -> f64 {
        1.0 - self.hash(member, self.last_challenge) as f64 / u64::MAX as f64 / 4.0
    }

    fn paths_to_try(&self, member: Member) -> Vec<Path> {
        let Some(peer) = self.peers.get(&member) else { return Vec::new() };
        let Some(search) = &peer.search else { return Vec::new() };
        let mut paths: Vec<Path> = Vec::new();
        for address in peer.candidates() {
            if search.wants(peer.rank_of(address)) && (self.node.has_route)(address) {
                paths.push(Path::Link(Link::Udp(address)));
            }
        }
        paths.extend(search.current().map(|proof| proof.path));
        if search.wants(Rank::Stream) {
            paths.extend(peer.streams.iter().copied().map(Link::Stream).map(Path::Link));
        }
        paths
    }

    fn next_relays(&mut self, destination: Member) -> Vec<Member> {
        let is_usable = |relay: &Member| {
            *relay != destination && self.peers.get(relay).is_some_and(|peer| peer.can_relay())
        };
        let later = self.peers.range((Excluded(self.last_relay), Unbounded));
        let in_turn = later.chain(self.peers.range(..=self.last_relay)).map(|(relay, _)| *relay);
        let others: Vec<Member> = in_turn
            .filter(|relay| is_usable(relay) && !self.anchors.contains(relay))
            .take(OTHER_RELAYS)
            .collect();
        let mut relays: Vec<Member> = self.anchors.iter().copied().filter(is_usable).collect();
        if let Some(first) = others.first() {
            self.last_relay = *first;
        }
        relays.extend(others);
        relays
    }

    fn try_streams(&mut self, member: Member, attempt: usize, now: Instant) {
        let jitter = self.jitter(member);
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let Some(search) = &peer.search else { return };
        let is_idle = !search.pace.is_anchor && search.demand.priority(now) == Priority::Background;
        // A late pong shows that UDP passes.
        let is_only_slow = peer.slowdown(now) > 1;
        if is_idle || is_only_slow || !search.wants(Rank::Stream) || !search.has_seen_failure() {
            return;
        }
        // No relay has helped, so the links to the relays may be broken too.
        let suspects_anchors = attempt == 0 && !search.is_working() && !search.pace.is_anchor;
        let addresses = &peer.config.options.stream_addresses;
        if !addresses.is_empty() && peer.next_dial.is_none_or(|next| now >= next) {
            tracing::debug!(peer = %member, reason = "no response over UDP", "trying TLS");
            let pause = (DIAL_PAUSE * 2_u32.saturating_pow(peer.dials)).min(MAX_DIAL_PAUSE);
            peer.next_dial = Some(now + pause.mul_f64(jitter));
            peer.dials = peer.dials.saturating_add(1);
            self.commands.push_back(Command::Dial(member, addresses.clone()));
            self.charge(PACKETS_PER_DIAL, now);
        }
        if suspects_anchors {
            for anchor in self.anchors.clone() {
                self.handle_silence(anchor, now);
            }
        }
    }
}
