//! The thread that talks to peers about lanes, and keeps the programs' sessions.

use super::{
    LaneState,
    message::{Control, Renewal},
    programs::{Direction, Path, Programs, Session},
    sender::{Command, IDLE, RECEIVER_LEASE, Sender},
};
use crate::{
    DropReason, OverlayAddresses,
    drops::Drops,
    peers::{
        liveness::CHECK_INTERVAL,
        peer::PeerRecord,
        set::{PeerSet, WorkerMessage},
    },
    worker::{
        MAX_PASS_PACKETS,
        channel::{Message, MessageReceiver, MessageSender},
    },
};
use parking_lot::Mutex;
use ring::rand::{SystemRandom, generate};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_links::{HostRoute, route_of_host};
use shoal_maps::lane::{Count, INDEX_BIT, MAX_SESSIONS, REJECT_AFTER_NANOS};
use shoal_paths::Budget;
use shoal_wireguard::{INITIATION_LEN, Identity, OneWayHandshake, RESPONSE_LEN};
use std::{
    collections::{HashMap, hash_map::Entry},
    mem,
    net::SocketAddr,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

/// Sessions from one peer: the present one, and one whose last packets may be on their way.
const MAX_INCOMING: usize = 2;
/// Peers with which there are lanes at a time.
const MAX_PEERS: usize = MAX_SESSIONS as usize / (1 + MAX_INCOMING);
/// Bytes of a packet that every path carries, as a datagram of 576 bytes does (RFC 791).
const MIN_MTU: usize = 512;
/// Intervals after which the host is asked for a route again.
const ROUTE_INTERVALS: u32 = 5;

pub(crate) enum LaneMessage {
    /// A packet from a peer that [looks like](super::message::kind_of) one for this thread.
    Packet(u32, Vec<u8>),
    /// Find out whether the lane to a peer works.
    Check(u32),
    /// The device has another MTU.
    SetMtu(u16),
    /// While one engine replaces another, neither opens or renews a lane.
    SetPaused(bool),
    /// Remove all sessions and pause, then drop the sender.
    Close(mpsc::Sender<()>),
    Stop,
}

impl Message for LaneMessage {
    fn is_traffic(&self) -> bool {
        matches!(self, LaneMessage::Packet(..))
    }
}

/// What the thread needs to know of a peer.
#[derive(Clone)]
pub(crate) struct LanePeer {
    pub(crate) number: u32,
    pub(crate) key: [u8; 32],
    pub(crate) addresses: OverlayAddresses,
    /// That of the first worker.
    pub(crate) record: Arc<PeerRecord>,
}

/// The lanes to and from one peer.
struct Lanes {
    peer: LanePeer,
    sender: Sender,
    handshake: Option<OneWayHandshake>,
    outgoing: Option<Session>,
    incoming: Vec<Incoming>,
}

struct Incoming {
    session: Session,
    since: Instant,
    until: Instant,
}

pub(crate) struct LaneThread {
    pub(crate) programs: Programs,
    pub(crate) identity: Arc<Identity>,
    pub(crate) peers: Arc<Mutex<PeerSet>>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) messages: MessageReceiver<LaneMessage>,
    pub(crate) first_worker: MessageSender<WorkerMessage>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) port: u16,
    pub(crate) mtu: u16,
    pub(crate) is_paused: bool,
}

impl LaneThread {
    pub(crate) fn run(mut self) {
        let mut all: HashMap<u32, Lanes> = HashMap::new();
        let (mut next_tick, mut ticks) = (Instant::now(), 0_u32);
        let mut last_demands: HashMap<u32, Instant> = HashMap::new();
        loop {
            let now = Instant::now();
            self.messages.clear_wakeup();
            let mut handled = 0;
            while handled < MAX_PASS_PACKETS
                && let Some(message) = self.messages.try_receive()
            {
                handled += 1;
                match message {
                    LaneMessage::Packet(peer, packet) => {
                        self.handle_packet(&mut all, peer, &packet)
                    }
                    LaneMessage::Check(number) => {
                        if let Some(lanes) = self.lanes(&mut all, number, now) {
                            lanes.sender.handle_check(now);
                        }
                    }
                    LaneMessage::SetMtu(mtu) => self.mtu = mtu,
                    LaneMessage::SetPaused(is_paused) => self.is_paused = is_paused,
                    LaneMessage::Close(_done) => {
                        self.is_paused = true;
                        all.clear();
                    }
                    LaneMessage::Stop => return,
                }
            }
            while let Some(number) = self.next_wanted() {
                // Among many peers, one burst of packets is not worth a lane.
                let is_repeated =
                    last_demands.insert(number, now).is_some_and(|last| now < last + IDLE);
                let is_worthwhile = is_repeated || self.peers.lock().has_few_peers();
                if is_worthwhile && let Some(lanes) = self.lanes(&mut all, number, now) {
                    lanes.sender.handle_demand(now);
                }
            }
            if now >= next_tick {
                (next_tick, ticks) = (now + CHECK_INTERVAL, ticks.wrapping_add(1));
                last_demands.retain(|_, last| now < *last + IDLE);
                all.retain(|_, lanes| self.tick(lanes, ticks.is_multiple_of(ROUTE_INTERVALS), now));
            }
            if handled < MAX_PASS_PACKETS {
                self.wait((!all.is_empty()).then_some(next_tick));
            }
        }
    }

