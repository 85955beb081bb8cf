//! Connects the first worker to the [`Finder`], which chooses the paths to peers.

use super::batch::Batch;
use crate::{
    DropReason,
    address::OuterHeader,
    detours::{
        Carrier, Detour, Detours, placeholder,
        stream::{Dial, StreamRead, Streams},
    },
    peers::{PeerTable, session::endpoint::PathEvent},
};
use ring::rand::{SystemRandom, generate};
use shoal_paths::{
    Budget, Command, FRAME_HEADER, Finder, Link, LocalNode, Member, PairKey, Path, PeerConfig,
    Rejection, Route, StreamId, Verdict,
};
use shoal_wireguard::Identity;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Instant};

pub(crate) enum PathMessage {
    /// This node's overlay address, and all peers for which paths are searched.
    SetPeers(Member, Vec<PathPeer>),
    SetRelaying(bool),
    StreamOpened(Member, StreamId),
    StreamRead(StreamRead),
    StreamClosed(StreamId),
}

pub(crate) struct PathPeer {
    pub(crate) number: u32,
    pub(crate) config: PeerConfig,
    /// The path that a replaced engine has chosen.
    pub(crate) inherited: Option<Path>,
}

/// How a datagram has arrived.
#[derive(Clone, Copy)]
pub(crate) enum Arrival {
    Udp(OuterHeader),
    Stream(StreamId),
}

pub(crate) struct Paths {
    finder: Finder,
    /// The peers' numbers in the [`PeerTable`].
    numbers: BTreeMap<Member, u32>,
    /// The header of each peer's last datagram. Routers drop replies from another local address.
    arrivals: BTreeMap<Member, OuterHeader>,
    detours: Detours,
    streams: Arc<Streams>,
}

impl Paths {
    pub(crate) fn new(
        identity: Arc<Identity>,
        port: u16,
        detours: Detours,
        streams: Arc<Streams>,
        budget: Arc<Budget>,
        has_route: fn(SocketAddr) -> bool,
    ) -> Paths {
        let random = || {
            let bytes = generate(&SystemRandom::new()).expect("the kernel has random numbers");
            u128::from_ne_bytes(bytes.expose())
        };
        let node = LocalNode {
            port,
            budget,
            run: random() as u64,
            secret: random(),
            key_with: Box::new(move |peer| identity.shared(peer).map(|key| PairKey::new(&key))),
            has_route,
        };
        let finder = Finder::new(node, Instant::now());
        Paths { finder, numbers: BTreeMap::new(), arrivals: BTreeMap::new(), detours, streams }
    }

    /// Returns datagrams that the caller has to handle.
    pub(crate) fn handle_message(
        &mut self,
        message: PathMessage,
        peers: &mut PeerTable,
        now: Instant,
    ) -> Option<StreamRead> {
        match message {
            PathMessage::SetPeers(own, all) => self.set_peers(own, &all, peers, now),
            PathMessage::SetRelaying(relays) => self.finder.set_relaying(relays),
            PathMessage::StreamOpened(member, stream) => {
                self.finder.handle_stream_opened(member, stream, now);
            }
            PathMessage::StreamClosed(stream) => self.finder.handle_stream_closed(stream, now),
            PathMessage::StreamRead(read) => return Some(read),
        }
        None
    }

    fn set_peers(&mut self, own: Member, all: &[PathPeer], peers: &mut PeerTable, now: Instant) {
        let numbers = all.iter().map(|peer| (peer.config.member, peer.number)).collect();
        for (member, number) in std::mem::replace(&mut self.numbers, numbers) {
            if self.numbers.get(&member) != Some(&number) {
                self.arrivals.remove(&member);
                self.detours.remove(member);
                // The session outlives a change of the peer's overlay address, but its path does not.
                if let Some(session) = peers.session_of(number) {
                    session.forget_path();
                }
            }
        }
        self.finder.set_peers(own, all.iter().map(|peer| peer.config.clone()).collect(), now);
        for peer in all {
            if let Some(path) = peer.inherited {
                self.finder.set_path(peer.config.member, path, now);
            }
            if let Some(session) = peers.session_of(peer.number) {
                session.set_anchor(self.finder.anchors().contains(&peer.config.member));
            }
        }
    }

