//! The set of peers and their workers, as configured and as announced by the peers. Turns changes
//! into messages to this node's workers.

use crate::{
    AddressMove, Peer, PeerStatus,
    address::OuterHeader,
    handover::{PeerState, relay::Relay},
    lane::{routes::LaneRoutes, thread::LanePeer},
    peers::{
        PeerTableUpdate, PeerUpdate, echo::OverlayAddresses, peer::PeerRecord, routes::Routes,
        session::PeerSession,
    },
    worker::{
        channel::{Message, MessageSender},
        paths::{PathMessage, PathPeer},
    },
};
use shoal_maps::session_index;
use shoal_paths::{Budget, Member, PeerConfig};
use shoal_wireguard::{Cipher, Identity, Initiation, Tunnel};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, hash_map::Entry},
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, mpsc::Sender},
    time::Instant,
};

/// A session index has 20 bits for the peer. The highest is set only in the lane's.
const MAX_NUMBERS: u32 = 1 << 19;

/// A message to a worker, from the engine or another thread.
pub(crate) enum WorkerMessage {
    /// The set of peers has changed.
    SetPeers(PeerTableUpdate),
    /// The same peers have other addresses.
    SetRoutes(Arc<Routes>),
    /// The device has another MTU.
    SetMtu(u16),
    /// The uplink has another MTU. For the first worker.
    SetLinkMtu(u16),
    /// Whether a peer has a worker with the receiver's number. This ends the present session with
    /// the peer. A new one is created when it is needed.
    SetAvailable(u32, bool),
    /// The new session with a peer that has a worker with the receiver's number.
    AddSession(u32, Box<PeerSession>),
    /// A peer begins a handshake.
    Initiation(u32, OuterHeader, Initiation),
    /// A datagram for the receiver that arrived at another thread.
    Datagram(OuterHeader, Vec<u8>),
    /// A packet from the kernel with its virtio header. Another worker has no session with the
    /// peer, or the path is shaped. For the first worker.
    Packet(Vec<u8>),
    /// Another worker's traffic to a peer is worth one of the shaper's probes.
    Loaded(u32),
    /// A packet of the lane's thread to a peer. For the first worker.
    OfLane(u32, Vec<u8>),
    /// Another worker waits for a response of a peer.
    ExpectResponse(u32),
    /// Another worker carries traffic of these peers.
    Used(Vec<u32>),
    /// Measure the paths to these peers. For the first worker.
    ProbePaths(Vec<u32>),
    /// Replace the session that the previous engine had with a peer.
    TakeOver(u32),
    /// Input for the search for paths. For the first worker.
    Paths(PathMessage),
    /// Another engine replaces this one and is reached through the relay.
    HandOver(Relay),
    /// Stop reading from device and socket, then drop the sender.
    Pause(Sender<()>),
    /// Read from device and socket.
    Resume,
    /// The other engine has ended.
    RelayClosed,
    /// The engine ends.
    Stop,
}

impl Message for WorkerMessage {
    fn is_traffic(&self) -> bool {
        matches!(
            self,
            WorkerMessage::Datagram(..)
                | WorkerMessage::Packet(_)
                | WorkerMessage::Loaded(_)
                | WorkerMessage::Paths(PathMessage::StreamRead(_))
        )
    }
}

/// How other threads reach a worker.
pub(crate) struct WorkerHandle {
    pub(crate) identity: Arc<Identity>,
    pub(crate) sender: MessageSender<WorkerMessage>,
}

/// A worker's thread has ended.
#[derive(Debug)]
pub(crate) struct WorkerEnded;