    fn next_wanted(&mut self) -> Option<u32> {
        Some(u32::from_ne_bytes(*self.programs.wanted.next()?.first_chunk()?))
    }

    fn wait(&self, until: Option<Instant>) {
        let timeout = until.map(|until| until.saturating_duration_since(Instant::now()));
        let timeout = timeout.map(|timeout| Timespec::try_from(timeout).unwrap_or_default());
        let (messages, wanted) = (&self.messages, &self.programs.wanted);
        let mut fds = [PollFd::new(messages, PollFlags::IN), PollFd::new(wanted, PollFlags::IN)];
        // An error (a signal) has the effect of a timeout.
        let _ = poll(&mut fds, timeout.as_ref());
    }

    /// Finds or adds the entry of a peer. None if the peer is gone, or there is no room.
    fn lanes<'a>(
        &self,
        all: &'a mut HashMap<u32, Lanes>,
        number: u32,
        now: Instant,
    ) -> Option<&'a mut Lanes> {
        let is_full = all.len() == MAX_PEERS;
        let vacant = match all.entry(number) {
            Entry::Occupied(entry) => return Some(entry.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let peer = self.peers.lock().lane_peer(number)?;
        if is_full {
            peer.record.set_lane(LaneState::Full);
            return None;
        }
        let (sender, incoming) = (Sender::new(now), Vec::new());
        Some(vacant.insert(Lanes { peer, sender, handshake: None, outgoing: None, incoming }))
    }

    /// Does what is due. Returns whether the entry is still needed.
    fn tick(&mut self, lanes: &mut Lanes, checks_route: bool, now: Instant) -> bool {
        let Some(peer) = self.peers.lock().lane_peer(lanes.peer.number) else { return false };
        lanes.peer = peer;
        let has_moved = |session: &Session| self.path_to(&lanes.peer) != Some(session.path);
        if checks_route && lanes.outgoing.as_ref().is_some_and(has_moved) {
            lanes.sender.close(now);
        }
        self.advance(lanes, now);
        self.settle(lanes);
        lanes.incoming.retain(|incoming| now < incoming.until);
        !lanes.sender.is_done(now) || !lanes.incoming.is_empty()
    }

    fn advance(&self, lanes: &mut Lanes, now: Instant) {
        let Lanes { peer, sender, handshake, outgoing, .. } = lanes;
        let is_direct = peer.record.is_reachable(now) && !peer.record.has_detour();
        let command = sender.poll_within(&self.budget, !self.is_paused && is_direct, now);
        match (command, outgoing) {
            (Some(Command::Open), _) => {
                let (begun, initiation) = OneWayHandshake::begin(&self.identity, &peer.key);
                *handshake = Some(begun);
                self.send(peer, &Control::Open(initiation));
            }
            (Some(Command::Renew(age)), Some(session)) => {
                self.programs.probe(peer.addresses.peer);
                let renewal = Renewal { index: session.index, age: age.as_millis() as u32 };
                self.send(peer, &Control::Renew(renewal));
            }
            _ => {}
        }
    }

    /// Reports counts and state, and removes the session of a closed lane.
    fn settle(&self, lanes: &mut Lanes) {
        let record = &lanes.peer.record;
        if let Some(session) = &lanes.outgoing {
            record.lane_sent(session.take(Count::Packets), session.take(Count::Bytes));
            self.drops.count(DropReason::SendFailed, session.take(Count::Failed));
        }
        for Incoming { session, .. } in &lanes.incoming {
            record.lane_received(session.take(Count::Packets), session.take(Count::Bytes));
            for (count, reason) in [
                (Count::Malformed, DropReason::Malformed),
                (Count::NotAuthentic, DropReason::NotAuthentic),
                (Count::Replayed, DropReason::Replayed),
                (Count::SourceNotAllowed, DropReason::SourceNotAllowed),
                (Count::Failed, DropReason::DeviceRefused),
            ] {
                self.drops.count(reason, session.take(count));
            }
        }
        mem::take(&mut lanes.sender.state).into_iter().for_each(|state| record.set_lane(state));
        if !lanes.sender.is_open() {
            lanes.outgoing = None;
        }
    }

    fn handle_packet(&mut self, all: &mut HashMap<u32, Lanes>, number: u32, packet: &[u8]) {
        let Some(peer) = self.peers.lock().lane_peer(number) else { return };
        let Some(message) = Control::parse(packet, peer.addresses) else {
            return self.drops.count(DropReason::Malformed, 1);
        };
        let now = Instant::now();
        let Some(lanes) = self.lanes(all, number, now) else {
            if matches!(message, Control::Open(_) | Control::Renew(_)) {
                self.send(&peer, &Control::Refused);
            }
            return;
        };
        let outgoing =
            |index: u32| lanes.outgoing.as_ref().filter(|session| session.index == index);
        match message {
            Control::Open(initiation) => {
                if let Some(reply) = self.accept(lanes, &initiation, now) {
                    self.send(&peer, &reply);
                }
            }
            Control::Renew(renewal) => self.send(&peer, &self.renew(lanes, renewal, now)),
            Control::Opened(response) => self.finish(lanes, &response, now),
            Control::Renewed { renewal, arrived, takes_syns } => {
                let age = Duration::from_millis(renewal.age.into());
                if let Some(session) = outgoing(renewal.index)
                    && let Some(lease) = lanes.sender.handle_renewed(age, arrived, now)
                {
                    session.allow(self.path_mtu(&peer).unwrap_or(MIN_MTU), takes_syns);
                    session.lease(lease);
                }
            }
            Control::Unknown(index) if outgoing(index).is_some() => lanes.sender.close(now),
            Control::Unknown(_) => {}
            Control::Refused => lanes.sender.handle_failure(LaneState::Full, now),
            Control::Reflected => lanes.sender.handle_failure(LaneState::PeerLacks, now),
        }
        self.settle(lanes);
    }

    /// Answers a peer's handshake. Without a reply the peer tries again.
    fn accept(
        &mut self,
        lanes: &mut Lanes,
        initiation: &[u8; INITIATION_LEN],
        now: Instant,
    ) -> Option<Control> {
        let Lanes { peer, incoming, .. } = lanes;
        if self.is_paused || incoming.len() == MAX_INCOMING {
            return None;
        }
        let path = self.path_to(peer)?;
        let index = u32::from_ne_bytes(generate(&SystemRandom::new()).ok()?.expose()) | INDEX_BIT;
        let (key, response) =
            OneWayHandshake::answer(&self.identity, &peer.key, initiation, index)?;
        match self.programs.add(Direction::Receiving, (peer.number, index), &key, path) {
            Ok(session) => {
                session.lease(RECEIVER_LEASE);
                incoming.push(Incoming { session, since: now, until: now + RECEIVER_LEASE });
                Some(Control::Opened(response))
            }
            Err(error) => {
                tracing::debug!(%error, ?path, "cannot accept a lane");
                Some(Control::Refused)
            }
        }
    }

    /// The request has passed the host's firewall, so the lane's datagrams may arrive a while longer.
    fn renew(&self, lanes: &mut Lanes, renewal: Renewal, now: Instant) -> Control {
        let is_it = |incoming: &&mut Incoming| {
            incoming.session.index == renewal.index
                && now < incoming.since + Duration::from_nanos(REJECT_AFTER_NANOS)
        };
        let found = lanes.incoming.iter_mut().find(is_it).filter(|_| !self.is_paused);
        let Some(Incoming { session, until, .. }) = found else {
            return Control::Unknown(renewal.index);
        };
        // Without a witness the request took another way, which says nothing about the lane's.
        let is_witnessed = session.take(Count::Witnesses) > 0;
        if is_witnessed {
            session.lease(RECEIVER_LEASE);
            *until = now + RECEIVER_LEASE;
        }
        // On a path with a smaller MTU the engine has to lower the MSS in SYNs.
        let takes_syns = self.path_mtu(&lanes.peer).is_none_or(|mtu| mtu == usize::from(self.mtu));
        let arrived = session.take(Count::Probes) > 0 && is_witnessed;
        Control::Renewed { renewal, arrived, takes_syns }
    }

    fn finish(&mut self, lanes: &mut Lanes, response: &[u8; RESPONSE_LEN], now: Instant) {
        let finished = lanes.handshake.take().and_then(|handshake| handshake.finish(response));
        let (Some((key, index)), Some(path)) = (finished, self.path_to(&lanes.peer)) else {
            return;
        };
        match self.programs.add(Direction::Sending, (lanes.peer.number, index), &key, path) {
            Ok(session) => {
                lanes.outgoing = Some(session);
                lanes.sender.handle_opened(now);
                self.advance(lanes, now);
            }
            Err(error) => {
                tracing::debug!(%error, ?path, "cannot open a lane");
                lanes.sender.handle_failure(LaneState::Full, now);
            }
        }
    }

    fn path_to(&self, peer: &LanePeer) -> Option<Path> {
        if peer.record.has_detour() {
            return None;
        }
        let endpoint = peer.record.udp_endpoint()?;
        let HostRoute { ifindex, source, next_hop } =
            route_of_host(peer.record.source(), endpoint.ip())?;
        Some(Path { own: SocketAddr::new(source, self.port), peer: endpoint, ifindex, next_hop })
    }

    fn path_mtu(&self, peer: &LanePeer) -> Option<usize> {
        Some(peer.record.path_mtu()?.min(self.mtu.into()))
    }

    fn send(&self, peer: &LanePeer, message: &Control) {
        // A lost message costs at most the lease.
        let packet = WorkerMessage::OfLane(peer.number, message.encode(peer.addresses));
        let _ = self.first_worker.try_send(packet);
    }
}
