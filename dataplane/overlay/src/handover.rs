//! Replaces an engine by another one, as an upgrade of the program does, without losing a packet.
//!
//! 1. The old engine gives its [`HandoverState`]: the descriptors of its device and sockets, and
//!    what it has learned of the peers. It still carries packets, but begins no handshakes, and
//!    relays those that peers begin to the new engine.
//! 2. The new engine begins a session with each peer that had one. Their packets arrive at the old
//!    engine, which relays them.
//! 3. When all these sessions exist, the old engine pauses and the new one reads from device and
//!    sockets. The new engine relays late packets of old sessions to the old one, until that ends.
//!
//! Session keys never leave their process, so sessions are not handed over.

pub(crate) mod relay;

use crate::{
    Engine as _, EngineConfig, OverlayError, UserspaceEngine,
    engine::DeviceConfig,
    handshakes::HandshakeThreadMessage,
    lane::thread::LaneMessage,
    offload::Offload,
    peers::set::WorkerMessage,
    worker::{steering::steer, tun::TunQueue, udp::Socket},
};
use relay::Relay;
use rustix::fd::OwnedFd;
use serde::{Deserialize, Serialize};
use shoal_maps::MAX_WORKERS;
use shoal_paths::{Link, Member, Path};
use shoal_wireguard::TIMESTAMP_STEP;
use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        atomic::Ordering,
        mpsc::{RecvTimeoutError, channel},
    },
    thread,
    time::Duration,
};

/// Time for all threads to pause. A thread may wait 100 ms for room in its socket.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that an engine hands over to the one that replaces it.
#[derive(Debug)]
pub struct HandoverState {
    /// The part that can be serialised.
    pub engine: EngineState,
    /// As many as [`EngineState::descriptors`], in a fixed order.
    pub descriptors: Vec<OwnedFd>,
}

/// The serialised part of a [`HandoverState`]. Other versions of the program read it as JSON, so
/// the serialised names must not change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EngineState {
    #[serde(rename = "fittings")]
    pub(crate) device_config: DeviceConfig,
    #[serde(rename = "workers")]
    pub(crate) workers: u8,
    /// The next number for a peer. Numbers of old sessions are not used again.
    pub(crate) next_number: u32,
    pub(crate) peers: Vec<PeerState>,
}

/// What an engine has learned of a peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PeerState {
    pub(crate) public_key: [u8; 32],
    pub(crate) endpoint: Option<SocketAddr>,
    /// Public keys of its workers beyond the first.
    #[serde(rename = "workers")]
    pub(crate) worker_keys: Vec<[u8; 32]>,
    /// Numbers of the workers that had a session with it.
    pub(crate) sessions: Vec<usize>,
    /// Whether a search has chosen the endpoint.
    #[serde(default)]
    pub(crate) is_chosen: bool,
    /// The overlay address of its relay.
    #[serde(default)]
    pub(crate) relay: Option<Ipv4Addr>,
}

impl PeerState {
    pub(crate) fn path(&self) -> Option<Path> {
        match self.relay {
            Some(relay) => Some(Path::Relay(Member(relay))),
            None if self.is_chosen => self.endpoint.map(Link::Udp).map(Path::Link),
            None => None,
        }
    }
}

/// What a new engine receives from the one that it replaces. Empty if there was none.
#[derive(Default)]
pub(crate) struct InheritedState {
    pub(crate) next_number: u32,
    pub(crate) peers: Vec<PeerState>,
    /// The connection to the old engine, which carries the packets until this one is resumed.
    pub(crate) relay: Option<Relay>,
}

impl EngineState {
    /// Number of descriptors: a relay, a queue and a socket for each worker, a socket for
    /// initiations, and a sending socket for each worker beyond the first.
    pub fn descriptors(&self) -> usize {
        3 * usize::from(self.workers) + 1
    }
}

impl UserspaceEngine {
    /// Returns the state that another engine needs to replace this one. This engine still carries
    /// packets, but begins no handshakes. If the other engine fails, [`UserspaceEngine::resume`]
    /// restores this one.
    pub fn hand_over(&self) -> Result<HandoverState, OverlayError> {
        let failed = |e: io::Error| OverlayError::HandOver(self.device().to_owned(), e);
        let (relay, theirs) = Relay::pair().map_err(failed)?;
        let own = self.descriptors.iter().map(OwnedFd::try_clone);
        let descriptors: io::Result<Vec<_>> = std::iter::once(Ok(theirs)).chain(own).collect();
        let descriptors = descriptors.map_err(failed)?;
        self.has_successor.store(true, Ordering::Relaxed);
        self.tell_lane(LaneMessage::SetPaused(true));
        self.broadcast(
            || WorkerMessage::HandOver(relay.clone()),
            || HandshakeThreadMessage::HandOver(relay.clone()),
        )?;
        let (next_number, peers) = self.peers().handover_state();
        let (device_config, workers) = (self.device_config.clone(), self.workers() as u8);
        let engine = EngineState { device_config, workers, next_number, peers };
        Ok(HandoverState { engine, descriptors })
    }