pub(crate) struct PeerSet {
    workers: Vec<WorkerHandle>,
    budget: Arc<Budget>,
    routes: Arc<Routes>,
    pub(crate) lane_routes: Option<LaneRoutes>,
    /// By public key.
    peers: BTreeMap<[u8; 32], PeerEntry>,
    /// The peer's number and its worker's, by the worker's public key.
    worker_keys: HashMap<[u8; 32], (u32, usize)>,
    /// Public keys by the peers' numbers.
    numbers: HashMap<u32, [u8; 32]>,
    next_number: u32,
    /// Peers of the engine that this one replaces. Empty after the first call of [`PeerSet::set`].
    inherited: HashMap<[u8; 32], PeerState>,
    /// Sessions of that engine which this one must replace, as public keys and numbers of workers.
    expected_sessions: Vec<([u8; 32], usize)>,
}

#[derive(Clone)]
struct PeerEntry {
    number: u32,
    /// The endpoint as it was configured last. A learned endpoint is in `records`.
    endpoint: Option<SocketAddr>,
    addresses: Option<OverlayAddresses>,
    cipher: Cipher,
    /// Public keys of the peer's workers beyond the first.
    worker_keys: Vec<[u8; 32]>,
    /// A bit for each of this node's workers that has a session with the peer.
    sessions: u16,
    /// The peer's state at each of this node's workers.
    records: Vec<Arc<PeerRecord>>,
}

impl PeerSet {
    pub(crate) fn new(
        workers: Vec<WorkerHandle>,
        next_number: u32,
        inherited: Vec<PeerState>,
        budget: Arc<Budget>,
    ) -> PeerSet {
        PeerSet {
            workers,
            budget,
            routes: Arc::default(),
            lane_routes: None,
            peers: BTreeMap::new(),
            worker_keys: HashMap::new(),
            numbers: HashMap::new(),
            next_number,
            inherited: inherited.into_iter().map(|peer| (peer.public_key, peer)).collect(),
            expected_sessions: Vec::new(),
        }
    }

    /// Replaces the whole set. `peers` must be [valid](crate::peers::validation::check).
    pub(crate) fn set(&mut self, peers: Vec<Peer>) -> Result<(), WorkerEnded> {
        let (mut routes, mut new_sessions) = (Routes::default(), Vec::new());
        let (mut updates, mut entries) = (Vec::with_capacity(peers.len()), BTreeMap::new());
        let mut owners = HashMap::new();
        let mut path_peers: Vec<PathPeer> = Vec::new();
        let own = peers
            .iter()
            .find_map(|peer| peer.overlay_addresses)
            .map_or(Ipv4Addr::UNSPECIFIED, |addresses| addresses.own);
        for peer in peers {
            let before = self.peers.remove(&peer.public_key);
            let has_moved = before.as_ref().is_none_or(|before| before.endpoint != peer.endpoint);
            let learned = self.inherited.get(&peer.public_key).and_then(|before| before.endpoint);
            let endpoint = learned.or(peer.endpoint);
            let (addresses, cipher) = (peer.overlay_addresses, peer.cipher);
            let entry = match before {
                Some(before) => PeerEntry { endpoint: peer.endpoint, addresses, cipher, ..before },
                None => {
                    let number = self.free_number(peer.public_key);
                    let record = Arc::new(PeerRecord::default());
                    endpoint.into_iter().for_each(|endpoint| record.set_endpoint(endpoint));
                    let session = self.session(0, peer.public_key, number, record.clone());
                    new_sessions.push((number, session));
                    PeerEntry {
                        number,
                        endpoint: peer.endpoint,
                        addresses,
                        cipher,
                        worker_keys: Vec::new(),
                        sessions: 1,
                        records: vec![record],
                    }
                }
            };
            path_peers.extend(self.path_peer(&peer, entry.number));
            for net in peer.allowed_ips {
                routes.insert(net, entry.number);
                owners.insert(net, entry.number);
            }
            updates.push(PeerUpdate {
                number: entry.number,
                endpoint: endpoint.filter(|_| has_moved),
                keepalive: peer.keepalive,
                addresses,
                cipher,
            });
            entries.insert(peer.public_key, entry);
        }
        self.lane_routes.iter_mut().for_each(|lane| lane.set(&owners));
        self.peers = entries;
        self.numbers = self.peers.iter().map(|(key, peer)| (peer.number, *key)).collect();
        self.worker_keys = HashMap::new();
        for (key, PeerEntry { number, worker_keys, .. }) in &self.peers {
            let all = std::iter::once(key).chain(worker_keys).enumerate();
            self.worker_keys.extend(all.map(|(worker, key)| (*key, (*number, worker))));
        }
        let (peers, routes) = (Arc::from(updates), Arc::new(routes));
        self.routes = Arc::clone(&routes);
        for worker in &self.workers {
            let update = PeerTableUpdate {
                new_sessions: std::mem::take(&mut new_sessions),
                peers: Arc::clone(&peers),
                routes: Arc::clone(&routes),
            };
            if !worker.sender.send(WorkerMessage::SetPeers(update)) {
                return Err(WorkerEnded);
            }
        }
        self.tell_paths(PathMessage::SetPeers(Member(own), path_peers))?;
        if self.inherited.is_empty() { Ok(()) } else { self.replace_inherited_sessions() }
    }

