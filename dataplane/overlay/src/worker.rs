//! A worker: one thread with a TUN queue, a UDP socket and a peer table of its own.
//!
//! The engine owns the thread and ends it with a message; the thread then closes the queue and the
//! socket. A worker never waits for another thread, and never reorders the packets of a flow.

pub(crate) mod batch;
pub(crate) mod channel;
mod data_path;
pub(crate) mod delivery;
pub(crate) mod paths;
mod polling;
pub(crate) mod shaping;
pub(crate) mod steering;
mod timer;
pub(crate) mod tun;
pub(crate) mod udp;

use crate::{
    address::OuterHeader,
    detours::Detours,
    drops::{DropReason, Drops},
    handover::relay::{RelayClosed, RelayState},
    handshakes::HandshakeThreadMessage,
    lane::thread::LaneMessage,
    packet::{geneve::OVERHEAD, label::HEADROOM},
    peers::{PeerTable, liveness::CHECK_INTERVAL, set::WorkerMessage},
};
use batch::Batch;
use channel::{MessageReceiver, MessageSender};
use data_path::DataPath;
use polling::{Direction, MAX_POLL, Polling};
use rustix::{
    event::{Timespec, epoll},
    fd::{AsFd as _, OwnedFd},
};
use shoal_maps::{worker_byte_offset, worker_of_index};
use std::{
    io, mem,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use timer::Timer;
use tun::TunQueue;
use udp::{GroMessage, ReceiveBuffer, Socket};

/// Interval of WireGuard's timers.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// Bytes after which a pass stops reading from the TUN device. This is about one full send, and
/// fits the CPU's cache.
const MAX_PASS_BYTES: usize = 55_000;
/// Packets, or messages from other threads, after which a pass stops reading them.
pub(crate) const MAX_PASS_PACKETS: usize = 64;
/// Minimum duration of a system call that has waited. One that returns at once is shorter.
const MIN_PAUSE: Duration = Duration::from_micros(5);
/// Bytes below which a packet is probably not part of a bulk transfer.
const SHORT_PACKET: usize = 1_000;
/// Bytes of the longest packet from the kernel: an IP packet with the routing mesh's outer headers,
/// or with the shorter label.
const MAX_PACKET: usize = 65_536 + OVERHEAD;
/// Type of a handshake initiation.
pub(crate) const INITIATION: u8 = 1;
/// Type and length of a cookie reply.
const COOKIE_REPLY: (u8, usize) = (3, 64);

/// The channels to the engine's threads.
#[derive(Clone)]
pub(crate) struct Threads {
    /// All workers, including the one that holds this.
    pub(crate) workers: Arc<[MessageSender<WorkerMessage>]>,
    pub(crate) handshakes: MessageSender<HandshakeThreadMessage>,
    pub(crate) lane: Option<MessageSender<LaneMessage>>,
}

/// The resources of a worker, its own and shared ones.
pub(crate) struct WorkerContext {
    pub(crate) number: usize,
    pub(crate) tun: TunQueue,
    pub(crate) delivery: delivery::Delivery,
    pub(crate) socket: Socket,
    pub(crate) peers: PeerTable,
    pub(crate) drops: Arc<Drops>,
    pub(crate) messages: MessageReceiver<WorkerMessage>,
    pub(crate) threads: Threads,
    pub(crate) device_mtu: usize,
    /// See [`crate::Engine::label_key`].
    pub(crate) label_key: u64,
    /// Called after a peer became unresponsive or responds again.
    pub(crate) responsiveness_changed: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Whether packets of a connection are merged before they are written to the kernel.
    pub(crate) merges: bool,
    /// Whether the worker may poll for packets that it expects at once.
    pub(crate) polls: bool,
    pub(crate) relay_state: RelayState,
    pub(crate) detours: Detours,
    /// Only the first worker has it.
    pub(crate) paths: Option<paths::Paths>,
}

impl WorkerContext {
    fn can_deliver(&self) -> bool {
        self.delivery.is_possible(&self.tun)
    }
}

pub(crate) struct Worker {
    context: WorkerContext,
    next_tick: Instant,
    /// Until when the next tick can wait. None if there was any input since the last one.
    idle_until: Option<Instant>,
    /// Time of the next liveness check. None while no response is missing.
    next_liveness_check: Option<Instant>,
    /// The epoll(7) instance.
    events: OwnedFd,
    timer: Timer,
    polling: Polling,
    /// One packet from the kernel, with its virtio header, behind [`HEADROOM`] free bytes.
    packet: Vec<u8>,
    received: ReceiveBuffer,
    data_path: DataPath,
}

/// What a worker waits for.
#[derive(Clone, Copy)]
enum Event {
    Message,
    Datagram,
    Packet,
    Timer,
    /// A cookie reply, at the port from which a worker beyond the first sends.
    CookieReply,
}

impl Event {
    const COUNT: usize = 5;

    fn data(self) -> epoll::EventData {
        epoll::EventData::new_u64(self as u64)
    }
}

const NO_EVENT: epoll::Event =
    epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) };

