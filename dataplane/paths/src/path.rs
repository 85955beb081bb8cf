//! The ways in which a datagram can reach another node.

use crate::FrameHeader;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

/// A node of the cluster, identified by its overlay address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member(pub Ipv4Addr);

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A TLS connection that carries datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// How a datagram leaves or enters this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Link {
    /// Over UDP, to or from this address.
    Udp(SocketAddr),
    /// Over a TLS connection.
    Stream(StreamId),
}

/// A way to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Path {
    /// The peer is at the other end of the link.
    Link(Link),
    /// This member forwards the datagrams.
    Relay(Member),
}

/// The next node on a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The peer, or its relay.
    pub member: Member,
    /// The link to that node.
    pub link: Link,
}

/// Everything that is needed to send a datagram along a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// Where the datagram goes.
    pub hop: Hop,
    /// What precedes the datagram on a relayed path.
    pub header: Option<FrameHeader>,
}

/// The order of preference, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// The peer's advertised endpoint. Behind a router, that is its LAN address.
    Advertised,
    /// Its endpoint in the other address family.
    OtherFamily,
    /// An address that a router has given it.
    Translated,
    Relayed,
    Stream,
    /// Through a relay, with TLS on at least one side.
    RelayedStream,
}

/// The kind of a path, as operators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathKind {
    /// UDP to a private address.
    Lan,
    /// UDP to any other address.
    Direct,
    /// UDP through another node.
    Relayed,
    /// At least partly over TLS.
    Tls,
}

impl PathKind {
    /// The kind of a UDP path to this address.
    pub fn of_address(address: SocketAddr) -> PathKind {
        let is_private = match address.ip() {
            IpAddr::V4(v4) => v4.is_private() || v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
        };
        if is_private { PathKind::Lan } else { PathKind::Direct }
    }

    /// The name under which it is reported.
    pub fn name(self) -> &'static str {
        match self {
            PathKind::Lan => "lan",
            PathKind::Direct => "direct",
            PathKind::Relayed => "relayed",
            PathKind::Tls => "tls",
        }
    }
}

/// The likely reason why there is no better path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The peer responds only at its router's address.
    PeerBehindNat,
    /// This host has no route to any of the peer's addresses.
    NoRoute,
    /// This node's router changes its port.
    OwnPortChanges,
    /// The peer's router changes its port.
    PeerPortChanges,
    /// None of the peer's addresses responds.
    NoResponse,
    /// UDP does not even reach a relay.
    UdpBlocked,
}

impl Obstacle {
    /// The name under which it is reported.
    pub fn name(self) -> &'static str {
        match self {
            Obstacle::PeerBehindNat => "peer-behind-nat",
            Obstacle::NoRoute => "no-route",
            Obstacle::OwnPortChanges => "own-port-changes",
            Obstacle::PeerPortChanges => "peer-port-changes",
            Obstacle::NoResponse => "no-response",
            Obstacle::UdpBlocked => "udp-blocked",
        }
    }
}

/// A chosen path, for reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathStatus {
    /// Its kind.
    pub kind: PathKind,
    /// The node that forwards its datagrams.
    pub relay: Option<Member>,
    /// Why it is not better.
    pub obstacle: Option<Obstacle>,
}