    fn path_peer(&self, peer: &Peer, number: u32) -> Option<PathPeer> {
        let config = PeerConfig {
            member: Member(peer.overlay_addresses?.peer),
            public_key: peer.public_key,
            endpoint: peer.endpoint?,
            options: peer.paths.clone()?,
        };
        let inherited = self.inherited.get(&peer.public_key).and_then(PeerState::path);
        Some(PathPeer { number, config, inherited })
    }

    pub(crate) fn tell_paths(&self, message: PathMessage) -> Result<(), WorkerEnded> {
        let is_sent = self.workers[0].sender.send(WorkerMessage::Paths(message));
        is_sent.then_some(()).ok_or(WorkerEnded)
    }

    /// See [`crate::Engine::move_addresses`].
    pub(crate) fn move_addresses(&mut self, moves: &[AddressMove]) -> Option<()> {
        let mut routes = Routes::clone(&self.routes);
        for (address, to) in moves {
            let to = match to {
                Some(key) => Some(self.peers.get(key)?.number),
                None => None,
            };
            routes.move_address(*address, to)?;
        }
        if let Some(lane) = &mut self.lane_routes {
            moves
                .iter()
                .for_each(|&(address, _)| lane.put(address.into(), routes.peer_of(address)));
        }
        let routes = Arc::new(routes);
        self.routes = Arc::clone(&routes);
        self.broadcast(|| WorkerMessage::SetRoutes(Arc::clone(&routes))).ok()
    }

    /// Begins the sessions that peers had with the engine that this one replaces.
    fn replace_inherited_sessions(&mut self) -> Result<(), WorkerEnded> {
        for (key, PeerState { worker_keys, sessions, .. }) in std::mem::take(&mut self.inherited) {
            let Some(number) = self.peers.get(&key).map(|peer| peer.number) else { continue };
            self.set_worker_keys(number, worker_keys);
            for worker in &sessions {
                self.create_session(number, *worker);
                if let Some(handle) = self.workers.get(*worker)
                    && !handle.sender.send(WorkerMessage::TakeOver(number))
                {
                    return Err(WorkerEnded);
                }
            }
            self.expected_sessions.extend(sessions.into_iter().map(|worker| (key, worker)));
        }
        Ok(())
    }

    /// Whether all these sessions exist.
    pub(crate) fn is_ready(&self) -> bool {
        let has_session = |(key, worker): &([u8; 32], usize)| {
            let record = self.peers.get(key).and_then(|peer| peer.records.get(*worker));
            // A peer that was removed since then needs no session.
            record.is_none_or(|record| record.has_had_session())
        };
        self.inherited.is_empty() && self.expected_sessions.iter().all(has_session)
    }

