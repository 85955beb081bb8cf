//! Runs the searches' timers, and picks the paths to challenge.

use super::{Command, Finder};
use crate::{Link, Member, Path, message::Kind, path::Rank, search::Due};
use std::{
    ops::Bound::{Excluded, Unbounded},
    time::{Duration, Instant},
};

/// Keeps a path open. Many routers forget a UDP flow after 30 s.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// After its router has changed its address, an idle node is unreachable for this long.
const ANCHOR_HEARTBEAT: Duration = Duration::from_secs(2);
/// Relays that a round tries besides the anchors. Later rounds try the next ones.
const OTHER_RELAYS: usize = 2;
/// The round from which UDP may be blocked.
const DIAL_ROUND: usize = 3;
const DIAL_INTERVAL: Duration = Duration::from_secs(1);

impl Finder {
    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        let due = self.timers.iter().take_while(|timer| timer.due <= now);
        let due: Vec<Member> = due.map(|timer| timer.peer).collect();
        for member in due {
            self.advance(member, now);
            self.settle(member, now);
        }
    }

    /// Looks for better paths now, because the network may have changed.
    pub fn hurry(&mut self, now: Instant) {
        for member in self.searching() {
            if let Some(search) = self.peers.get_mut(&member).and_then(|peer| peer.search.as_mut())
            {
                search.hurry(now);
            }
            self.settle(member, now);
        }
    }

    pub(super) fn heartbeat(&self, member: Member) -> Duration {
        let proof = self.peers.get(&member).and_then(|peer| peer.proof());
        let is_hidden = proof.is_some_and(|proof| !proof.is_listed);
        if is_hidden && self.anchors.contains(&member) { ANCHOR_HEARTBEAT } else { HEARTBEAT }
    }

    fn advance(&mut self, member: Member, now: Instant) {
        let heartbeat = self.heartbeat(member);
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let Some(search) = &mut peer.search else { return };
        match search.poll(heartbeat, now) {
            Due::Nothing => {}
            Due::Heartbeat => {
                let path = peer.path();
                self.challenge(member, path, Kind::Ping, now);
            }
            Due::Round(round) => {
                let paths = self.paths_to_try(member);
                self.challenge_all(member, &paths, Kind::Ping, now);
                if round >= DIAL_ROUND {
                    self.try_streams(member, round, now);
                }
            }
            Due::Finished => {
                tracing::debug!(peer = %member, "the search for a path has finished");
                if search.current().is_some() {
                    peer.learned = peer.config.endpoint;
                }
                peer.search = None;
            }
        }
    }

    fn paths_to_try(&mut self, member: Member) -> Vec<Path> {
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
        if search.wants(Rank::Relayed) && search.has_seen_failure() {
            paths.extend(self.next_relays(member).into_iter().map(Path::Relay));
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

    fn try_streams(&mut self, member: Member, round: usize, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let Some(search) = &peer.search else { return };
        if !search.wants(Rank::Stream) || !search.has_seen_failure() {
            return;
        }
        let addresses = &peer.config.options.stream_addresses;
        if !addresses.is_empty() && peer.last_dial.is_none_or(|last| now >= last + DIAL_INTERVAL) {
            tracing::debug!(peer = %member, reason = "no response over UDP", "trying TLS");
            peer.last_dial = Some(now);
            self.commands.push_back(Command::Dial(member, addresses.clone()));
        }
        // No relay has helped, so the links to the relays may be broken too.
        if round == DIAL_ROUND && !search.is_working() && !self.anchors.contains(&member) {
            for anchor in self.anchors.clone() {
                self.handle_silence(anchor, now);
            }
        }
    }
}
