//! The handshake thread. It checks the handshakes that peers begin, and creates the sessions of
//! workers beyond the first. Both take much longer than a packet, so the workers do neither.

pub(crate) mod demux;

use crate::{
    address::OuterHeader,
    detours::Detours,
    drops::{DropReason, Drops},
    handover::relay::{MAX_MESSAGE, Relay, RelayClosed, RelayState},
    peers::set::{PeerSet, WorkerMessage},
    worker::{
        INITIATION, MAX_PASS_PACKETS,
        batch::Batch,
        channel::{Message, MessageReceiver, MessageSender},
        udp::{MAX_MESSAGES, ReceiveBuffer, Socket},
        worker_of,
    },
};
use demux::HandshakeDemux;
use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, poll};
use std::{
    sync::{Arc, mpsc::Sender},
    time::Instant,
};

/// A message to the handshake thread.
pub(crate) enum HandshakeThreadMessage {
    /// An initiation that arrived at a worker.
    Datagram(OuterHeader, Vec<u8>),
    /// A peer has announced the public keys of its workers beyond the first.
    SetWorkerKeys(u32, Vec<[u8; 32]>),
    /// One of this node's workers needs a session with a peer.
    CreateSession(u32, usize),
    /// As [`WorkerMessage::HandOver`].
    HandOver(Relay),
    /// As [`WorkerMessage::Pause`].
    Pause(Sender<()>),
    /// As [`WorkerMessage::Resume`].
    Resume,
    /// The engine ends.
    Stop,
}

impl Message for HandshakeThreadMessage {
    fn is_traffic(&self) -> bool {
        matches!(self, HandshakeThreadMessage::Datagram(..))
    }
}

pub(crate) struct HandshakeThread {
    /// Receives the initiations.
    pub(crate) socket: Socket,
    pub(crate) demux: HandshakeDemux,
    pub(crate) peers: Arc<Mutex<PeerSet>>,
    pub(crate) workers: Arc<[MessageSender<WorkerMessage>]>,
    pub(crate) messages: MessageReceiver<HandshakeThreadMessage>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) detours: Detours,
    pub(crate) relay_state: RelayState,
}

impl HandshakeThread {
    /// Runs until the engine ends.
    pub(crate) fn run(mut self) {
        let mut received = ReceiveBuffer::new();
        let mut out = Batch::with_detours(self.detours.clone());
        if self.relay_state.is_reading {
            self.socket.report_headers();
        }
        // For datagrams that another engine relays.
        let mut relayed = Vec::new();
        loop {
            // The limits matter only when a handshake arrives, so this thread needs no timer.
            self.demux.tick(Instant::now());
            let mut any = false;
            // Bounded, so that the socket is read, too: workers may send messages as fast as this
            // thread reads them.
            for _ in 0..MAX_PASS_PACKETS {
                let Some(message) = self.messages.try_receive() else { break };
                any = true;
                match message {
                    HandshakeThreadMessage::Datagram(from, message) => {
                        self.handle_datagram(from, &message, &mut out);
                    }
                    HandshakeThreadMessage::SetWorkerKeys(peer, keys) => {
                        self.peers().set_worker_keys(peer, keys);
                    }
                    HandshakeThreadMessage::CreateSession(peer, worker) => {
                        self.peers().create_session(peer, worker);
                    }
                    HandshakeThreadMessage::HandOver(relay) => {
                        let is_reading = self.relay_state.is_reading;
                        self.relay_state =
                            RelayState { is_reading, hands_over: true, relay: Some(relay) };
                    }
                    HandshakeThreadMessage::Pause(_done) => {
                        self.relay_state.is_reading = false;
                    }
                    HandshakeThreadMessage::Resume => {
                        self.socket.report_headers();
                        let hands_over = self.relay_state.hands_over;
                        let relay = self.relay_state.relay.take().filter(|_| !hands_over);
                        self.relay_state =
                            RelayState { is_reading: true, hands_over: false, relay };
                    }
                    HandshakeThreadMessage::Stop => return,
                }
            }
            any |= self.read_relay(&mut relayed, &mut out);
            let has_received =
                self.relay_state.is_reading && self.socket.receive(&mut received, MAX_MESSAGES);
            if has_received {
                let datagrams = received.datagrams();
                datagrams.for_each(|(from, message)| self.handle_datagram(from, message, &mut out));
            }
            self.socket.send(&mut out, &self.drops);
            if !has_received && !any {
                self.wait();
            }
        }
    }

