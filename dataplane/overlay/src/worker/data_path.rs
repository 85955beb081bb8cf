//! A worker's data path: packets from the kernel become datagrams for peers, and the reverse.

mod indirect;

use super::{INITIATION, WorkerContext, batch::Batch, paths::Arrival, shaping::Shaping, worker_of};
use crate::{
    address::OuterHeader,
    detours::Detours,
    drops::DropReason,
    handshakes::HandshakeThreadMessage,
    lane::{self, thread::LaneMessage},
    packet::{
        coalesce, icmp_error,
        label::{HEADROOM, Labelled},
        omitted::Checksums,
        segment,
        vnet::{Kind, TUNNEL_LEN, Vnet},
    },
    peers::{SendVia, session::HEADER, set::WorkerMessage},
};
use shoal_maps::peer_of_index;
use shoal_wireguard::Message;
use std::{
    io::{self, IoSlice},
    ops::Range,
    time::Instant,
};

/// Pieces of a packet that is written to the kernel unmerged: a virtio header and the packet.
const UNMERGED_PIECES: usize = 2;
/// Refused batches in a row after which merging is switched off. Kernels from commit e269d79 to
/// 89add40 refuse every merged packet.
const MAX_REFUSED_BATCHES: u32 = 4;
/// ICMP errors per tick to senders of packets that are longer than the path MTU.
const MAX_ICMP_ERRORS: u32 = 50;

/// Buffers and state of the data path.
pub(crate) struct DataPath {
    /// Datagrams for the network.
    pub(crate) out: Batch,
    /// Datagrams that must be sent with DF set.
    pub(crate) unfragmented: Batch,
    pub(crate) shaping: Shaping,
    /// Positions of the packets for the kernel in the receive buffer.
    packets: Vec<(Range<usize>, Checksums)>,
    /// ICMP errors that may still be sent in this tick.
    icmp_errors_left: u32,
    /// Batches in a row of which the kernel refused every merged packet.
    refused_batches: u32,
}

impl DataPath {
    pub(crate) fn new(detours: &Detours) -> DataPath {
        DataPath {
            out: Batch::with_detours(detours.clone()),
            unfragmented: Batch::with_detours(detours.clone()).unfragmented(),
            shaping: Shaping::default(),
            packets: vec![],
            icmp_errors_left: MAX_ICMP_ERRORS,
            refused_batches: 0,
        }
    }

    /// Call it every 250 ms.
    pub(crate) fn tick(&mut self) {
        self.icmp_errors_left = MAX_ICMP_ERRORS;
    }

    /// Segments, encrypts and batches a packet from the kernel. In `raw` it follows [`HEADROOM`]
    /// free bytes and the virtio header.
    pub(crate) fn send_packet(
        &mut self,
        context: &mut WorkerContext,
        raw: &mut [u8],
        now: Instant,
    ) {
        let WorkerContext { tun, peers, socket, drops, threads, device_mtu, label_key, .. } =
            context;
        let (out, own_address) = (&mut self.out, peers.own_address());
        let start = HEADROOM + tun.vnet_len();
        let labelled = Labelled::find(raw.get(start..).unwrap_or_default(), *label_key);
        let mut peer_to_probe = None;
        let sent = match raw.split_at_checked(start) {
            None => Err(DropReason::Malformed),
            Some((front, packet)) => match (
                Vnet::parse(&front[HEADROOM..]),
                peers.route(labelled.as_ref().map_or(packet, Labelled::outer), out, now),
            ) {
                (None, _) => Err(DropReason::Malformed),
                (_, Err(reason)) => Err(reason),
                (Some(vnet), Ok(SendVia::Session(peer, session))) => {
                    let (vnet, packet) = match &labelled {
                        Some(labelled) => labelled.encapsulate(vnet, raw, start),
                        None => (vnet, &mut raw[start..]),
                    };
                    let path_mtu = session.path_mtu();
                    let mtu = path_mtu.map_or(*device_mtu, |path_mtu| path_mtu.min(*device_mtu));
                    // A packet that is too long is sent in spite of the error. The outer packet may
                    // be fragmented, and the ICMP error may not reach the sender.
                    let reports_errors = self.icmp_errors_left > 0;
                    let too_long = match icmp_error::is_routing_mesh(packet, own_address) {
                        true => icmp_error::too_long_in_mesh,
                        false => icmp_error::too_long,
                    };
                    let (mut error, checksums) = (None, session.checksums(now));
                    let segment_limit = session.segment_limit(mtu);
                    let is_shaped = context.number == 0 && session.is_shaped();
                    if !is_shaped && session.is_worth_probe(packet.len(), now) {
                        peer_to_probe = Some(peer);
                    }
                    let send = |segment: &[u8]| {
                        if segment.len() > mtu && reports_errors && error.is_none() {
                            error = too_long(segment, mtu);
                        }
                        if is_shaped {
                            self.shaping.enqueue(peer, segment, own_address, now);
                        } else {
                            session.send_packet(segment, mtu, out, drops, now);
                        }
                    };
                    let split = segment::split(&vnet, packet, segment_limit, checksums, send);
                    if let Some(error) = error {
                        self.icmp_errors_left -= 1;
                        let header = IoSlice::new(&[0; TUNNEL_LEN][..tun.vnet_len()]);
                        // If this error is lost, the next long packet causes another one.
                        let _ = tun.write(&[header, IoSlice::new(&error)]);
                    }
                    split.map_err(|segment::Malformed| DropReason::Malformed)
                }
                (Some(_), Ok(SendVia::FirstWorker)) => {
                    let message = WorkerMessage::Packet(raw.to_vec());
                    let sent = threads.workers[0].try_send(message);
                    sent.then_some(()).ok_or(DropReason::QueueFull)
                }
            },
        };
        if let Err(reason) = sent {
            drops.count(reason, 1);
        }
        if out.is_full() {
            socket.send(out, drops);
        }
        match peer_to_probe {
            Some(peer) if context.number == 0 => self.shaping.probe(peer, context, out),
            Some(peer) => {
                // If the message is lost, further traffic repeats it.
                let _ = threads.workers[0].try_send(WorkerMessage::Loaded(peer));
            }
            None => {}
        }
    }