/// Which sources may have something to read.
#[derive(Clone, Copy)]
struct Ready {
    messages: bool,
    socket: bool,
    tun: bool,
    /// Whether the worker has just waited for packets. Then the next packet is probably a single
    /// request, whose sender waits for the response, and not part of a bulk transfer.
    after_pause: bool,
}

impl Ready {
    const ANY: Ready = Ready { messages: true, socket: true, tun: true, after_pause: false };
}

/// Packets or datagrams of one pass.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Moved {
    None,
    One,
    Several,
}

impl Moved {
    fn new(count: usize) -> Moved {
        match count {
            0 => Moved::None,
            1 => Moved::One,
            _ => Moved::Several,
        }
    }
}

impl Worker {
    pub(crate) fn new(context: WorkerContext) -> io::Result<Worker> {
        let (events, timer) = (epoll::create(epoll::CreateFlags::CLOEXEC)?, Timer::new()?);
        epoll::add(&events, &context.messages, Event::Message.data(), epoll::EventFlags::IN)?;
        epoll::add(&events, &timer, Event::Timer.data(), epoll::EventFlags::IN)?;
        let worker = Worker {
            next_tick: Instant::now(),
            idle_until: None,
            next_liveness_check: None,
            events,
            timer,
            polling: Polling::new(Instant::now()),
            packet: vec![0; HEADROOM + MAX_PACKET + context.tun.vnet_len()],
            received: ReceiveBuffer::new(),
            data_path: DataPath::new(&context.detours),
            context,
        };
        worker.register_packet_sources()?;
        if worker.context.relay_state.is_reading {
            worker.context.socket.report_headers();
        }
        Ok(worker)
    }

    /// Registers the packet sources with epoll while this engine reads packets, and removes them
    /// while it does not.
    fn register_packet_sources(&self) -> io::Result<()> {
        let WorkerContext { socket, tun, relay_state, .. } = &self.context;
        let cookie_reply = socket.sending_socket().map(|fd| (Event::CookieReply, fd));
        let both = [(Event::Datagram, socket.as_fd()), (Event::Packet, tun.as_fd())];
        for (event, fd) in both.into_iter().chain(cookie_reply) {
            match relay_state.is_reading {
                true => epoll::add(&self.events, fd, event.data(), epoll::EventFlags::IN)?,
                false => drop(epoll::delete(&self.events, fd)),
            }
        }
        Ok(())
    }

