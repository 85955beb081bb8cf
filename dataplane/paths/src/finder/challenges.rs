//! Sends challenges, responds to them, and turns pongs into proofs.

use super::{Command, Finder, Rejection};
use crate::{
    Link, Member, Path,
    message::{Challenge, Kind, Message},
    path::Rank,
    search::Proof,
};
use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    net::SocketAddr,
    time::{Duration, Instant},
};

/// A later pong proves nothing.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(30);
/// A later pong does not replace a path that was proven since. It may be a copy.
const FRESH: Duration = Duration::from_secs(3);
/// A peer's datagrams make this node test its paths at most once in this time, after a burst.
const REACTION_INTERVAL: Duration = Duration::from_millis(25);
const SLOW_REACTION_INTERVAL: Duration = Duration::from_millis(125);

impl Finder {
    /// Returns the sender.
    pub(super) fn handle_message(
        &mut self,
        path: Path,
        is_over_stream: bool,
        datagram: &[u8],
        now: Instant,
    ) -> Result<Member, Rejection> {
        let message = Message::parse(datagram).ok_or(Rejection::Malformed)?;
        let sender = message.sender;
        // A peer in another LAN may have this node's own private address.
        if sender == self.own && message.challenge.run == self.node.run {
            return Ok(sender);
        }
        if !self.key(sender).is_some_and(|key| Message::is_authentic(datagram, key)) {
            return Err(Rejection::NotAuthentic);
        }
        match message.kind {
            Kind::Ping | Kind::Check => self.handle_challenge(path, &message, now)?,
            Kind::Pong => self.handle_pong(path, is_over_stream, &message, now)?,
        }
        self.settle(sender, now);
        Ok(sender)
    }

    fn handle_challenge(
        &mut self,
        path: Path,
        message: &Message,
        now: Instant,
    ) -> Result<(), Rejection> {
        let peer = self.peers.get_mut(&message.sender).ok_or(Rejection::NotAuthentic)?;
        if !peer.replays.admit(message.challenge) {
            return Err(Rejection::Replayed);
        }
        peer.public = message.public;
        let is_expected = match &peer.search {
            Some(search) => search.is_working() && peer.link().map(Path::Link) == Some(path),
            None => message.is_listed && peer.path() == path,
        };
        // A dormant search gets no pongs, so the peer's heartbeats keep its connection open.
        if let Path::Link(Link::Stream(stream)) = path
            && peer.streams.contains(&stream)
        {
            self.commands.push_back(Command::KeepStream(stream));
        }
        self.send(message.sender, path, Kind::Pong, message.challenge);
        if message.kind == Kind::Ping && !is_expected {
            self.test_path(message.sender, path, now);
        }
        Ok(())
    }

