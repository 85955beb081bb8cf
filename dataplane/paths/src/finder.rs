//! The paths to all peers.

mod challenges;
mod choice;
mod relay;
mod rounds;
#[cfg(test)]
mod tests;
pub(crate) mod turns;

use crate::{
    Budget, Link, Member, PairKey, Path, PathStatus, PeerConfig, Priority, Route, StreamId,
    choose_anchors,
    message::{self, Kind},
    path::Rank,
    peer::Peer,
    rate_limit::RateLimit,
    search::{Proof, Search},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use turns::{Timer, Turn};

type KeyWith = dyn Fn(&[u8; 32]) -> Option<PairKey> + Send;

/// What the finder needs from its node.
pub struct LocalNode {
    /// The overlay's UDP port.
    pub port: u16,
    /// A random number that identifies this run to peers.
    pub run: u64,
    /// A random number that stays secret.
    pub secret: u128,
    /// Derives the key that is shared with the owner of a public key.
    pub key_with: Box<KeyWith>,
    /// Whether the host has a route to an address.
    pub has_route: fn(SocketAddr) -> bool,
    /// Limits challenges and dials. Pongs are free, since the challenger has paid.
    pub budget: Arc<Budget>,
}

/// What the engine has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Send a datagram.
    Send(Route, Vec<u8>),
    /// Send the peer's traffic this way, wherever its own datagrams come from.
    Use(Member, Route, PathStatus),
    /// Send the peer's traffic to this endpoint, and follow the peer as WireGuard does.
    Release(Member, SocketAddr),
    /// The path works, so repeat the handshake or request that the peer has not responded to.
    Retry(Member),
    /// Connect to one of these addresses, and call [`Finder::handle_stream_opened`].
    Dial(Member, Vec<SocketAddr>),
    /// A member has responded on this connection, so keep it open.
    KeepStream(StreamId),
    /// Close the connection.
    CloseStream(StreamId),
}

/// What to do with a datagram's payload, which follows [`FRAME_HEADER`](crate::FRAME_HEADER) bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing: it was for the finder. The member is the node at the other end of the link.
    Consumed(Member),
    /// Give it to WireGuard. The relay says that it comes from this member.
    Deliver(Member),
    /// Send it on.
    Forward(Route),
}

/// Why a datagram was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// It is not a valid message or frame.
    Malformed,
    /// The sender is not a member, or the datagram was meant for another node with this address.
    NotAuthentic,
    /// It has arrived before, is too old, or took another path than its challenge.
    Replayed,
    /// Relaying is off, the sender is not proven, or this node has no link to the destination.
    RelayDenied,
    /// The sender, or all senders together, exceed the relay's rate.
    RelayLimit,
}

/// Finds paths. It sends nothing to a peer that responds at its advertised endpoint, and only
/// responds to a peer that this node has not needed for three minutes.
///
/// Give it input with the `set_*` and `handle_*` methods. Afterwards, drain [`Finder::poll_command`],
/// and call [`Finder::handle_timeout`] at the time that [`Finder::poll_timeout`] returns.
pub struct Finder {
    node: LocalNode,
    own: Member,
    started: Instant,
    /// The time in the last challenge.
    last_challenge: u64,
    peers: BTreeMap<Member, Peer>,
    anchors: Vec<Member>,
    /// The last member that was tried as a relay, apart from the anchors.
    last_relay: Member,
    /// This node's address outside its router.
    public: Option<SocketAddr>,
    relays: bool,
    relayed: RateLimit,
    /// At most one entry for each search.
    timers: BTreeSet<Timer>,
    turns: BTreeSet<Turn>,
    /// No turn begins before this time.
    paused_until: Instant,
    commands: VecDeque<Command>,
}

impl Finder {
    /// Returns a finder without peers.
    pub fn new(node: LocalNode, now: Instant) -> Finder {
        let nobody = Member([0; 4].into());
        Finder {
            node,
            own: nobody,
            started: now,
            last_challenge: 0,
            peers: BTreeMap::new(),
            anchors: Vec::new(),
            last_relay: nobody,
            public: None,
            relays: true,
            relayed: RateLimit::default(),
            timers: BTreeSet::new(),
            turns: BTreeSet::new(),
            paused_until: now,
            commands: VecDeque::new(),
        }
    }

    /// Replaces the peers. A peer keeps its path unless its key or advertised endpoint has changed.
    pub fn set_peers(&mut self, own: Member, configs: Vec<PeerConfig>, now: Instant) {
        self.own = own;
        let mut before = mem::take(&mut self.peers);
        for config in configs {
            let peer = match before.remove(&config.member) {
                Some(mut peer)
                    if peer.config.public_key == config.public_key
                        && peer.config.endpoint == config.endpoint =>
                {
                    peer.config = config;
                    peer
                }
                Some(_) => {
                    self.commands.push_back(Command::Release(config.member, config.endpoint));
                    Peer::new(config)
                }
                None => Peer::new(config),
            };
            self.peers.insert(peer.config.member, peer);
        }
        self.timers.clear();
        self.turns.clear();
        self.anchors =
            choose_anchors(self.peers.iter().map(|(member, peer)| (*member, &peer.config.options)));
        let searching = self.searching();
        searching.iter().for_each(|member| self.schedule(*member, now));
        for member in searching {
            self.settle(member, now);
        }
    }

