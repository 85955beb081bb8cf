//! The engine: it owns the threads and sends them the set of peers.

use crate::{
    DropReason, EngineStatus, OverlayError, OwnTraffic, Peer, PrivateKey,
    address::source_to,
    detours::{Detours, stream::Streams},
    drops::Drops,
    handover::{InheritedState, relay::RelayState},
    handshakes::{HandshakeThread, HandshakeThreadMessage, demux::HandshakeDemux},
    lane::{
        LaneState,
        programs::Programs,
        thread::{LaneMessage, LaneThread},
    },
    offload::Offload,
    peers::{
        PeerTable,
        session::LocalNode,
        set::{PeerSet, WorkerEnded, WorkerHandle, WorkerMessage},
        validation,
    },
    worker::{
        Threads, Worker, WorkerContext,
        channel::{MessageSender, channel},
        delivery::Delivery,
        paths::{PathMessage, Paths},
        steering::steer,
        tun::{TunQueue, is_valid_name},
        udp::Socket,
    },
};
use parking_lot::{Mutex, MutexGuard};
use rustix::fd::{AsFd as _, OwnedFd};
use serde::{Deserialize, Serialize};
use shoal_maps::MAX_WORKERS;
use shoal_paths::Budget;
use shoal_wireguard::Identity;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::AtomicBool},
    thread::{self, JoinHandle},
    time::Instant,
};

/// An address, and the public key of the peer that gets it. `None`: its peer loses it.
pub type AddressMove = (std::net::IpAddr, Option<[u8; 32]>);

/// An implementation of WireGuard for the overlay device.
pub trait Engine: Send + Sync {
    /// Replaces the whole set of peers. Sessions, counters and learned endpoints of peers that stay
    /// are not touched. Peers that are not listed are removed, with their queued packets. The
    /// change takes effect at the latest one batch of packets after this function has returned. On
    /// an error nothing is changed.
    fn set_peers(&self, peers: Vec<Peer>) -> Result<(), OverlayError>;
    /// Changes single allowed IPs, in this order. If it returns false, nothing is changed, and
    /// [`Engine::set_peers`] is needed.
    fn move_addresses(&self, _moves: &[AddressMove]) -> bool {
        false
    }
    /// The device has another MTU, in bytes: 1280 to 65000. Starts a measurement of all paths.
    fn set_mtu(&self, mtu: u32) -> Result<(), OverlayError>;
    /// Sets the MTU of the uplink, in bytes, and tells the peers. The kernel's WireGuard leaves it to
    /// their probes.
    fn set_link_mtu(&self, _mtu: u32) -> Result<(), OverlayError> {
        Ok(())
    }
    /// Sets whether this node forwards datagrams between its peers. The kernel's WireGuard never does.
    fn set_relaying(&self, _relays: bool) {}
    /// The connections to peers that UDP does not reach. The kernel's WireGuard has none.
    fn streams(&self) -> Option<Arc<Streams>> {
        None
    }
    /// Whether the engine still carries packets. An engine that has stopped does not start again:
    /// start another one.
    fn is_running(&self) -> bool;
    /// Counters and states at this moment.
    fn status(&self) -> EngineStatus;
    /// The state of the budget for the engine's own packets.
    fn own_traffic(&self) -> OwnTraffic {
        OwnTraffic::default()
    }
    /// Public keys of the peers that are unresponsive at this moment, in order.
    fn unresponsive(&self) -> Vec<[u8; 32]>;
    /// Starts a measurement of the path to every peer, and begins a session with those that have
    /// none. The results are in the status after two seconds, or up to ten where long packets are
    /// lost. Many peers are measured in turn, and are [pending](crate::PeerStatus::pending) until then.
    fn probe_paths(&self) -> Result<(), OverlayError>;
    /// The same for at least the peers with these public keys.
    fn probe_paths_to(&self, _keys: &[[u8; 32]]) -> Result<(), OverlayError> {
        self.probe_paths()
    }
    /// The node's secret for the labels of GSO packets ([`shoal_maps::Label`]); 0: the engine
    /// does not replace labels.
    fn label_key(&self) -> u64 {
        0
    }
    /// The node's Curve25519 public key.
    fn public_key(&self) -> [u8; 32];
    /// Name of the network device.
    fn device(&self) -> &str;
}

