//! The cores of one node's first worker, connected as the worker connects them.

use crate::{
    PrivateKey,
    address::OuterHeader,
    detours::{Detours, placeholder, stream::Streams},
    drops::Drops,
    peers::{
        PeerTable, PeerTableUpdate, PeerUpdate, SendVia,
        echo::OverlayAddresses,
        peer::PeerRecord,
        routes::Routes,
        session::{HEADER, LocalNode, PeerSession},
        tests::MTU,
    },
    worker::{
        batch::Batch,
        paths::{Arrival, PathMessage, PathPeer, Paths},
    },
};
use shoal_maps::session_index;
use shoal_paths::{Budget, FRAME_HEADER, Member, PathOptions, PeerConfig, is_for_finder};
use shoal_wireguard::{Cipher, Identity, Initiation, Message, Tunnel};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};

/// The hosts from 1 to this number are managers.
pub(super) const MANAGERS: usize = 3;
const CIPHER: Cipher = Cipher::Aes256Gcm;
const PORT: u16 = 51_820;
const FIRST_OVERLAY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const FIRST_UNDERLAY: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

pub(super) fn overlay(host: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_OVERLAY.to_bits() + host as u32)
}

fn endpoint(host: usize) -> SocketAddr {
    SocketAddr::new(Ipv4Addr::from_bits(FIRST_UNDERLAY.to_bits() + host as u32).into(), PORT)
}

fn host_at(endpoint: SocketAddr) -> usize {
    let IpAddr::V4(address) = endpoint.ip() else { panic!("no host has {endpoint}") };
    (address.to_bits() - FIRST_UNDERLAY.to_bits()) as usize
}

pub(super) struct Datagram {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) bytes: Vec<u8>,
}

pub(super) struct Host {
    pub(super) identity: Arc<Identity>,
    pub(super) records: Vec<Arc<PeerRecord>>,
    index: usize,
    table: PeerTable,
    paths: Paths,
    numbers: BTreeMap<[u8; 32], u32>,
    budget: Arc<Budget>,
    drops: Arc<Drops>,
    out: Batch,
    unfragmented: Batch,
}

impl Host {
    pub(super) fn new(index: usize, streams: Arc<Streams>) -> Host {
        let mut secret = [1; 32];
        secret[8..16].copy_from_slice(&(index as u64).to_le_bytes());
        let identity = PrivateKey::from_bytes(secret).identity();
        let budget = Arc::new(Budget::new(Instant::now()));
        let drops = Arc::new(Drops::default());
        let detours = Detours::default();
        let node = LocalNode {
            worker_keys: Arc::default(),
            source_to: |_| Some(FIRST_UNDERLAY.into()),
            budget: budget.clone(),
        };
        Host {
            table: PeerTable::new(*identity.public(), true, node, MTU as u16, drops.clone()),
            paths: Paths::new(
                identity.clone(),
                PORT,
                detours.clone(),
                streams,
                budget.clone(),
                |_| true,
            ),
            out: Batch::with_detours(detours.clone()),
            unfragmented: Batch::with_detours(detours).unfragmented(),
            records: Vec::new(),
            numbers: BTreeMap::new(),
            identity,
            index,
            budget,
            drops,
        }
    }