    /// Sets whether this node forwards datagrams between other members.
    pub fn set_relaying(&mut self, relays: bool) {
        self.relays = relays;
    }

    /// The peers that must always be able to reach this node, even through a stateful firewall.
    pub fn anchors(&self) -> &[Member] {
        &self.anchors
    }

    /// Continues on the path that a replaced engine has proven.
    pub fn set_path(&mut self, member: Member, path: Path, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let mut rank = Rank::Relayed;
        if let Path::Link(Link::Udp(address)) = path {
            peer.learned = address;
            rank = peer.rank_of(address);
        }
        let proof = Proof { path, rank, sent: now, round_trip: Duration::ZERO, is_listed: false };
        let search = peer.wake("the engine was replaced", now);
        search.handle_demand(Priority::Background, now);
        search.adopt(proof, now);
        peer.last_retry = Some(now);
        self.settle(member, now);
    }

    /// Traffic has used the peer's chosen path. Call it for the first packet after a pause, and then
    /// every few seconds.
    pub fn handle_traffic(&mut self, member: Member, now: Instant) {
        let Some(search) = self.search_mut(member) else { return };
        search.handle_demand(Priority::Upkeep, now);
        self.schedule(member, now);
    }

    /// Traffic waits for a peer that has not responded to WireGuard in time. Repeat the call at least
    /// twice a second while that lasts.
    pub fn handle_silence(&mut self, member: Member, now: Instant) {
        self.search_for_silent(member, Priority::Waiting, now);
    }

    /// Like [`Finder::handle_silence`], for a peer for which no traffic waits.
    pub fn handle_idle_silence(&mut self, member: Member, now: Instant) {
        self.search_for_silent(member, Priority::Background, now);
    }

    fn search_for_silent(&mut self, member: Member, priority: Priority, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let search = peer.wake("the peer does not respond", now);
        search.handle_demand(priority, now);
        search.handle_silence(now);
        self.settle(member, now);
    }

    /// An authentic WireGuard message has come from another address than the one before.
    pub fn handle_source(&mut self, member: Member, address: SocketAddr, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let link = Link::Udp(address);
        let is_known = peer.is_at(link) || address == peer.config.endpoint;
        let is_unused = peer.proof().is_some_and(|proof| proof.path != Path::Link(link));
        peer.learned = address;
        if is_unused || !is_known {
            peer.wake("the peer has another address", now).handle_demand(Priority::Background, now);
            self.test_path(member, Path::Link(link), now);
        }
        self.settle(member, now);
        self.settle_relayed_by(member, now);
    }

    /// A [`Command::Dial`] has succeeded.
    pub fn handle_stream_opened(&mut self, member: Member, stream: StreamId, now: Instant) {
        self.challenge(member, Path::Link(Link::Stream(stream)), Kind::Ping, now);
    }

    /// The member that has proven to be at the other end of a connection.
    pub fn owner(&self, stream: StreamId) -> Option<Member> {
        let peer = self.peers.values().find(|peer| peer.streams.contains(&stream))?;
        Some(peer.config.member)
    }

    /// A connection has ended, whichever node opened it.
    pub fn handle_stream_closed(&mut self, stream: StreamId, now: Instant) {
        let Some(member) = self.owner(stream) else { return };
        let Some(peer) = self.peers.get_mut(&member) else { return };
        peer.streams.retain(|open| *open != stream);
        if let Some(search) = &mut peer.search {
            search.handle_path_gone(Path::Link(Link::Stream(stream)), now);
        }
        self.settle(member, now);
    }

    /// Handles a datagram that [is for the finder](crate::is_for_finder).
    ///
    /// # Errors
    /// When the datagram is dropped. There may still be commands.
    pub fn handle_datagram(
        &mut self,
        link: Link,
        datagram: &[u8],
        now: Instant,
    ) -> Result<Verdict, Rejection> {
        if datagram.first() != Some(&message::TYPE) {
            return self.handle_frame(link, datagram, now);
        }
        let is_over_stream = matches!(link, Link::Stream(_));
        self.handle_message(Path::Link(link), is_over_stream, datagram, now).map(Verdict::Consumed)
    }

    /// The next thing to do.
    pub fn poll_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// The peers with a search, including the dormant ones.
    fn searching(&self) -> Vec<Member> {
        let searching = self.peers.values().filter(|peer| peer.search.is_some());
        searching.map(|peer| peer.config.member).collect()
    }

    fn search_mut(&mut self, member: Member) -> Option<&mut Search> {
        self.peers.get_mut(&member)?.search.as_deref_mut()
    }

    fn key(&self, member: Member) -> Option<&PairKey> {
        let peer = self.peers.get(&member)?;
        peer.key.get_or_init(|| (self.node.key_with)(&peer.config.public_key)).as_ref()
    }
}