/// How to start a [`UserspaceEngine`].
#[derive(Clone)]
pub struct EngineConfig {
    /// Name of the TUN device to create. It must not exist.
    pub device: String,
    /// UDP port, for IPv4 and IPv6 alike. Zero chooses a free one.
    pub listen_port: u16,
    /// The node's key.
    pub private_key: PrivateKey,
    /// The MTU the device will get, in bytes: 1280 to 65000. BPF programs may redirect longer TCP
    /// segments into the device. The engine splits them into segments of this size. See
    /// [`Engine::set_mtu`].
    pub mtu: u32,
    /// Number of threads that carry packets: 1 to 16, or none for one per processor. Each flow
    /// stays on one of them.
    pub workers: Option<u8>,
    /// Whether peers may begin sessions with AES-256-GCM. WireGuard's own cipher is always accepted.
    /// The kernel's WireGuard knows no other.
    pub accepts_aes: bool,
    /// Offloads that are not to be used. Offloads that are known to be faulty in the running kernel
    /// are never used.
    pub disabled_offloads: Vec<Offload>,
    /// Whether a thread polls for a packet that it expects at once, instead of sleeping. That uses
    /// idle CPU time to shorten round trips.
    pub polls: bool,
    /// Whether eBPF programs encrypt and decrypt short TCP segments, where they can.
    pub lane: bool,
    /// Called by one of the engine's threads after a peer became unresponsive or responds again. It
    /// must not block.
    pub responsiveness_changed: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl EngineConfig {
    /// All offloads that are not to be used.
    pub(crate) fn all_disabled_offloads(&self) -> Vec<Offload> {
        let disabled = self.disabled_offloads.iter().copied();
        Offload::broken_here().into_iter().chain(disabled).collect()
    }
}

/// WireGuard in this process, over a TUN device. Dropping it ends its threads and deletes the
/// device.
pub struct UserspaceEngine {
    pub(crate) device_config: DeviceConfig,
    public_key: [u8; 32],
    label_key: u64,
    peers: Arc<Mutex<PeerSet>>,
    budget: Arc<Budget>,
    pub(crate) handshakes: MessageSender<HandshakeThreadMessage>,
    /// The lane's thread, or why there is none.
    lane: Result<MessageSender<LaneMessage>, LaneState>,
    lane_drops: Arc<Drops>,
    streams: Arc<Streams>,
    /// One for each other thread; the last is the handshake thread's.
    pub(crate) drops: Vec<Arc<Drops>>,
    /// Copies of the threads' descriptors, for an engine that replaces this one: queues, sockets,
    /// sending sockets.
    pub(crate) descriptors: Vec<OwnedFd>,
    /// Whether another engine may have begun handshakes with this engine's keys.
    pub(crate) has_successor: AtomicBool,
    threads: Vec<JoinHandle<()>>,
}

/// Properties of the device and the sockets. Other versions of the program read them as JSON, so
/// the serialised names must not change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeviceConfig {
    pub(crate) device: String,
    pub(crate) listen_port: u16,
    /// Length of the virtio header in front of each packet, and whether the device accepts UDP GSO
    /// packets.
    pub(crate) vnet_len: usize,
    pub(crate) udp_offload: bool,
    /// Whether one socket serves IPv4 and IPv6.
    pub(crate) dual_stack: bool,
}

impl UserspaceEngine {
    /// Creates the device and binds the port, both in the calling thread's network namespace, and
    /// starts the threads. The device is down and has no address.
    pub fn start(config: EngineConfig) -> Result<UserspaceEngine, OverlayError> {
        let EngineConfig { device, listen_port, workers, .. } = &config;
        if !is_valid_name(device) {
            return Err(OverlayError::DeviceName(device.clone()));
        }
        let per_processor = || thread::available_parallelism().map_or(1, usize::from);
        let count = workers.map_or_else(per_processor, usize::from);
        if workers.is_some() && !(1..=MAX_WORKERS.into()).contains(&count) {
            return Err(OverlayError::Workers(count));
        }
        let count = count.min(MAX_WORKERS.into());
        let allow_gso = !config.all_disabled_offloads().contains(&Offload::TunGso);
        let (queues, sockets) = open(device, *listen_port, count, allow_gso)?;
        let port = sockets[1].port().map_err(|source| OverlayError::Socket {
            port: *listen_port,
            step: "getsockname",
            source,
        })?;
        let device_config = DeviceConfig {
            device: device.clone(),
            listen_port: port,
            vnet_len: queues[0].vnet_len(),
            udp_offload: queues[0].udp_offload(),
            dual_stack: sockets[1].is_dual_stack(),
        };
        let inherited = InheritedState::default();
        UserspaceEngine::start_threads(config, device_config, queues, sockets, inherited)
    }

