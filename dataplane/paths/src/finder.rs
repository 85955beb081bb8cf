//! The paths to all peers.

mod challenges;
mod choice;
mod relay;
mod rounds;
#[cfg(test)]
mod tests;

use crate::{
    Link, Member, PairKey, Path, PathStatus, PeerConfig, Route, StreamId,
    message::{self, Kind},
    path::Rank,
    peer::Peer,
    rate_limit::RateLimit,
    search::Proof,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// Managers to which every node keeps a path open. All nodes pick the same ones, so that any two
/// nodes have a relay in common.
const ANCHORS: usize = 3;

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

/// Finds paths. It sends nothing to a peer that responds at its advertised endpoint.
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
    /// One entry for each search.
    timers: BTreeSet<Timer>,
    commands: VecDeque<Command>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    due: Instant,
    peer: Member,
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
        self.timers.retain(|timer| {
            self.peers.get(&timer.peer).is_some_and(|peer| peer.timer == Some(timer.due))
        });
        let configs = self.peers.values().map(|peer| &peer.config);
        let mut managers: Vec<&PeerConfig> =
            configs.filter(|config| !config.options.stream_addresses.is_empty()).collect();
        managers.sort_by_key(|config| !config.options.relays);
        self.anchors = managers.iter().take(ANCHORS).map(|config| config.member).collect();
        for member in self.searching() {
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
        peer.wake("the engine was replaced", now).adopt(proof, now);
        peer.last_retry = Some(now);
        self.settle(member, now);
    }

    /// The peer has not responded to WireGuard in time. Repeat the call at least twice a second
    /// while that lasts.
    pub fn handle_silence(&mut self, member: Member, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        peer.wake("the peer does not respond", now).handle_silence(now);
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

    /// When [`Finder::handle_timeout`] is due. None while no peer needs help.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|timer| timer.due)
    }

    fn searching(&self) -> Vec<Member> {
        self.timers.iter().map(|timer| timer.peer).collect()
    }

    fn key(&self, member: Member) -> Option<&PairKey> {
        let peer = self.peers.get(&member)?;
        peer.key.get_or_init(|| (self.node.key_with)(&peer.config.public_key)).as_ref()
    }
}
