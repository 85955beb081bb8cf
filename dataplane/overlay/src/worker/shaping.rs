//! Connects the workers to the [`Shaper`].
//!
//! Only the first worker's shaper has paths. The other workers tell it when their traffic is worth a
//! probe, and pass it their packets while a path is shaped, so that all flows share one queue.

mod class;

use super::{WorkerContext, batch::Batch};
use crate::{
    DropReason,
    peers::{PeerTable, session::shaping::Route},
};
use shoal_shaper::{Packet, Shaper};
use std::{collections::BTreeMap, hash::RandomState, net::Ipv4Addr, time::Instant};

#[derive(Default)]
pub(crate) struct Shaping {
    shaper: Shaper,
    /// The route to which each path's measurements apply.
    routes: BTreeMap<u32, Route>,
    /// Secret, so that a container cannot aim its packets at another flow's queue.
    hasher: RandomState,
}

impl Shaping {
    /// Sends a probe if the traffic to the peer is worth one.
    pub(crate) fn probe(&mut self, peer: u32, context: &mut WorkerContext, out: &mut Batch) {
        // The pass may have begun a while ago, which would look like a queue.
        let now = Instant::now();
        let WorkerContext { peers, drops, relay_state, .. } = context;
        let Some(session) = peers.session_of(peer).filter(|_| !relay_state.hands_over) else {
            return;
        };
        let Some(route) = session.probed_route(now) else { return };
        match self.routes.insert(peer, route) {
            None => self.shaper.add_path(peer, session.min_round_trip(), now),
            Some(before) if before != route => self.shaper.handle_route_change(peer, now),
            Some(_) => {}
        }
        let sent = session.record().bytes_on_line().sent;
        let may_spend = || session.may_probe_without_load(now);
        if let Some(probe) = self.shaper.poll_probe(peer, sent, may_spend, now) {
            session.send_load_probe(probe, out, drops, now);
        }
    }

    /// Queues a segment for a shaped path.
    pub(crate) fn enqueue(
        &mut self,
        peer: u32,
        segment: &[u8],
        own_address: Option<Ipv4Addr>,
        now: Instant,
    ) {
        let class::Sorted { flow, class } = class::sort(segment, own_address, &self.hasher);
        self.shaper.handle_packet(peer, Packet { bytes: segment.to_vec(), flow, class }, now);
    }

    /// Handles the replies to probes, and sends the packets that are due. Returns whether it sent any.
    #[inline]
    pub(crate) fn advance(&mut self, context: &mut WorkerContext, out: &mut Batch) -> bool {
        if context.peers.has_load_replies() {
            self.handle_replies(context);
        }
        !self.shaper.shaped().is_empty() && self.send_due(context, out)
    }

    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        self.shaper.poll_timeout(now)
    }

    pub(crate) fn forget_removed(&mut self, peers: &PeerTable) {
        self.routes.retain(|peer, _| peers.contains(*peer));
        self.shaper.retain(|peer| peers.contains(peer));
    }

    /// Empties the queues, whose packets would be lost when this engine ends.
    pub(crate) fn release_all(&mut self) {
        self.shaper.release_all();
    }

    fn handle_replies(&mut self, context: &mut WorkerContext) {
        for arrived in context.peers.take_load_replies() {
            let Some(session) = context.peers.session_of(arrived.peer) else { continue };
            if context.relay_state.hands_over {
                continue;
            }
            let record = session.record();
            let sent = record.bytes_on_line().sent;
            self.shaper.handle_reply(arrived.peer, arrived.reply, sent, arrived.at);
            record.set_probe_interval(self.shaper.probe_interval(arrived.peer));
            record.set_load(self.shaper.load(arrived.peer));
            record.set_shaped(self.shaper.shaped().contains(&arrived.peer));
        }
    }

    fn send_due(&mut self, context: &mut WorkerContext, out: &mut Batch) -> bool {
        let now = Instant::now();
        if self.poll_timeout(now).is_none_or(|due| now < due) {
            return false;
        }
        let mut has_sent = false;
        for peer in Vec::from_iter(self.shaper.shaped().iter().copied()) {
            has_sent |= self.send_to(peer, context, out, now);
        }
        context.socket.send(out, &context.drops);
        context.drops.count(DropReason::LineFull, self.shaper.take_dropped());
        has_sent
    }

    fn send_to(
        &mut self,
        peer: u32,
        context: &mut WorkerContext,
        out: &mut Batch,
        now: Instant,
    ) -> bool {
        let WorkerContext { peers, socket, drops, device_mtu, .. } = context;
        let Some(session) = peers.session_of(peer) else { return false };
        let mut bytes = 0;
        while let Some(mut packet) = self.shaper.poll_packet(peer, now) {
            session.send_shaped(&mut packet, *device_mtu, out, drops, now);
            bytes += packet.len();
            if out.is_full() {
                socket.send(out, drops);
            }
        }
        if !self.shaper.shaped().contains(&peer) {
            session.record().set_shaped(false);
            session.record().set_load(self.shaper.load(peer));
        }
        if bytes > 0 && session.is_worth_probe(bytes, now) {
            self.probe(peer, context, out);
        }
        bytes > 0
    }
}