    /// Starts a worker for each queue. The first socket is the handshake thread's, the others are
    /// the workers'.
    pub(crate) fn start_threads(
        config: EngineConfig,
        device_config: DeviceConfig,
        queues: Vec<TunQueue>,
        sockets: Vec<Socket>,
        inherited: InheritedState,
    ) -> Result<UserspaceEngine, OverlayError> {
        let disabled = config.all_disabled_offloads();
        if !disabled.is_empty() {
            tracing::info!(?disabled, "offloads that are not used");
        }
        let EngineConfig { device, private_key, mtu, accepts_aes, responsiveness_changed, .. } =
            config;
        let mtu = check_mtu(mtu)?;
        let takes_gso = !disabled.contains(&Offload::TunGso);
        let label_key = if takes_gso { private_key.label_key() } else { 0 };
        let InheritedState { next_number, peers, relay } = inherited;
        let sockets: Vec<Socket> =
            sockets.into_iter().map(|socket| socket.without(&disabled)).collect();
        let descriptors = duplicate(&queues, &sockets).map_err(|source| OverlayError::Device {
            device: device.clone(),
            step: "dup",
            source,
        })?;
        let thread_failed = |e: io::Error| OverlayError::Thread(device.clone(), e);

        let numbers = 0..queues.len() as u8;
        let keys = Vec::from_iter(numbers.map(|number| private_key.of_worker(number).identity()));
        let public_keys = Vec::from_iter(keys.iter().map(|identity| *identity.public()));
        let channels: io::Result<Vec<_>> = keys.iter().map(|_| channel()).collect();
        let (senders, receivers): (Vec<_>, Vec<_>) =
            channels.map_err(thread_failed)?.into_iter().unzip();
        let handles = keys.iter().cloned().zip(senders.iter().cloned());
        let handles = handles.map(|(identity, sender)| WorkerHandle { identity, sender }).collect();
        let budget = Arc::new(Budget::new(Instant::now()));
        let peers = PeerSet::new(handles, next_number, peers, Arc::clone(&budget));
        let peers = Arc::new(Mutex::new(peers));
        let (handshakes, messages) = channel().map_err(thread_failed)?;
        let mut threads =
            Threads { workers: Arc::from(senders), handshakes: handshakes.clone(), lane: None };

        let mut engine = UserspaceEngine {
            device_config,
            public_key: public_keys[0],
            label_key,
            peers: Arc::clone(&peers),
            budget: Arc::clone(&budget),
            handshakes,
            lane: Err(LaneState::Off),
            lane_drops: Arc::default(),
            streams: Arc::new(Streams::new(threads.workers[0].clone())),
            drops: Vec::from_iter((0..=keys.len()).map(|_| Arc::default())),
            descriptors,
            has_successor: AtomicBool::new(false),
            threads: Vec::new(),
        };
        if config.lane {
            engine.start_lane(&keys[0], &threads, mtu, relay.is_some())?;
            threads.lane = engine.lane.clone().ok();
        }
        let mut sockets = sockets.into_iter();
        let relay_state = RelayState { is_reading: relay.is_none(), hands_over: false, relay };
        let detours = Detours::default();
        let mut paths = Some(Paths::new(
            Arc::clone(&keys[0]),
            engine.listen_port(),
            detours.clone(),
            Arc::clone(&engine.streams),
            Arc::clone(&budget),
            |to| source_to(to).is_some(),
        ));
        let handshake_thread = HandshakeThread {
            detours: detours.clone(),
            socket: sockets.next().expect("one more than there are workers"),
            demux: HandshakeDemux::new(&keys, accepts_aes, Instant::now()),
            peers,
            workers: Arc::clone(&threads.workers),
            messages,
            drops: Arc::clone(&engine.drops[keys.len()]),
            relay_state: relay_state.clone(),
        };
        engine.spawn("overlay-hshake".into(), || handshake_thread.run())?;
        let worker_keys: Arc<[[u8; 32]]> = Arc::from(&public_keys[1..]);
        let delivery = Delivery::default();
        let parts = queues.into_iter().zip(sockets).zip(receivers);
        for (number, ((tun, socket), messages)) in parts.enumerate() {
            let drops = Arc::clone(&engine.drops[number]);
            let node = LocalNode {
                worker_keys: Arc::clone(&worker_keys),
                source_to,
                budget: Arc::clone(&budget),
            };
            let key = public_keys[number];
            let worker = Worker::new(WorkerContext {
                number,
                tun,
                delivery: delivery.clone(),
                socket,
                peers: PeerTable::new(key, number == 0, node, mtu, Arc::clone(&drops)),
                drops,
                messages,
                threads: threads.clone(),
                device_mtu: mtu.into(),
                label_key,
                responsiveness_changed: responsiveness_changed.clone(),
                merges: !disabled.contains(&Offload::TunGro),
                polls: config.polls,
                detours: detours.clone(),
                paths: paths.take(),
                relay_state: relay_state.clone(),
            });
            let worker = worker.map_err(|e| OverlayError::Thread(engine.device().into(), e))?;
            engine.spawn(format!("overlay-{number}"), || worker.run())?;
        }
        Ok(engine)
    }