    /// The state for the engine that replaces this one: the next free number, and the peers.
    pub(crate) fn handover_state(&self) -> (u32, Vec<PeerState>) {
        let state = |(key, peer): (&[u8; 32], &PeerEntry)| {
            let has_session = |worker: &usize| peer.records[*worker].has_had_session();
            let is_reachable = peer.records[0].is_reachable(Instant::now());
            let workers = (0..peer.records.len()).filter(|_| is_reachable);
            let chosen = peer.records[0].chosen();
            PeerState {
                public_key: *key,
                endpoint: peer.records[0].udp_endpoint(),
                is_chosen: chosen.is_some() && !peer.records[0].has_detour(),
                relay: chosen.and_then(|chosen| chosen.relay).map(|relay| relay.0),
                worker_keys: peer.worker_keys.clone(),
                sessions: workers.filter(has_session).collect(),
            }
        };
        (self.next_number, self.peers.iter().map(state).collect())
    }

    /// The next free number. A peer that is removed and added again gets another one, so that late
    /// datagrams of its old sessions are recognised.
    fn free_number(&mut self, key: [u8; 32]) -> u32 {
        loop {
            let number = self.next_number;
            self.next_number = (self.next_number + 1) % MAX_NUMBERS;
            // The loop ends: there are far fewer peers (MAX_PEERS) than numbers.
            if let Entry::Vacant(free) = self.numbers.entry(number) {
                free.insert(key);
                return number;
            }
        }
    }

    fn session(
        &self,
        worker: usize,
        peer: [u8; 32],
        number: u32,
        record: Arc<PeerRecord>,
    ) -> PeerSession {
        let own = self.workers[worker].identity.clone();
        let tunnel = Tunnel::new(own, peer, session_index(number, worker as u8));
        PeerSession::new(tunnel, record, Arc::clone(&self.budget))
    }

    /// A peer has announced the keys of its workers beyond the first.
    pub(crate) fn set_worker_keys(&mut self, number: u32, worker_keys: Vec<[u8; 32]>) {
        let Some(key) = self.numbers.get(&number).copied() else { return };
        let is_own =
            |key: &[u8; 32]| self.workers.iter().any(|worker| worker.identity.public() == key);
        let is_of_another =
            |key: &[u8; 32]| self.worker_keys.get(key).is_some_and(|(peer, _)| *peer != number);
        if self.peers[&key].worker_keys == worker_keys || worker_keys.iter().any(is_own) {
            // The keys have not changed. Or they are this node's own: the peer runs another
            // implementation of WireGuard, and its kernel has sent the announcement back.
            return;
        }
        let distinct: BTreeSet<_> = worker_keys.iter().chain([&key]).collect();
        if distinct.len() <= worker_keys.len() || worker_keys.iter().any(is_of_another) {
            let peer = crate::encode_public_key(&key);
            tracing::warn!(
                peer,
                "a peer announced public keys that are not its own; using only its first one"
            );
            return;
        }
        self.worker_keys.retain(|_, (peer, worker)| *peer != number || *worker == 0);
        let mut records = self.peers[&key].records.clone();
        for (at, worker) in self.workers.iter().enumerate().skip(1) {
            if records.len() == at {
                records.push(Arc::default());
            }
            let is_available = worker_keys.len() >= at;
            // Fails only if the worker, and so the engine, has ended.
            let _ = worker.sender.send(WorkerMessage::SetAvailable(number, is_available));
        }
        records[0].set_others(&records[1..]);
        let keys = worker_keys.iter().zip(1..self.workers.len());
        self.worker_keys.extend(keys.map(|(key, worker)| (*key, (number, worker))));
        if let Some(peer) = self.peers.get_mut(&key) {
            (peer.worker_keys, peer.records, peer.sessions) = (worker_keys, records, 1);
        }
    }