    /// Runs until the engine ends or the device is deleted.
    ///
    /// Waits only after a pass without packets, which saves a system call per pass under load. Each
    /// pass handles both directions, so that neither starves. A single packet after a pause is
    /// forwarded before the worker looks for more, so that its receiver can run at once.
    pub(crate) fn run(mut self) {
        let (mut ready, mut now) = (Ready::ANY, Instant::now());
        loop {
            let read = if ready.messages { self.handle_messages(now) } else { Some(false) };
            let Some(read) = read else { return };
            self.tick(now);
            let is_reading = self.context.relay_state.is_reading;
            let received = if ready.socket && is_reading {
                self.receive(now, ready.after_pause)
            } else {
                Moved::None
            };
            self.check_liveness(now);
            self.find_paths(now);
            let sent = if ready.tun && is_reading {
                self.transmit(now, ready.after_pause)
            } else {
                Moved::None
            };
            let DataPath { shaping, out, .. } = &mut self.data_path;
            let has_sent = shaping.advance(&mut self.context, out) || sent != Moved::None;
            if has_sent && self.next_liveness_check.is_none() {
                self.next_liveness_check = Some(now + CHECK_INTERVAL);
            }
            if read || received != Moved::None || self.next_liveness_check.is_some() {
                self.idle_until = None;
            }
            let max_idle = if ready.after_pause { Moved::One } else { Moved::None };
            ready = if read || received.max(sent) > max_idle {
                now = Instant::now();
                Ready::ANY
            } else if let Some(ready) = self.wait(&mut now) {
                ready
            } else {
                return;
            };
        }
    }

    /// Handles messages from other threads. Returns whether there were any, or none if the engine
    /// has ended.
    fn handle_messages(&mut self, now: Instant) -> Option<bool> {
        let Worker { context, data_path, next_liveness_check, next_tick, idle_until, .. } = self;
        let (mut any, was_reading) = (false, context.relay_state.is_reading);
        for _ in 0..MAX_PASS_PACKETS {
            let Some(message) = context.messages.try_receive() else { break };
            any = true;
            match message {
                WorkerMessage::SetPeers(update) => {
                    // A new peer drops a handshake that arrives before its own table does. So the
                    // overdue tick of an idle worker must not start one immediately.
                    if idle_until.take().is_some() && *next_tick <= now {
                        *next_tick = now + TICK;
                    }
                    context.peers.apply(update);
                    data_path.shaping.forget_removed(&context.peers);
                }
                WorkerMessage::SetRoutes(routes) => context.peers.set_routes(routes),
                WorkerMessage::SetMtu(mtu) => {
                    context.device_mtu = mtu.into();
                    context.peers.set_device_mtu(mtu);
                }
                WorkerMessage::SetLinkMtu(mtu) => context.peers.set_link_mtu(mtu, now),
                WorkerMessage::SetAvailable(peer, is_available) => {
                    context.peers.set_available(peer, is_available);
                }
                WorkerMessage::AddSession(peer, session) => {
                    context.peers.add_session(peer, *session, &mut data_path.out, now);
                }
                WorkerMessage::Initiation(..) if !context.can_deliver() => {
                    context.drops.count(DropReason::DeviceRefused, 1);
                }
                WorkerMessage::Initiation(peer, from, initiation) => {
                    let out = &mut data_path.out;
                    context.peers.handle_initiation(peer, from, initiation, out, now);
                }
                WorkerMessage::Datagram(from, mut datagram) => {
                    let all = 0..datagram.len();
                    data_path.handle_datagram(context, from, &mut datagram, all, now);
                    data_path.deliver(context, &mut datagram);
                }
                WorkerMessage::Packet(mut packet) => {
                    data_path.send_packet(context, &mut packet, now);
                    next_liveness_check.get_or_insert(now + CHECK_INTERVAL);
                }
                WorkerMessage::Loaded(peer) => {
                    data_path.shaping.probe(peer, context, &mut data_path.out);
                }
                WorkerMessage::OfLane(peer, packet) => {
                    context.peers.send_for_lane(peer, &packet, &mut data_path.out, now);
                    next_liveness_check.get_or_insert(now + CHECK_INTERVAL);
                }
                WorkerMessage::ExpectResponse(peer) => {
                    context.peers.expect_response(peer);
                    next_liveness_check.get_or_insert(now + CHECK_INTERVAL);
                }
                WorkerMessage::Paths(message) => {
                    data_path.handle_path_message(context, message, now)
                }
                WorkerMessage::Used(peers) => {
                    for peer in peers {
                        if let Some(session) = context.peers.session_of(peer) {
                            session.handle_unseen_traffic(now);
                        }
                    }
                }
                WorkerMessage::TakeOver(peer) => {
                    context.peers.take_over(peer, &mut data_path.out, now)
                }
                WorkerMessage::ProbePaths(peers) => {
                    if let Some(paths) = &mut context.paths {
                        paths.hurry(now);
                    }
                    context.peers.probe_paths(peers, &mut data_path.out, now);
                }
                WorkerMessage::HandOver(relay) => {
                    data_path.shaping.release_all();
                    let WorkerContext { peers, socket, drops, relay_state, .. } = context;
                    let is_reading = relay_state.is_reading;
                    *relay_state = RelayState { is_reading, hands_over: true, relay: Some(relay) };
                    let flush = |out: &mut Batch| socket.send(out, drops);
                    peers.set_hands_over(true, &mut data_path.out, now, flush);
                }
                // The engine waits until the sender is dropped.
                WorkerMessage::Pause(_done) => {
                    context.relay_state.is_reading = false;
                }
                WorkerMessage::Resume => {
                    let WorkerContext { peers, socket, drops, relay_state, .. } = context;
                    let flush = |out: &mut Batch| socket.send(out, drops);
                    socket.report_headers();
                    next_liveness_check.get_or_insert(now + CHECK_INTERVAL);
                    peers.set_hands_over(false, &mut data_path.out, now, flush);
                    let relay = relay_state.relay.take().filter(|_| !relay_state.hands_over);
                    *relay_state = RelayState { is_reading: true, hands_over: false, relay };
                }
                WorkerMessage::RelayClosed => context.relay_state.relay = None,
                WorkerMessage::Stop => return None,
            }
        }
        if any {
            data_path.deliver(context, &mut []);
        }
        if self.context.relay_state.is_reading != was_reading
            && let Err(error) = self.register_packet_sources()
        {
            tracing::error!(
                %error,
                "an overlay thread cannot wait for packets: the overlay engine stops"
            );
            return None;
        }
        Some(any)
    }