    fn start_lane(
        &mut self,
        identity: &Arc<Identity>,
        threads: &Threads,
        mtu: u16,
        is_paused: bool,
    ) -> Result<(), OverlayError> {
        let (programs, routes) = match Programs::load(self.device()) {
            Ok(loaded) => loaded,
            Err(error) => {
                tracing::info!(%error, "the kernel cannot encrypt short packets; that needs Linux 6.6");
                self.lane = Err(LaneState::Unsupported);
                return Ok(());
            }
        };
        self.peers().lane_routes = Some(routes);
        let (sender, messages) =
            channel().map_err(|e| OverlayError::Thread(self.device().into(), e))?;
        self.lane = Ok(sender);
        let thread = LaneThread {
            programs,
            identity: Arc::clone(identity),
            peers: Arc::clone(&self.peers),
            budget: Arc::clone(&self.budget),
            messages,
            first_worker: threads.workers[0].clone(),
            drops: Arc::clone(&self.lane_drops),
            port: self.listen_port(),
            mtu,
            is_paused,
        };
        self.spawn("overlay-lane".into(), || thread.run())
    }

    /// Do not hold the lock of the peers, for which the thread may be waiting.
    pub(crate) fn tell_lane(&self, message: LaneMessage) {
        // It fails only if the thread has ended, which `is_running` reports.
        let _ = self.lane.as_ref().map(|lane| lane.send(message));
    }

    /// Overwrites the keys that the lane has in the kernel, for a process that ends without dropping
    /// its engine.
    pub fn close_lanes(&self) {
        let (done, is_done) = std::sync::mpsc::channel();
        self.tell_lane(LaneMessage::Close(done));
        // Nothing is sent: the channel closes when the thread has dropped the sender.
        let _ = is_done.recv();
    }

    fn spawn(
        &mut self,
        name: String,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<(), OverlayError> {
        let thread = thread::Builder::new().name(name).spawn(run);
        self.threads.push(thread.map_err(|e| OverlayError::Thread(self.device().into(), e))?);
        Ok(())
    }

    /// The UDP port it is bound to.
    pub fn listen_port(&self) -> u16 {
        self.device_config.listen_port
    }

    pub(crate) fn peers(&self) -> MutexGuard<'_, PeerSet> {
        self.peers.lock()
    }
}

/// Refuses an MTU that the device cannot have.
pub(crate) fn check_mtu(mtu: u32) -> Result<u16, OverlayError> {
    let valid = u16::try_from(mtu).ok().filter(|mtu| (1_280..=65_000).contains(mtu));
    valid.ok_or(OverlayError::Mtu(mtu))
}

/// Copies the descriptors that another engine needs to replace this one.
fn duplicate(queues: &[TunQueue], sockets: &[Socket]) -> io::Result<Vec<OwnedFd>> {
    let (queues, receiving) =
        (queues.iter().map(TunQueue::as_fd), sockets.iter().map(Socket::as_fd));
    let sending = sockets.iter().filter_map(Socket::sending_socket);
    queues.chain(receiving).chain(sending).map(|fd| fd.try_clone_to_owned()).collect()
}