    /// Creates the session of one of this node's workers with a peer, unless it exists. This is
    /// done on demand, because most peers of a large cluster need only the first worker's session.
    pub(crate) fn create_session(&mut self, number: u32, worker: usize) {
        let key = self.numbers.get(&number);
        let Some(peer) = key.and_then(|key| self.peers.get_mut(key)) else { return };
        let theirs = worker.checked_sub(1).and_then(|at| peer.worker_keys.get(at)).copied();
        let (Some(theirs), false) = (theirs, peer.sessions & 1 << worker != 0) else { return };
        peer.sessions |= 1 << worker;
        let (addresses, cipher) = (peer.addresses, peer.cipher);
        let (first, record) = (peer.records[0].clone(), peer.records[worker].clone());
        let mut session = self.session(worker, theirs, number, record).of_other_worker(first);
        session.set_overlay_addresses(addresses);
        session.set_cipher(cipher);
        let message = WorkerMessage::AddSession(number, Box::new(session));
        // Fails only if the worker, and so the engine, has ended.
        let _ = self.workers[worker].sender.send(message);
    }

    /// The number of the peer whose worker `worker` has this key.
    pub(crate) fn peer_by_worker_key(&self, key: &[u8; 32], worker: usize) -> Option<u32> {
        let found = self.worker_keys.get(key).filter(|(_, of)| *of == worker);
        found.map(|(number, _)| *number)
    }

    /// The public keys of all peers.
    pub(crate) fn keys(&self) -> Vec<[u8; 32]> {
        self.peers.keys().copied().collect()
    }

    pub(crate) fn has_few_peers(&self) -> bool {
        self.peers.len() <= super::FEW_PEERS
    }

    /// None if the peer is gone, or has no overlay address for the lane's messages.
    pub(crate) fn lane_peer(&self, number: u32) -> Option<LanePeer> {
        let (key, peer) = self.peers.get_key_value(self.numbers.get(&number)?)?;
        let record = Arc::clone(&peer.records[0]);
        Some(LanePeer { number, key: *key, addresses: peer.addresses?, record })
    }

    pub(crate) fn status(&self, now: Instant) -> Vec<PeerStatus> {
        let status = |(key, peer): (&[u8; 32], &PeerEntry)| {
            let mut status = peer.records[0].status(*key, now);
            peer.records.iter().skip(1).for_each(|record| record.add_to(&mut status));
            status
        };
        self.peers.iter().map(status).collect()
    }

    /// Measures the paths to the peers with these keys. Other keys are ignored.
    pub(crate) fn probe_paths(&self, keys: &[[u8; 32]]) -> Result<(), WorkerEnded> {
        let mut numbers = Vec::new();
        for peer in keys.iter().filter_map(|key| self.peers.get(key)) {
            peer.records[0].set_pending(true);
            numbers.push(peer.number);
        }
        match self.workers[0].sender.send(WorkerMessage::ProbePaths(numbers)) {
            true => Ok(()),
            false => Err(WorkerEnded),
        }
    }

    pub(crate) fn set_link_mtu(&self, mtu: u16) -> Result<(), WorkerEnded> {
        let sent = self.workers[0].sender.send(WorkerMessage::SetLinkMtu(mtu));
        sent.then_some(()).ok_or(WorkerEnded)
    }

    /// Public keys of the unresponsive peers, in order.
    pub(crate) fn unresponsive(&self) -> Vec<[u8; 32]> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.records[0].is_unresponsive());
        peers.map(|(key, _)| *key).collect()
    }

    /// Sends a message to all workers.
    pub(crate) fn broadcast(&self, message: impl Fn() -> WorkerMessage) -> Result<(), WorkerEnded> {
        let sent = self.workers.iter().all(|worker| worker.sender.send(message()));
        sent.then_some(()).ok_or(WorkerEnded)
    }

    /// Ends all workers.
    pub(crate) fn stop(&self) {
        for worker in &self.workers {
            // Fails only if the worker has ended already.
            let _ = worker.sender.send(WorkerMessage::Stop);
        }
    }
}