    fn tick(&mut self, now: Instant) {
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.idle_until = None;
            self.data_path.tick();
            if self.context.relay_state.hands_over || !self.context.can_deliver() {
                return;
            }
            let WorkerContext { peers, socket, drops, .. } = &mut self.context;
            let DataPath { out, unfragmented, .. } = &mut self.data_path;
            let send = |out: &mut Batch, unfragmented: &mut Batch| {
                socket.send(out, drops);
                socket.send_unfragmented(unfragmented);
            };
            peers.tick(out, unfragmented, now, send);
            send(out, unfragmented);
            self.idle_until = Some(now + peers.tick_interval());
            self.tell_other_threads();
        }
    }

    fn tell_other_threads(&mut self) {
        let WorkerContext { peers, threads, .. } = &mut self.context;
        let used = peers.take_used();
        if !used.is_empty() {
            // If the message is lost, further traffic repeats it.
            let _ = threads.workers[0].try_send(WorkerMessage::Used(used));
        }
        for peer in peers.take_checked() {
            if let Some(lane) = &threads.lane {
                // If the message is lost, the lane keeps its last state.
                let _ = lane.try_send(LaneMessage::Check(peer));
            }
        }
    }

    /// Checks which peers respond. Call it after the datagrams in the socket's queue were received.
    /// Otherwise a delay of this thread would make peers unresponsive.
    fn check_liveness(&mut self, now: Instant) {
        let Some(due) = self.next_liveness_check.filter(|due| now >= *due) else { return };
        if self.context.relay_state.hands_over {
            // Responses go to the other engine.
            self.next_liveness_check = None;
            return;
        }
        // While the device is down, this node drops the peers' responses itself.
        let is_late = now - due > CHECK_INTERVAL || !self.context.can_deliver();
        let WorkerContext { number, peers, socket, drops, threads, responsiveness_changed, .. } =
            &mut self.context;
        let (mut requested, out) = (Vec::new(), &mut self.data_path.out);
        let flush = |out: &mut Batch| socket.send(out, drops);
        let (is_waiting, changed) = peers.check_liveness(out, now, is_late, &mut requested, flush);
        socket.send(out, drops);
        self.next_liveness_check = is_waiting.then(|| now + CHECK_INTERVAL);
        self.idle_until = None;
        if *number > 0 {
            for peer in requested {
                // The first worker checks whether the peer is unresponsive, or only unreachable
                // from this worker. If the first worker's queue is full, it sends packets to peers
                // itself and detects unresponsive ones without this message.
                let _ = threads.workers[0].try_send(WorkerMessage::ExpectResponse(peer));
            }
        } else if changed && let Some(notify) = responsiveness_changed {
            notify();
        }
    }

    /// Runs the search for paths. During a handover, only the engine that receives the responses does.
    fn find_paths(&mut self, now: Instant) {
        let WorkerContext { paths, peers, socket, drops, relay_state, .. } = &mut self.context;
        if let Some(paths) = paths
            && relay_state.is_reading
            && paths.advance(peers, now)
        {
            paths.execute(peers, &mut self.data_path.out, now);
            socket.send(&mut self.data_path.out, drops);
            self.idle_until = None;
        }
    }

    /// Sends one batch from the TUN device to the network. After a pause, a short first packet is
    /// sent alone.
    fn transmit(&mut self, now: Instant, after_pause: bool) -> Moved {
        let Worker { context, data_path, packet, polling, .. } = self;
        let (mut bytes, mut packets) = (0, 0);
        while bytes < MAX_PASS_BYTES && packets < MAX_PASS_PACKETS {
            let Some(len) = context.tun.read(&mut packet[HEADROOM..]) else { break };
            data_path.send_packet(context, &mut packet[..HEADROOM + len], now);
            (bytes, packets) = (bytes + len, packets + 1);
            if after_pause && bytes < SHORT_PACKET {
                break;
            }
        }
        context.socket.send(&mut data_path.out, &context.drops);
        polling.handle_packets(Direction::ToPeer, packets, bytes, now);
        for peer in context.peers.take_needed() {
            let message = HandshakeThreadMessage::CreateSession(peer, context.number);
            if !context.threads.handshakes.try_send(message) {
                // The next packet requests the session again.
                context.peers.set_available(peer, true);
            }
        }
        Moved::new(packets)
    }

    /// Receives one batch from the network. After a pause, one message is received without a check
    /// for more.
    fn receive(&mut self, now: Instant, after_pause: bool) -> Moved {
        let Worker { context, data_path, received, polling, .. } = self;
        let count = if after_pause { 1 } else { received.next_count() };
        if !context.socket.receive(received, count) {
            return Moved::None;
        }
        let mut datagrams = 0;
        let (buf, messages) = received.messages();
        for GroMessage { from, at, size } in messages {
            let count = at.len().div_ceil(size);
            datagrams += count;
            polling.handle_packets(Direction::FromPeer, count, at.len(), now);
            for start in at.clone().step_by(size) {
                let datagram = start..at.end.min(start + size);
                if !relay_to_other_engine(context, from, &buf[datagram.clone()]) {
                    data_path.handle_datagram(context, from, buf, datagram, now);
                }
            }
        }
        data_path.deliver(context, buf);
        Moved::new(datagrams)
    }

    /// A busy peer answers an initiation with a cookie reply to the initiation's source port. Other
    /// datagrams at that port are not from a peer.
    fn receive_cookie_reply(&mut self, now: Instant) {
        let (Worker { context, data_path, .. }, (kind, length)) = (self, COOKIE_REPLY);
        let mut buf = [0; COOKIE_REPLY.1];
        if let Some((from, message)) = context.socket.receive_at_sending_socket(&mut buf)
            && (message.first(), message.len()) == (Some(&kind), length)
        {
            let (mut message, all) = (message.to_vec(), 0..length);
            data_path.handle_datagram(context, from.into(), &mut message, all, now);
        }
    }

    /// Waits for a packet, a message or the timer. None when the device was deleted.
    fn wait(&mut self, now: &mut Instant) -> Option<Ready> {
        let tick = self.idle_until.unwrap_or(self.next_tick);
        let search = match &self.context.paths {
            Some(paths) if self.context.relay_state.is_reading => paths.poll_timeout(),
            _ => None,
        };
        let timers = [self.next_liveness_check, search, self.data_path.shaping.poll_timeout(*now)];
        let next = timers.into_iter().flatten().fold(tick, Instant::min);
        if let Err(error) = self.timer.set(next, *now) {
            tracing::error!(
                %error,
                "an overlay thread cannot set its timer: the overlay engine stops"
            );
            return None;
        }
        // The wait alone is measured, not the whole pass. Otherwise a stream of short packets would
        // look like single packets after pauses.
        let start = Instant::now();
        let mut room = [NO_EVENT; Event::COUNT];
        let found = self.poll_or_sleep(&mut room, start);
        *now = Instant::now();
        self.polling.handle_wait(*now - start);
        // By the clock, since a process that was stopped or frozen wakes without the timer's event.
        if *now >= next {
            self.context.peers.handle_timer_delay(*now - next.max(start), *now);
        }
        // After a signal there are no events: check all sources.
        let Ok(found) = found else { return Some(Ready::ANY) };
        let after_pause = *now - start > MIN_PAUSE;
        let mut ready = Ready { messages: false, socket: false, tun: false, after_pause };
        let mut is_due = false;
        for event in &room[..found] {
            let (flags, data) = (event.flags, event.data.u64());
            if data == Event::Message as u64 {
                self.context.messages.clear_wakeup();
                ready.messages = true;
            } else if data == Event::Timer as u64 {
                self.timer.expired();
                is_due = true;
            } else if data == Event::Datagram as u64 {
                // Also after a socket error, which the next call clears.
                ready.socket = true;
            } else if data == Event::CookieReply as u64 {
                self.receive_cookie_reply(*now);
            } else if flags.intersects(epoll::EventFlags::ERR | epoll::EventFlags::HUP) {
                if self.context.number == 0 {
                    tracing::error!("the overlay device was deleted: the overlay engine stops");
                }
                return None;
            } else {
                ready.tun = true;
            }
        }
        // A response may arrive just before the liveness check: read it first.
        Some(if is_due { Ready::ANY } else { ready })
    }

    /// Returns the number of events that it has put into `room`.
    fn poll_or_sleep(&mut self, room: &mut [epoll::Event], start: Instant) -> io::Result<usize> {
        let mut now = start;
        while self.context.polls && now - start < MAX_POLL && self.polling.may_poll(now) {
            // The receiver of the last packet may wait for this CPU.
            thread::yield_now();
            let found = epoll::wait(&self.events, &mut *room, Some(&Timespec::default()))?;
            let before = mem::replace(&mut now, Instant::now());
            self.polling.handle_poll(before, now);
            if found > 0 {
                return Ok(found);
            }
        }
        Ok(epoll::wait(&self.events, room, None)?)
    }
}

/// During a handover, relays a datagram to the other engine if it belongs to one of that engine's
/// sessions. Returns false if the datagram is for this engine.
fn relay_to_other_engine(context: &mut WorkerContext, from: OuterHeader, datagram: &[u8]) -> bool {
    let WorkerContext { relay_state, peers, drops, .. } = context;
    let relay = relay_state.relay.as_ref().filter(|_| !peers.is_for_this_engine(datagram));
    match relay.map(|relay| relay.send(from.peer, datagram)) {
        None => false,
        Some(Ok(sent)) => {
            drops.count(DropReason::UnderLoad, u64::from(!sent));
            true
        }
        Some(Err(RelayClosed)) => {
            relay_state.relay = None;
            false
        }
    }
}

/// Returns the number of the worker that has the session of a message. Initiations have no session
/// yet.
pub(crate) fn worker_of(message: &[u8]) -> Option<usize> {
    let byte = message.get(worker_byte_offset(*message.first()?))?;
    Some(worker_of_index(*byte).into())
}
