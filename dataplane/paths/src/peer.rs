//! What this node knows about the addresses of one peer.

use crate::{
    Budget, Link, Member, PairKey, Path, PathStatus, Route, StreamId,
    finder::turns::{Timer, Turn},
    path::Rank,
    rate_limit::RateLimit,
    replay::ReplayFilter,
    search::{Proof, Search},
};
use std::{
    cell::OnceCell,
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// Proven addresses that are remembered for each peer. The oldest is forgotten.
const MAX_ADDRESSES: usize = 4;
/// Connections with each peer, since both nodes may dial at once. The oldest is closed.
const MAX_STREAMS: usize = 2;
/// Further endpoints that are tried for each peer. The rest are ignored.
const MAX_OTHER_ENDPOINTS: usize = 3;
/// A peer whose round trip is a multiple of this counts as overloaded by that factor.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(250);
/// How long a pong says something about the peer's load.
const LOAD_MEMORY: Duration = Duration::from_secs(30);

/// The alternatives to a peer's advertised endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathOptions {
    /// Its endpoints in the other address family.
    pub other_endpoints: Vec<SocketAddr>,
    /// Where it accepts datagrams over TLS. Only managers do.
    pub stream_addresses: Vec<SocketAddr>,
    /// Whether it forwards datagrams between other members.
    pub relays: bool,
}

/// What the managers say about a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConfig {
    /// Its overlay address.
    pub member: Member,
    /// Its WireGuard public key.
    pub public_key: [u8; 32],
    /// Its advertised endpoint.
    pub endpoint: SocketAddr,
    /// The alternatives.
    pub options: PathOptions,
}

/// What the engine was last told to use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Announced {
    pub(crate) route: Route,
    pub(crate) status: PathStatus,
}

pub(crate) struct Peer {
    pub(crate) config: PeerConfig,
    /// Derived on first use, since most peers never need it.
    pub(crate) key: OnceCell<Option<PairKey>>,
    /// The endpoint that WireGuard uses without a search.
    pub(crate) learned: SocketAddr,
    /// Its address outside its router, as it reports.
    pub(crate) public: Option<SocketAddr>,
    /// This node's translated address, as the peer last saw it.
    pub(crate) sees: Option<SocketAddr>,
    addresses: VecDeque<SocketAddr>,
    pub(crate) streams: VecDeque<StreamId>,
    pub(crate) search: Option<Box<Search>>,
    pub(crate) announced: Option<Announced>,
    /// Its entries in the finder's timers and queue.
    pub(crate) timer: Option<Timer>,
    pub(crate) turn: Option<Turn>,
    /// The last pong that came directly over UDP.
    pub(crate) last_pong: Option<Proof>,
    /// Dials since the peer last responded without a relay.
    pub(crate) dials: u32,
    pub(crate) next_dial: Option<Instant>,
    pub(crate) last_retry: Option<Instant>,
    pub(crate) replays: ReplayFilter,
    pub(crate) reactions: RateLimit,
    pub(crate) relayed: RateLimit,
}

impl Peer {
    pub(crate) fn new(config: PeerConfig) -> Peer {
        Peer {
            key: OnceCell::new(),
            learned: config.endpoint,
            public: None,
            sees: None,
            addresses: VecDeque::new(),
            streams: VecDeque::new(),
            search: None,
            announced: None,
            timer: None,
            turn: None,
            last_pong: None,
            dials: 0,
            next_dial: None,
            last_retry: None,
            replays: ReplayFilter::default(),
            reactions: RateLimit::default(),
            relayed: RateLimit::default(),
            config,
        }
    }

    /// Returns the search, and begins one if there is none.
    pub(crate) fn wake(&mut self, reason: &'static str, now: Instant) -> &mut Search {
        self.search.get_or_insert_with(|| {
            tracing::debug!(peer = %self.config.member, reason, "searching for a path");
            Box::new(Search::new(now))
        })
    }

    /// How many times slower than a healthy node the peer has recently responded.
    pub(crate) fn slowdown(&self, now: Instant) -> u32 {
        let recent = self.last_pong.filter(|pong| now < pong.sent + pong.round_trip + LOAD_MEMORY);
        let factor = recent.map_or(1.0, |pong| pong.round_trip.div_duration_f64(SLOW_ROUND_TRIP));
        (factor as u32).clamp(1, Budget::MAX_SLOWDOWN)
    }

    pub(crate) fn proof(&self) -> Option<Proof> {
        self.search.as_ref()?.current()
    }

    /// The path that traffic takes.
    pub(crate) fn path(&self) -> Path {
        self.proof().map_or(Path::Link(Link::Udp(self.learned)), |proof| proof.path)
    }

    /// None if the peer is reached through a relay. Paths never have two relays.
    pub(crate) fn link(&self) -> Option<Link> {
        match self.path() {
            Path::Link(link) => Some(link),
            Path::Relay(_) => None,
        }
    }

    pub(crate) fn can_relay(&self) -> bool {
        self.config.options.relays
            && self.link().is_some()
            && self.search.as_deref().is_none_or(Search::is_working)
    }

    pub(crate) fn rank_of(&self, address: SocketAddr) -> Rank {
        if address == self.config.endpoint {
            Rank::Advertised
        } else if self.config.options.other_endpoints.contains(&address) {
            Rank::OtherFamily
        } else {
            Rank::Translated
        }
    }

    /// The addresses at which the peer may respond.
    pub(crate) fn candidates(&self) -> Vec<SocketAddr> {
        let mut all = vec![self.config.endpoint];
        let others = self.config.options.other_endpoints.iter().take(MAX_OTHER_ENDPOINTS);
        for address in others.chain(&self.public).chain([&self.learned]) {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }

    /// Whether the peer has shown that it is at the other end of the link.
    pub(crate) fn is_at(&self, link: Link) -> bool {
        match link {
            Link::Udp(address) => address == self.learned || self.addresses.contains(&address),
            Link::Stream(stream) => self.streams.contains(&stream),
        }
    }

    pub(crate) fn add_address(&mut self, address: SocketAddr) {
        self.addresses.retain(|known| *known != address);
        self.addresses.push_front(address);
        self.addresses.truncate(MAX_ADDRESSES);
    }

    /// Returns the connection that has to make room.
    pub(crate) fn add_stream(&mut self, stream: StreamId) -> Option<StreamId> {
        self.streams.retain(|known| *known != stream);
        self.streams.push_front(stream);
        self.streams.remove(MAX_STREAMS)
    }
}