    /// Returns the origin if the datagram holds a relayed WireGuard message for this node.
    pub(crate) fn handle_datagram(
        &mut self,
        arrival: Arrival,
        datagram: &[u8],
        out: &mut Batch,
        unfragmented: &mut Batch,
        now: Instant,
    ) -> Result<Option<Member>, DropReason> {
        let link = match arrival {
            Arrival::Udp(from) => Link::Udp(from.peer),
            Arrival::Stream(stream) => Link::Stream(stream),
        };
        match self.finder.handle_datagram(link, datagram, now).map_err(reason)? {
            Verdict::Deliver(origin) => return Ok(Some(origin)),
            Verdict::Consumed(neighbour) => {
                if let Arrival::Udp(from) = arrival {
                    self.arrivals.insert(neighbour, from);
                }
            }
            Verdict::Forward(route) => {
                let is_probe = route.header.is_some_and(|header| header.is_unfragmented);
                let batch = if is_probe { unfragmented } else { out };
                self.send(route, &datagram[FRAME_HEADER..], batch);
            }
        }
        Ok(None)
    }

    /// The member that has proven to be at the other end of a connection.
    pub(crate) fn owner(&self, stream: StreamId) -> Option<Member> {
        self.finder.owner(stream)
    }

    pub(crate) fn hurry(&mut self, now: Instant) {
        self.finder.hurry(now);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.finder.poll_timeout()
    }

    /// Gives the sessions' events to the finder and runs its timers. Returns whether anything happened.
    pub(crate) fn advance(&mut self, peers: &mut PeerTable, now: Instant) -> bool {
        let events = peers.take_path_events();
        if events.is_empty() && self.poll_timeout().is_none_or(|due| now < due) {
            return false;
        }
        for event in events {
            match event {
                PathEvent::Silence(member) => self.finder.handle_silence(member, now),
                PathEvent::IdleSilence(member) => self.finder.handle_idle_silence(member, now),
                PathEvent::Traffic(member) => self.finder.handle_traffic(member, now),
                PathEvent::Source(member, from) if self.numbers.contains_key(&member) => {
                    self.arrivals.insert(member, from);
                    self.finder.handle_source(member, from.peer, now);
                }
                PathEvent::Source(..) => {}
            }
        }
        self.finder.handle_timeout(now);
        true
    }

    /// Carries out the finder's commands.
    pub(crate) fn execute(&mut self, peers: &mut PeerTable, out: &mut Batch, now: Instant) {
        while let Some(command) = self.finder.poll_command() {
            self.execute_one(command, peers, out, now);
        }
    }

    /// None if the peer or the connection is gone.
    fn execute_one(
        &self,
        command: Command,
        peers: &mut PeerTable,
        out: &mut Batch,
        now: Instant,
    ) -> Option<()> {
        match command {
            Command::Send(route, message) => self.send(route, &message, out),
            Command::Use(member, route, status) => {
                let detour = self.detour(route)?;
                let to = match detour {
                    Detour { carrier: Carrier::Udp(to), header: None } => to,
                    _ => placeholder(member).into(),
                };
                // A direct path is entered too, for replies to datagrams that came through a relay.
                self.detours.insert(member, detour);
                peers.session_of(*self.numbers.get(&member)?)?.use_path(to, status);
            }
            Command::Release(member, endpoint) => {
                self.detours.remove(member);
                peers.session_of(*self.numbers.get(&member)?)?.release_path(endpoint);
            }
            Command::Retry(member) => peers.retry(*self.numbers.get(&member)?, out, now),
            Command::Dial(member, addresses) => self.streams.dial(Dial { member, addresses }),
            Command::KeepStream(stream) => self.streams.queue(stream)?.keep(),
            Command::CloseStream(stream) => self.streams.queue(stream)?.close(),
        }
        Some(())
    }

    fn send(&self, route: Route, datagram: &[u8], out: &mut Batch) {
        out.room(datagram.len())[..datagram.len()].copy_from_slice(datagram);
        out.commit_on(datagram.len(), self.detour(route));
    }

    fn detour(&self, route: Route) -> Option<Detour> {
        let carrier = match route.hop.link {
            Link::Udp(peer) => {
                let arrival = self.arrivals.get(&route.hop.member).filter(|from| from.peer == peer);
                let own = arrival.and_then(|from| from.own);
                Carrier::Udp(OuterHeader { peer, own, ecn: 0, needs_common_port: true })
            }
            Link::Stream(stream) => Carrier::Stream(self.streams.queue(stream)?),
        };
        Some(Detour { carrier, header: route.header })
    }
}

fn reason(rejection: Rejection) -> DropReason {
    match rejection {
        Rejection::Malformed => DropReason::Malformed,
        Rejection::NotAuthentic => DropReason::NotAuthentic,
        Rejection::Replayed => DropReason::Replayed,
        Rejection::RelayDenied => DropReason::RelayDenied,
        Rejection::RelayLimit => DropReason::RelayLimit,
    }
}
