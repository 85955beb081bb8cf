//! Tells the engine which path a search has chosen, and why it is not better.

use super::{Command, Finder};
use crate::{
    FrameHeader, Hop, Link, Member, Obstacle, Path, PathKind, PathStatus, Route,
    path::Rank,
    peer::{Announced, Peer},
    search::Proof,
};
use std::time::{Duration, Instant};

/// A retry cancels the handshake before it, which needs this time and two round trips to finish.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Finder {
    /// Updates a peer's route and timer. Call it after anything has changed the peer's search.
    pub(super) fn settle(&mut self, member: Member, now: Instant) {
        let chosen = self.chosen(member);
        let Some(peer) = self.peers.get_mut(&member) else { return };
        if let Some(search) = &mut peer.search
            && let Some(proof) = search.current()
            && chosen.is_none()
        {
            search.handle_path_gone(proof.path, now);
        }
        let before = std::mem::replace(&mut peer.announced, chosen);
        let learned = peer.learned;
        self.schedule(member, now);
        if before == chosen {
            return;
        }
        if let Some(Announced { route, status }) = chosen {
            tracing::debug!(
                peer = %member,
                kind = status.kind.name(),
                hop = ?route.hop,
                reason = status.obstacle.map(Obstacle::name),
                "chose a path"
            );
            self.commands.push_back(Command::Use(member, route, status));
            if before.is_none_or(|before| before.route != route) {
                self.retry(member, Duration::ZERO, now);
            }
        } else {
            self.commands.push_back(Command::Release(member, learned));
        }
        self.settle_relayed_by(member, now);
    }

    /// Updates the routes that lead through a peer whose link may have changed.
    pub(super) fn settle_relayed_by(&mut self, relay: Member, now: Instant) {
        // A relayed search is never dormant, so it has a timer.
        for member in Vec::from_iter(self.timers.iter().map(|timer| timer.peer)) {
            if self.peers.get(&member).is_some_and(|peer| peer.path() == Path::Relay(relay)) {
                self.settle(member, now);
            }
        }
    }

    pub(super) fn retry(&mut self, member: Member, round_trip: Duration, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let interval = self.node.budget.stretch(RETRY_INTERVAL) + 2 * round_trip;
        if peer.last_retry.is_none_or(|last| now >= last + interval) {
            peer.last_retry = Some(now);
            self.commands.push_back(Command::Retry(member));
        }
    }

    /// None if the path's relay cannot be used.
    pub(super) fn route(&self, member: Member, path: Path) -> Option<Route> {
        let relay = match path {
            Path::Link(link) => return Some(Route { hop: Hop { member, link }, header: None }),
            Path::Relay(relay) => relay,
        };
        let link = self.peers.get(&relay).filter(|peer| peer.config.options.relays)?.link()?;
        let header = FrameHeader {
            is_to_relay: true,
            sender: self.own,
            other: member,
            is_unfragmented: false,
            is_from_stream: false,
            token: self.key(relay)?.token(),
        };
        Some(Route { hop: Hop { member: relay, link }, header: Some(header) })
    }

    fn chosen(&self, member: Member) -> Option<Announced> {
        let peer = self.peers.get(&member)?;
        let proof = peer.proof()?;
        Some(Announced { route: self.route(member, proof.path)?, status: self.status(peer, proof) })
    }

    fn status(&self, peer: &Peer, proof: Proof) -> PathStatus {
        let kind = match proof.path {
            Path::Link(Link::Udp(address)) => PathKind::of_address(address),
            Path::Relay(_) if proof.rank == Rank::Relayed => PathKind::Relayed,
            Path::Relay(_) | Path::Link(Link::Stream(_)) => PathKind::Tls,
        };
        let relay = match proof.path {
            Path::Relay(relay) => Some(relay),
            Path::Link(_) => None,
        };
        let obstacle = match proof.rank {
            Rank::Advertised | Rank::OtherFamily => None,
            Rank::Translated => Some(Obstacle::PeerBehindNat),
            Rank::Relayed => Some(self.why_relayed(peer)),
            Rank::Stream | Rank::RelayedStream => Some(Obstacle::UdpBlocked),
        };
        PathStatus { kind, relay, obstacle }
    }

    fn why_relayed(&self, peer: &Peer) -> Obstacle {
        if !peer.candidates().into_iter().any(self.node.has_route) {
            Obstacle::NoRoute
        } else if self.public.is_some_and(|public| public.port() != self.node.port) {
            Obstacle::OwnPortChanges
        } else if peer.public.is_some_and(|public| public.port() != peer.config.endpoint.port()) {
            Obstacle::PeerPortChanges
        } else {
            Obstacle::NoResponse
        }
    }
}