    /// `keys`: the public keys of the hosts that this one knows, from host 0 on.
    pub(super) fn set_peers(&mut self, keys: &[[u8; 32]], now: Instant) {
        let own = overlay(self.index);
        let mut routes = Routes::default();
        let mut new_sessions = Vec::new();
        let mut updates = Vec::new();
        let mut path_peers = Vec::new();
        for (host, key) in keys.iter().enumerate().filter(|(host, _)| *host != self.index) {
            let number = host as u32 + 1;
            let mut options = PathOptions { relays: true, ..PathOptions::default() };
            options.stream_addresses.extend((1..=MANAGERS).contains(&host).then(|| endpoint(host)));
            let member = Member(overlay(host));
            let config = PeerConfig { member, public_key: *key, endpoint: endpoint(host), options };
            path_peers.push(PathPeer { number, config, inherited: None });
            // The other pairs only relay for each other, which needs no session.
            if self.index != 0 && host != 0 {
                continue;
            }
            let tunnel = Tunnel::new(self.identity.clone(), *key, session_index(number, 0));
            let record = Arc::new(PeerRecord::default());
            new_sessions
                .push((number, PeerSession::new(tunnel, record.clone(), self.budget.clone())));
            updates.push(PeerUpdate {
                number,
                endpoint: Some(endpoint(host)),
                keepalive: Some(25),
                addresses: Some(OverlayAddresses { own, peer: member.0 }),
                cipher: CIPHER,
            });
            routes.insert(IpAddr::V4(member.0).into(), number);
            self.records.push(record);
            self.numbers.insert(*key, number);
        }
        self.table.apply(PeerTableUpdate {
            new_sessions,
            peers: updates.into(),
            routes: routes.into(),
        });
        self.paths.handle_message(
            PathMessage::SetPeers(Member(own), path_peers),
            &mut self.table,
            now,
        );
    }

    pub(super) fn send(&mut self, packet: &[u8], now: Instant) {
        let Ok(SendVia::Session(_, session)) = self.table.route(packet, &mut self.out, now) else {
            panic!("the first worker has a session with every peer");
        };
        session.send_packet(packet, MTU, &mut self.out, &self.drops, now);
    }

    /// Returns the packet for the kernel, if there is one.
    pub(super) fn receive(&mut self, datagram: Datagram, now: Instant) -> Option<Vec<u8>> {
        let mut from = OuterHeader::from(endpoint(datagram.from));
        let mut bytes = datagram.bytes;
        if is_for_finder(&bytes) {
            let Host { paths, out, unfragmented, .. } = self;
            let origin = paths.handle_datagram(Arrival::Udp(from), &bytes, out, unfragmented, now);
            paths.execute(&mut self.table, out, now);
            from = placeholder(origin.ok()??).into();
            bytes.drain(..FRAME_HEADER);
        }
        if let Some(Message::Initiation(message)) = Message::parse(&bytes) {
            let initiation = Initiation::read(&self.identity, &[CIPHER], message).unwrap();
            let number = self.numbers[initiation.peer()];
            self.table.handle_initiation(number, from, initiation, &mut self.out, now);
            return None;
        }
        let (length, _) = self.table.handle_datagram(from, &mut bytes, &mut self.out, now)?;
        Some(bytes[HEADER..HEADER + length].to_vec())
    }

    pub(super) fn tick(&mut self, due: Instant, now: Instant) {
        self.table.handle_timer_delay(now - due, now);
        self.table.tick(&mut self.out, &mut self.unfragmented, now, |_, _| {});
    }

    /// Returns whether responses are missing.
    pub(super) fn check_liveness(&mut self, is_late: bool, now: Instant) -> bool {
        self.table.check_liveness(&mut self.out, now, is_late, &mut Vec::new(), |_| {}).0
    }

    pub(super) fn check_all_paths(&mut self, now: Instant) {
        self.paths.hurry(now);
        self.table.probe_paths(self.numbers.values().copied().collect(), &mut self.out, now);
    }

    /// Ends a pass of the worker, and returns what it has sent.
    pub(super) fn flush(&mut self, now: Instant) -> Vec<Datagram> {
        self.paths.advance(&mut self.table, now);
        self.paths.execute(&mut self.table, &mut self.out, now);
        let mut datagrams = Vec::new();
        for batch in [&mut self.out, &mut self.unfragmented] {
            for group in batch.groups() {
                let to = host_at(group.to.peer);
                for bytes in batch.bytes(group).chunks(group.size) {
                    datagrams.push(Datagram { from: self.index, to, bytes: bytes.to_vec() });
                }
            }
            batch.clear();
        }
        datagrams
    }
}
