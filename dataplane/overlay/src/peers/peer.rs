//! The configuration and the state of peers.

use crate::{
    LaneState,
    detours::is_placeholder,
    drops::add,
    peers::{echo::OverlayAddresses, health::OVERLOADED, path::PathReport},
};
use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use shoal_paths::{Budget, PathOptions, PathStatus};
use shoal_shaper::Load;
use shoal_wireguard::{Cipher, REJECT_AFTER_TIME};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Another node of the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its Curve25519 public key, which is its identity.
    pub public_key: [u8; 32],
    /// The peer's UDP address. The engine also learns it from authentic packets. A learned endpoint
    /// stays until another one is set here.
    pub endpoint: Option<SocketAddr>,
    /// Overlay addresses that belong to the peer. Host bits are ignored.
    pub allowed_ips: Vec<IpNetwork>,
    /// Seconds without a message to the peer after which it gets a keepalive, if its path has to
    /// stay open through a NAT device or a firewall. Zero means no keepalives.
    pub keepalive: Option<u16>,
    /// Overlay addresses of this node and the peer, for echo requests. Without them the peer is
    /// never unresponsive and its path is not probed.
    pub overlay_addresses: Option<OverlayAddresses>,
    /// The cipher of the sessions that this node begins with the peer. Only Shoal's engine has
    /// another than WireGuard's. The kernel's WireGuard ignores it.
    pub cipher: Cipher,
    /// Lets the engine search for other paths if the endpoint does not respond. That needs the
    /// endpoint and the overlay addresses. The kernel's WireGuard ignores it.
    pub paths: Option<PathOptions>,
}

/// The state of one peer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerStatus {
    /// Its Curve25519 public key.
    pub public_key: [u8; 32],
    /// The UDP address to which its packets are sent. On a relayed or TLS path, the last one tried.
    pub endpoint: Option<SocketAddr>,
    /// The path that a search has chosen. None if the peer needs no search, or if no path works.
    pub chosen: Option<PathStatus>,
    /// Time since the last completed handshake; none if there was none.
    pub last_handshake: Option<Duration>,
    /// Completed handshakes of the first worker.
    pub handshakes: u64,
    /// The cipher of its last session with the first worker; none if there was none.
    pub cipher: Option<Cipher>,
    /// Authentic UDP payload bytes from it, handshakes and keepalives included.
    pub rx_bytes: u64,
    /// UDP payload bytes sent to it, handshakes and keepalives included.
    pub tx_bytes: u64,
    /// Authentic datagrams from it.
    pub rx_packets: u64,
    /// Datagrams sent to it.
    pub tx_packets: u64,
    /// Whether short packets to it can take the lane.
    pub lane: LaneState,
    /// Those of the sent datagrams that took it.
    pub lane_packets: u64,
    /// Workers that have had a session with it.
    pub workers: usize,
    /// Whether it was sent a packet and has sent nothing authentic for half a second.
    pub unresponsive: bool,
    /// Whether it has not responded to repeated handshakes. This needs no traffic.
    pub unanswered: bool,
    /// Whether the measurement that [`crate::Engine::probe_paths`] asked for has not finished.
    pub pending: bool,
    /// The last measurement of the path to it, and the time since that started; only with
    /// [`Peer::overlay_addresses`].
    pub path: Option<(PathReport, Duration)>,
    /// The rate and the delay under load. None unless the peer is distant and has had traffic.
    pub load: Option<Load>,
}

/// The state of the engine.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EngineStatus {
    /// In the order of their keys.
    pub peers: Vec<PeerStatus>,
    /// Dropped packets by [reason](crate::DropReason); all reasons are listed.
    pub drops: BTreeMap<&'static str, u64>,
}

/// The handshakes, probes and other packets that a node sends on its own account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnTraffic {
    /// Packets that were charged to the budget.
    pub sent: u64,
    /// How often a packet had to wait for the budget.
    pub deferred: u64,
    /// Whether the node has slowed down, because many replies or its own timers were late.
    pub is_overloaded: bool,
}

impl OwnTraffic {
    pub(crate) fn of(budget: &Budget) -> OwnTraffic {
        OwnTraffic {
            sent: budget.sent(),
            deferred: budget.deferred(),
            is_overloaded: budget.slowdown() >= OVERLOADED,
        }
    }
}