    /// Replaces the engine that gave `state`, with its device and port. The new engine begins
    /// sessions as soon as peers are set, and carries packets after [`UserspaceEngine::resume`].
    pub fn take_over(
        config: EngineConfig,
        state: HandoverState,
    ) -> Result<UserspaceEngine, OverlayError> {
        let HandoverState { engine, mut descriptors } = state;
        let invalid = |what| {
            let reason = io::Error::new(io::ErrorKind::InvalidData, what);
            Err(OverlayError::HandOver(config.device.clone(), reason))
        };
        if descriptors.len() != engine.descriptors() || !(1..=MAX_WORKERS).contains(&engine.workers)
        {
            return invalid("descriptors are missing");
        }
        let EngineState { device_config, workers, next_number, peers } = engine;
        if device_config.device != config.device
            || ![0, device_config.listen_port].contains(&config.listen_port)
        {
            return invalid("device and port have to stay the same");
        }
        let workers = usize::from(workers);
        let mut sending_sockets = descriptors.split_off(1 + workers + workers + 1).into_iter();
        let sockets = descriptors.split_off(1 + workers).into_iter().enumerate();
        // The handshake thread's socket and the first worker's send from the common port.
        let mut sending = |at| if at < 2 { None } else { sending_sockets.next() };
        let socket = |(at, fd)| Socket::inherited(fd, sending(at), device_config.dual_stack);
        let sockets = sockets.map(socket).collect();
        let queue = |fd| TunQueue::inherited(fd, device_config.vnet_len, device_config.udp_offload);
        let queues: Vec<TunQueue> = descriptors.split_off(1).into_iter().map(queue).collect();
        let allow_gso = !config.all_disabled_offloads().contains(&Offload::TunGso);
        let udp_offload = queues[0].set_gso(allow_gso);
        let udp_offload =
            udp_offload.map_err(|e| OverlayError::HandOver(config.device.clone(), e))?;
        let device_config = DeviceConfig { udp_offload, ..device_config };
        let relay = descriptors.pop().map(Relay::new);
        let inherited = InheritedState { next_number, peers, relay };
        wait_for_next_timestamp();
        UserspaceEngine::start_threads(config, device_config, queues, sockets, inherited)
    }

    /// Whether this engine has a session with each peer that had one with the replaced engine.
    pub fn is_ready(&self) -> bool {
        self.peers().is_ready()
    }

    /// Stops reading from device and sockets. After the return the other engine may be resumed.
    /// This one still handles what the other engine relays.
    pub fn pause(&self) -> Result<(), OverlayError> {
        let (done, all_done) = channel();
        self.broadcast(
            || WorkerMessage::Pause(done.clone()),
            || HandshakeThreadMessage::Pause(done.clone()),
        )?;
        drop(done);
        // Nothing is sent: the channel closes when each thread has dropped its sender.
        match all_done.recv_timeout(PAUSE_TIMEOUT) {
            Ok(()) | Err(RecvTimeoutError::Disconnected) => Ok(()),
            Err(RecvTimeoutError::Timeout) => {
                let late = io::ErrorKind::TimedOut.into();
                Err(OverlayError::HandOver(self.device().to_owned(), late))
            }
        }
    }

    /// Starts to carry packets. Also undoes [`UserspaceEngine::hand_over`] if the other engine
    /// failed: then peers get new sessions, since they may have changed to the other engine's.
    pub fn resume(&self) -> Result<(), OverlayError> {
        if self.has_successor.swap(false, Ordering::Relaxed) {
            wait_for_next_timestamp();
        }
        self.tell_lane(LaneMessage::SetPaused(false));
        self.broadcast(|| WorkerMessage::Resume, || HandshakeThreadMessage::Resume)
    }

    /// Replaces the BPF programs that distribute flows over workers by those of this version. The
    /// kernel needs longer for this than a packet should wait, so call it after
    /// [`UserspaceEngine::resume`].
    pub fn replace_programs(&self) {
        if self.workers() > 1
            && let Err(error) = steer(&self.descriptors[0], &self.descriptors[self.workers()])
        {
            tracing::warn!(
                %error,
                "cannot replace the BPF programs that distribute flows over threads; the old ones \
                 stay"
            );
        }
    }

    /// Number of workers. There is one more counter of drops, that of the handshake thread.
    fn workers(&self) -> usize {
        self.drops.len() - 1
    }

    /// Sends a message to all threads.
    fn broadcast(
        &self,
        to_worker: impl Fn() -> WorkerMessage,
        to_handshakes: impl Fn() -> HandshakeThreadMessage,
    ) -> Result<(), OverlayError> {
        // The lock is released before the second send: the handshake thread may be waiting for it.
        let workers_sent = self.peers().broadcast(to_worker).is_ok();
        let sent = workers_sent && self.handshakes.send(to_handshakes());
        sent.then_some(()).ok_or_else(|| OverlayError::Stopped(self.device().to_owned()))
    }
}

/// A peer rejects a handshake as a replay if the other engine has just used the same timestamp. The
/// tunnel would then be down until the handshake is repeated, 5 s later.
fn wait_for_next_timestamp() {
    thread::sleep(TIMESTAMP_STEP);
}