    /// Handles the datagram at `at` in `buf`. Its packet is decrypted in place and must stay there
    /// until it is [delivered](DataPath::deliver). Datagrams for other threads are forwarded to
    /// them.
    pub(crate) fn handle_datagram(
        &mut self,
        context: &mut WorkerContext,
        from: OuterHeader,
        buf: &mut [u8],
        at: Range<usize>,
        now: Instant,
    ) {
        let datagram = &buf[at.clone()];
        if context.paths.is_some() && shoal_paths::is_for_finder(datagram) {
            return self.handle_path_datagram(context, Arrival::Udp(from), buf, at, now);
        }
        let worker = worker_of(datagram).unwrap_or(context.number);
        let forwarded = match datagram {
            [INITIATION, ..] => {
                let message = HandshakeThreadMessage::Datagram(from, datagram.to_vec());
                Some(context.threads.handshakes.try_send(message))
            }
            _ if worker == context.number => None,
            _ => {
                let worker = context.threads.workers.get(worker);
                let message = || WorkerMessage::Datagram(from, datagram.to_vec());
                worker.map(|worker| worker.try_send(message()))
            }
        };
        match forwarded {
            Some(sent) => context.drops.count(DropReason::UnderLoad, u64::from(!sent)),
            None => self.handle_own_datagram(context, from, buf, at, now),
        }
    }

    /// Handles a datagram for this worker.
    fn handle_own_datagram(
        &mut self,
        context: &mut WorkerContext,
        from: OuterHeader,
        buf: &mut [u8],
        at: Range<usize>,
        now: Instant,
    ) {
        if !context.can_deliver() {
            return context.drops.count(DropReason::DeviceRefused, 1);
        }
        let start = at.start + HEADER;
        let (peers, out) = (&mut context.peers, &mut self.out);
        if let Some((len, checksums)) = peers.handle_datagram(from, &mut buf[at.clone()], out, now)
            && pass_to_lane(context, &buf[at], len).is_none()
        {
            self.packets.push((start..start + len, checksums));
        }
        if self.out.is_full() {
            context.socket.send(&mut self.out, &context.drops);
        }
    }

    /// Sends the replies to the network, and writes the decrypted packets in `buf` to the kernel.
    pub(crate) fn deliver(&mut self, context: &mut WorkerContext, buf: &mut [u8]) {
        let WorkerContext { tun, delivery, peers, socket, drops, threads, merges, .. } = context;
        socket.send(&mut self.out, drops);
        socket.send_unfragmented(&mut self.unfragmented);
        let (vnet_len, own_address) = (tun.vnet_len(), peers.own_address());
        let kinds: &[Kind] = match (*merges, tun.udp_offload()) {
            (false, _) => &[],
            (true, false) => &[Kind::Tcp],
            (true, true) => &[Kind::Tcp, Kind::Udp],
        };
        let (mut accepted, mut refused) = (false, false);
        coalesce::merge(buf, &self.packets, vnet_len, kinds, own_address, |pieces| {
            let is_merged = pieces.len() > UNMERGED_PIECES;
            match tun.write(pieces) {
                Ok(()) => accepted |= is_merged,
                Err(error) => {
                    refused |= is_merged && error.kind() == io::ErrorKind::InvalidInput;
                    tracing::trace!(%error, "the device refused a packet");
                    delivery.handle_error(&error);
                    drops.count(DropReason::DeviceRefused, 1);
                }
            }
        });
        self.refused_batches = if accepted || !refused { 0 } else { self.refused_batches + 1 };
        if self.refused_batches == MAX_REFUSED_BATCHES {
            tracing::warn!(
                "the kernel rejects coalesced packets (GRO) on the TUN device: packets are \
                 written one by one"
            );
            *merges = false;
        }
        self.packets.clear();
        for (peer, keys) in peers.take_announced() {
            // If the message is lost, the peer's next announcement repeats it.
            let _ = threads.handshakes.try_send(HandshakeThreadMessage::SetWorkerKeys(peer, keys));
        }
    }
}

/// Gives the packet in a decrypted datagram to the lane's thread. None if it is not for that.
fn pass_to_lane(context: &WorkerContext, datagram: &[u8], len: usize) -> Option<()> {
    let (thread, packet) = (context.threads.lane.as_ref()?, &datagram[HEADER..HEADER + len]);
    lane::message::kind_of(packet, context.peers.own_address()?)?;
    let peer = peer_of_index(Message::parse(datagram)?.receiver()?);
    let sent = thread.try_send(LaneMessage::Packet(peer, packet.to_vec()));
    context.drops.count(DropReason::UnderLoad, u64::from(!sent));
    Some(())
}