/// The state of one peer at one worker. The worker writes it, the engine reads it.
#[derive(Default)]
pub(crate) struct PeerRecord {
    rx_bytes: AtomicU64,
    tx_bytes: AtomicU64,
    rx_packets: AtomicU64,
    tx_packets: AtomicU64,
    handshakes: AtomicU64,
    unresponsive: AtomicBool,
    unanswered: AtomicBool,
    pending: AtomicBool,
    /// Rises when the endpoint, the source or the chosen path changes.
    endpoint_version: AtomicU64,
    /// The path MTU inside the tunnel, bytes; zero if it is not known.
    path_mtu: AtomicU16,
    /// Written rarely: after a handshake, a change of the peer's address, a measurement of its
    /// path.
    latest: Mutex<Latest>,
    /// Written by the lane's thread, and only in the first worker's record.
    lane: Mutex<Lane>,
    /// The shaper writes these three, and only in the first worker's record.
    is_shaped: AtomicBool,
    /// Nanoseconds; zero unless the peer is distant.
    probe_interval: AtomicU64,
    load: Mutex<Option<Load>>,
    /// In the first worker's record: the other workers' records.
    others: Mutex<Vec<Arc<PeerRecord>>>,
}

/// Bytes of all workers' datagrams to and from a peer, with their IP and UDP headers.
#[derive(Clone, Copy, Default)]
pub(crate) struct LineBytes {
    pub(crate) sent: u64,
    pub(crate) received: u64,
}

#[derive(Clone, Copy, Default)]
struct Lane {
    state: Option<LaneState>,
    /// Packets and bytes.
    sent: (u64, u64),
    received: (u64, u64),
}

#[derive(Clone, Copy, Default)]
struct Latest {
    handshake: Option<Instant>,
    cipher: Option<Cipher>,
    endpoint: Option<SocketAddr>,
    /// The last endpoint that was not a placeholder.
    udp_endpoint: Option<SocketAddr>,
    chosen: Option<PathStatus>,
    source: Option<IpAddr>,
    path: Option<(PathReport, Instant)>,
}

impl PeerRecord {
    pub(crate) fn received(&self, bytes: usize) {
        add(&self.rx_bytes, bytes as u64);
        add(&self.rx_packets, 1);
    }

    pub(crate) fn sent(&self, bytes: usize) {
        add(&self.tx_bytes, bytes as u64);
        add(&self.tx_packets, 1);
    }

    pub(crate) fn handshake_completed(&self, cipher: Option<Cipher>, now: Instant) {
        add(&self.handshakes, 1);
        let mut latest = self.latest.lock();
        (latest.handshake, latest.cipher) = (Some(now), cipher);
    }

    /// Whether a handshake was ever completed.
    pub(crate) fn has_had_session(&self) -> bool {
        self.handshakes.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn last_handshake(&self) -> Option<Instant> {
        self.latest.lock().handshake
    }

    /// Whether there is a session and the peer is not known to be unresponsive.
    pub(crate) fn is_reachable(&self, now: Instant) -> bool {
        let age = self.last_handshake().map(|then| now.saturating_duration_since(then));
        age.is_some_and(|age| age < REJECT_AFTER_TIME) && !self.is_unresponsive()
    }

    pub(crate) fn path_measured(&self, path: PathReport, started: Instant) {
        self.path_mtu.store(path.mtu.unwrap_or_default(), Ordering::Relaxed);
        self.latest.lock().path = Some((path, started));
    }

    /// Lowers the path MTU until the next measurement.
    pub(crate) fn set_path_mtu(&self, mtu: u16) {
        self.path_mtu.store(mtu, Ordering::Relaxed);
    }

    pub(crate) fn path_mtu(&self) -> Option<usize> {
        Some(self.path_mtu.load(Ordering::Relaxed).into()).filter(|mtu| *mtu > 0)
    }

    pub(crate) fn set_unresponsive(&self, unresponsive: bool) {
        self.unresponsive.store(unresponsive, Ordering::Relaxed);
    }

    pub(crate) fn is_unresponsive(&self) -> bool {
        self.unresponsive.load(Ordering::Relaxed)
    }

    pub(crate) fn set_unanswered(&self, unanswered: bool) {
        self.unanswered.store(unanswered, Ordering::Relaxed);
    }

    pub(crate) fn is_unanswered(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed)
    }

    pub(crate) fn set_pending(&self, pending: bool) {
        self.pending.store(pending, Ordering::Relaxed);
    }

    pub(crate) fn set_endpoint(&self, endpoint: SocketAddr) {
        let previous = self.latest.lock().endpoint.replace(endpoint);
        if !is_placeholder(endpoint) {
            self.latest.lock().udp_endpoint = Some(endpoint);
        }
        self.endpoint_version.fetch_add(1, Ordering::Release);
        if let Some(previous) = previous
            && previous != endpoint
        {
            tracing::debug!(%endpoint, %previous, "a peer's endpoint changed");
        }
    }

    pub(crate) fn endpoint(&self) -> Option<SocketAddr> {
        self.latest.lock().endpoint
    }

    pub(crate) fn udp_endpoint(&self) -> Option<SocketAddr> {
        self.latest.lock().udp_endpoint
    }