/// Opens a queue of the device and a socket for each worker. The first of the returned sockets is
/// one more, for initiations. If the kernel refuses the programs that distribute flows, there is
/// one worker.
fn open(
    device: &str,
    port: u16,
    workers: usize,
    allow_gso: bool,
) -> Result<(Vec<TunQueue>, Vec<Socket>), OverlayError> {
    let mut sockets = Socket::bind_shared(port, workers + 1)?;
    let mut queues = TunQueue::create(device, workers, allow_gso)?;
    match steer(&queues[0], &sockets[0]) {
        Ok(()) => {
            // The first worker sends from the common port, as any other WireGuard does.
            for socket in sockets.split_off(2) {
                sockets.push(socket.sending_from_another_port()?);
            }
        }
        Err(error) => {
            tracing::warn!(
                device, %error,
                "cannot distribute the overlay's flows over several threads: using one"
            );
            queues.truncate(1);
            // The only worker must get all datagrams, so the other sockets at the port are closed.
            // The handshake thread gets a socket at another port.
            sockets.truncate(1);
            sockets.insert(0, Socket::bind(0)?);
        }
    }
    Ok((queues, sockets))
}

impl Engine for UserspaceEngine {
    fn set_peers(&self, peers: Vec<Peer>) -> Result<(), OverlayError> {
        validation::check(&peers, &self.public_key)?;
        self.peers().set(peers).map_err(|WorkerEnded| OverlayError::Stopped(self.device().into()))
    }

    fn move_addresses(&self, moves: &[AddressMove]) -> bool {
        self.peers().move_addresses(moves).is_some()
    }

    fn set_mtu(&self, mtu: u32) -> Result<(), OverlayError> {
        let mtu = check_mtu(mtu)?;
        self.tell_lane(LaneMessage::SetMtu(mtu));
        let sent = self.peers().broadcast(|| WorkerMessage::SetMtu(mtu));
        sent.map_err(|WorkerEnded| OverlayError::Stopped(self.device().into()))
    }

    fn set_link_mtu(&self, mtu: u32) -> Result<(), OverlayError> {
        // Loopback's MTU is 65,536, but no IP packet is that long.
        let sent = self.peers().set_link_mtu(u16::try_from(mtu).unwrap_or(u16::MAX));
        sent.map_err(|WorkerEnded| OverlayError::Stopped(self.device().into()))
    }

    fn set_relaying(&self, relays: bool) {
        // It fails only if the worker has ended, which `is_running` reports.
        let _ = self.peers().tell_paths(PathMessage::SetRelaying(relays));
    }

    fn streams(&self) -> Option<Arc<Streams>> {
        Some(Arc::clone(&self.streams))
    }

    fn is_running(&self) -> bool {
        !self.threads.iter().any(JoinHandle::is_finished)
    }

    fn status(&self) -> EngineStatus {
        let mut peers = self.peers().status(Instant::now());
        if let Err(state) = self.lane {
            peers.iter_mut().for_each(|peer| peer.lane = state);
        }
        let mut drops = BTreeMap::new();
        self.lane_drops.add_to(&mut drops);
        self.drops.iter().for_each(|of_thread| of_thread.add_to(&mut drops));
        debug_assert_eq!(drops.len(), DropReason::ALL.len(), "two reasons have the same name");
        EngineStatus { peers, drops }
    }

    fn unresponsive(&self) -> Vec<[u8; 32]> {
        self.peers().unresponsive()
    }

    fn probe_paths(&self) -> Result<(), OverlayError> {
        let keys = self.peers().keys();
        self.probe_paths_to(&keys)
    }

    fn probe_paths_to(&self, keys: &[[u8; 32]]) -> Result<(), OverlayError> {
        let sent = self.peers().probe_paths(keys);
        sent.map_err(|WorkerEnded| OverlayError::Stopped(self.device().into()))
    }

    fn own_traffic(&self) -> OwnTraffic {
        OwnTraffic::of(&self.budget)
    }

    fn label_key(&self) -> u64 {
        self.label_key
    }

    fn public_key(&self) -> [u8; 32] {
        self.public_key
    }

    fn device(&self) -> &str {
        &self.device_config.device
    }
}

impl Drop for UserspaceEngine {
    fn drop(&mut self) {
        let _ = self.handshakes.send(HandshakeThreadMessage::Stop);
        self.tell_lane(LaneMessage::Stop);
        self.peers().stop();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!(
                    device = self.device_config.device,
                    "one of the overlay's threads had panicked"
                );
            }
        }
    }
}