    /// The peer seems to use this path. Tests it against the current one.
    pub(super) fn test_path(&mut self, member: Member, path: Path, now: Instant) {
        if !self.may_react(member, now) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&member) else { return };
        // A late node reads several rounds at once, and need not test for each.
        let is_slow = self.node.budget.slowdown().max(peer.slowdown(now)) > 1;
        let interval = if is_slow { SLOW_REACTION_INTERVAL } else { REACTION_INTERVAL };
        if !peer.reactions.spend(interval, now) {
            return;
        }
        peer.wake("the peer uses another path", now);
        let mut paths = vec![peer.path(), path];
        if matches!(path, Path::Relay(_)) {
            // The peer has just sent to this node's addresses, which has opened its router.
            paths.extend(peer.candidates().into_iter().map(Link::Udp).map(Path::Link));
        }
        self.challenge_all(member, &paths, Kind::Check, now);
        self.settle(member, now);
    }

    fn handle_pong(
        &mut self,
        path: Path,
        is_over_stream: bool,
        message: &Message,
        now: Instant,
    ) -> Result<(), Rejection> {
        let challenge = message.challenge;
        let is_own = challenge.run == self.node.run && challenge.time <= self.last_challenge;
        if !is_own || challenge.path != self.hash(path, challenge.time) {
            return Err(Rejection::Replayed);
        }
        let sent = self.started + Duration::from_nanos(challenge.time);
        let round_trip = now.saturating_duration_since(sent);
        let peer = self.peers.get_mut(&message.sender).ok_or(Rejection::NotAuthentic)?;
        let is_outdated = peer.proof().is_some_and(|proof| proof.path != path && proof.sent > sent);
        if round_trip > MAX_ROUND_TRIP || round_trip > FRESH && is_outdated {
            return Err(Rejection::Replayed);
        }
        peer.public = message.public;
        let rank = match path {
            Path::Link(Link::Udp(address)) => {
                peer.add_address(address);
                peer.rank_of(address)
            }
            Path::Link(Link::Stream(stream)) => {
                self.commands.push_back(Command::KeepStream(stream));
                self.commands.extend(peer.add_stream(stream).map(Command::CloseStream));
                Rank::Stream
            }
            Path::Relay(_) if is_over_stream => Rank::RelayedStream,
            Path::Relay(_) => Rank::Relayed,
        };
        let proof = Proof { path, rank, sent, round_trip, is_listed: message.is_listed };
        if rank < Rank::Relayed && peer.last_pong.is_none_or(|last| last.sent < sent) {
            peer.last_pong = Some(proof);
        }
        let is_relayed = matches!(path, Path::Relay(_));
        if !is_relayed {
            peer.dials = 0;
        }
        if peer.search.is_none() && (is_relayed || proof.is_ordinary() && peer.path() == path) {
            // The search has finished, and this is no reason for another one.
            return Ok(());
        }
        let search = peer.wake("the peer responded late", now);
        search.handle_proof(proof, now);
        let is_awaited = search.is_silent(now) && peer.path() == path;
        self.settle(message.sender, now);
        if is_awaited {
            self.retry(message.sender, round_trip, now);
        }
        if let Some(seen) = message.seen
            && !message.is_listed
        {
            self.handle_own_address(message.sender, seen, now);
        }
        Ok(())
    }

    /// A peer sees this node at an address that the managers do not list.
    fn handle_own_address(&mut self, witness: Member, seen: SocketAddr, now: Instant) {
        // A worker could lie, and IPv6 is hardly ever translated.
        let has_ipv4 = self.public.is_some_and(|public| public.is_ipv4());
        if !self.anchors.contains(&witness) || seen.is_ipv6() && has_ipv4 {
            return;
        }
        let Some(peer) = self.peers.get_mut(&witness) else { return };
        // Some routers show each anchor another port, which is no change.
        if peer.sees.replace(seen) == Some(seen) || self.public.replace(seen) == Some(seen) {
            return;
        }
        tracing::debug!(%seen, %witness, "this node has a new address outside its router");
        self.restart_rounds(now);
    }

    /// Challenges each of the paths once.
    pub(super) fn challenge_all(
        &mut self,
        member: Member,
        paths: &[Path],
        kind: Kind,
        now: Instant,
    ) {
        for (at, path) in paths.iter().enumerate() {
            if !paths[..at].contains(path) {
                self.challenge(member, *path, kind, now);
            }
        }
    }

    pub(super) fn challenge(&mut self, member: Member, path: Path, kind: Kind, now: Instant) {
        let elapsed = now.saturating_duration_since(self.started).as_nanos() as u64;
        let time = elapsed.max(self.last_challenge + 1);
        self.last_challenge = time;
        let challenge = Challenge { run: self.node.run, time, path: self.hash(path, time) };
        self.send(member, path, kind, challenge);
        self.charge(1, now);
        if let Some(search) = self.search_mut(member) {
            search.handle_challenge_sent(path, now);
        }
    }

    fn send(&mut self, member: Member, path: Path, kind: Kind, challenge: Challenge) {
        let Some(peer) = self.peers.get(&member) else { return };
        let Some(key) = self.key(member) else { return };
        let Some(route) = self.route(member, path) else { return };
        let seen = match path {
            Path::Link(Link::Udp(address)) => Some(address),
            _ => None,
        };
        let is_listed = seen.is_some_and(|address| peer.rank_of(address) < Rank::Translated)
            || peer.proof().is_some_and(|proof| proof.rank == Rank::Advertised);
        let message =
            Message { kind, sender: self.own, is_listed, challenge, seen, public: self.public };
        self.commands.push_back(Command::Send(route, message.seal(key)));
    }

    pub(super) fn hash(&self, subject: impl Hash, time: u64) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.node.secret.hash(&mut hasher);
        subject.hash(&mut hasher);
        time.hash(&mut hasher);
        hasher.finish()
    }
}