    pub(crate) fn has_detour(&self) -> bool {
        self.endpoint().is_some_and(is_placeholder)
    }

    pub(crate) fn set_chosen(&self, chosen: Option<PathStatus>) {
        self.latest.lock().chosen = chosen;
        self.endpoint_version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn chosen(&self) -> Option<PathStatus> {
        self.latest.lock().chosen
    }

    pub(crate) fn endpoint_version(&self) -> u64 {
        self.endpoint_version.load(Ordering::Acquire)
    }

    /// Sets this node's address for datagrams to the peer. None is the kernel's choice.
    pub(crate) fn set_source(&self, source: Option<IpAddr>) {
        self.latest.lock().source = source;
        self.endpoint_version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn source(&self) -> Option<IpAddr> {
        self.latest.lock().source
    }

    pub(crate) fn set_lane(&self, state: LaneState) {
        let previous = self.lane.lock().state.replace(state);
        if previous != Some(state) {
            tracing::debug!(
                endpoint = ?self.endpoint(),
                state = state.name(),
                "the fast path to a peer changed"
            );
        }
    }

    pub(crate) fn lane_sent(&self, packets: u64, bytes: u64) {
        let sent = &mut self.lane.lock().sent;
        *sent = (sent.0 + packets, sent.1 + bytes);
    }

    pub(crate) fn lane_received(&self, packets: u64, bytes: u64) {
        let received = &mut self.lane.lock().received;
        *received = (received.0 + packets, received.1 + bytes);
    }

    pub(crate) fn set_shaped(&self, is_shaped: bool) {
        self.is_shaped.store(is_shaped, Ordering::Relaxed);
    }

    pub(crate) fn is_shaped(&self) -> bool {
        self.is_shaped.load(Ordering::Relaxed)
    }

    pub(crate) fn set_probe_interval(&self, interval: Option<Duration>) {
        let nanos = interval.map_or(0, |interval| interval.as_nanos() as u64);
        self.probe_interval.store(nanos, Ordering::Relaxed);
    }

    pub(crate) fn probe_interval(&self) -> Option<Duration> {
        let nanos = self.probe_interval.load(Ordering::Relaxed);
        (nanos > 0).then(|| Duration::from_nanos(nanos))
    }

    pub(crate) fn set_load(&self, load: Option<Load>) {
        *self.load.lock() = load;
    }

    pub(crate) fn set_others(&self, others: &[Arc<PeerRecord>]) {
        *self.others.lock() = others.to_vec();
    }

    /// The lane's datagrams are left out, because they are counted too late for a rate.
    pub(crate) fn bytes_on_line(&self) -> LineBytes {
        const HEADERS: u64 = (shoal_shaper::OVERHEAD - shoal_wireguard::OVERHEAD) as u64;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut total = LineBytes::default();
        let others = self.others.lock();
        for record in others.iter().map(Arc::as_ref).chain([self]) {
            total.sent += read(&record.tx_bytes) + read(&record.tx_packets) * HEADERS;
            total.received += read(&record.rx_bytes) + read(&record.rx_packets) * HEADERS;
        }
        total
    }

    /// Adds the counters of this worker to those of others.
    pub(crate) fn add_to(&self, status: &mut PeerStatus) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        status.workers += usize::from(read(&self.handshakes) > 0);
        status.rx_bytes += read(&self.rx_bytes);
        status.tx_bytes += read(&self.tx_bytes);
        status.rx_packets += read(&self.rx_packets);
        status.tx_packets += read(&self.tx_packets);
    }

    pub(crate) fn status(&self, public_key: [u8; 32], now: Instant) -> PeerStatus {
        let (latest, lane) = (*self.latest.lock(), *self.lane.lock());
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PeerStatus {
            public_key,
            endpoint: latest.udp_endpoint,
            chosen: latest.chosen,
            last_handshake: latest.handshake.map(|then| now.saturating_duration_since(then)),
            handshakes: read(&self.handshakes),
            cipher: latest.cipher,
            rx_bytes: read(&self.rx_bytes) + lane.received.1,
            tx_bytes: read(&self.tx_bytes) + lane.sent.1,
            rx_packets: read(&self.rx_packets) + lane.received.0,
            tx_packets: read(&self.tx_packets) + lane.sent.0,
            lane: lane.state.unwrap_or(LaneState::Untried),
            lane_packets: lane.sent.0,
            workers: usize::from(read(&self.handshakes) > 0),
            unresponsive: self.is_unresponsive(),
            unanswered: self.unanswered.load(Ordering::Relaxed),
            pending: self.pending.load(Ordering::Relaxed),
            path: latest.path.map(|(path, then)| (path, now.saturating_duration_since(then))),
            load: *self.load.lock(),
        }
    }
}