    /// Handles the datagrams that the other engine relays to this one. Returns whether there were
    /// any.
    fn read_relay(&mut self, buf: &mut Vec<u8>, out: &mut Batch) -> bool {
        let Some(relay) = self.relay_state.relay.clone() else { return false };
        buf.resize(MAX_MESSAGE, 0);
        for count in 0..MAX_PASS_PACKETS {
            match relay.receive(buf) {
                Ok(Some((from, message))) => self.forward(from.into(), message, out),
                Ok(None) => return count > 0,
                Err(RelayClosed) => {
                    self.relay_state.relay = None;
                    // If a worker's queue is full, the worker finds out when it relays the next
                    // datagram.
                    for worker in self.workers.iter() {
                        let _ = worker.try_send(WorkerMessage::RelayClosed);
                    }
                    *buf = Vec::new();
                    return true;
                }
            }
        }
        true
    }

    /// Handles a datagram from the network. During a handover, initiations are relayed to the other
    /// engine.
    fn handle_datagram(&mut self, from: OuterHeader, message: &[u8], out: &mut Batch) {
        match self.relay_state.relay.as_ref().filter(|_| self.relay_state.hands_over) {
            Some(relay) if message.first() == Some(&INITIATION) => {
                // It may be lost: the other engine begins a handshake with each peer itself.
                let _ = relay.send(from.peer, message);
            }
            _ => self.forward(from, message, out),
        }
    }

    /// Forwards a message to its worker. Cookie replies go to `out`.
    fn forward(&mut self, from: OuterHeader, message: &[u8], out: &mut Batch) {
        if let Err(reason) = self.admit(from, message, out).and_then(|(worker, message)| {
            let worker = self.workers.get(worker).ok_or(DropReason::UnknownSession)?;
            worker.try_send(message).then_some(()).ok_or(DropReason::UnderLoad)
        }) {
            self.drops.count(reason, 1);
        }
        if out.is_full() {
            self.socket.send(out, &self.drops);
        }
    }

    /// Finds the worker for a message, and what to send it.
    fn admit(
        &mut self,
        from: OuterHeader,
        message: &[u8],
        out: &mut Batch,
    ) -> Result<(usize, WorkerMessage), DropReason> {
        // The kernel merges datagrams of one sender, and selects the socket by the first one. So
        // messages that are not initiations may arrive here as well.
        if message.first().is_some_and(|kind| *kind != INITIATION) {
            let worker = worker_of(message).ok_or(DropReason::Malformed)?;
            return Ok((worker, WorkerMessage::Datagram(from, message.to_vec())));
        }
        let (worker, initiation) = self.demux.admit(from, message, out)?;
        let mut peers = self.peers();
        let peer = peers.peer_by_worker_key(initiation.peer(), worker);
        let peer = peer.ok_or(DropReason::UnknownPeer)?;
        peers.create_session(peer, worker);
        Ok((worker, WorkerMessage::Initiation(peer, from, initiation)))
    }

    fn peers(&self) -> MutexGuard<'_, PeerSet> {
        self.peers.lock()
    }

    fn wait(&self) {
        let RelayState { is_reading, relay, .. } = &self.relay_state;
        let mut fds = vec![PollFd::new(&self.messages, PollFlags::IN)];
        fds.extend(is_reading.then(|| PollFd::new(&self.socket, PollFlags::IN)));
        fds.extend(relay.as_ref().map(|relay| PollFd::new(relay, PollFlags::IN)));
        // After an error (a signal) the caller checks all sources and waits again.
        let _ = poll(&mut fds, None);
        if fds[0].revents().contains(PollFlags::IN) {
            self.messages.clear_wakeup();
        }
    }
}
