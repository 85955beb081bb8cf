//! Receives the datagrams that are not plain WireGuard over UDP.

use super::DataPath;
use crate::{
    DropReason,
    detours::{placeholder, stream::datagram_at},
    worker::{
        WorkerContext,
        paths::{Arrival, PathMessage},
        relay_to_other_engine,
    },
};
use shoal_paths::{FRAME_HEADER, Member, is_for_finder};
use std::{ops::Range, time::Instant};

impl DataPath {
    pub(crate) fn handle_path_message(
        &mut self,
        context: &mut WorkerContext,
        message: PathMessage,
        now: Instant,
    ) {
        let Some(paths) = &mut context.paths else { return };
        let read = paths.handle_message(message, &mut context.peers, now);
        paths.execute(&mut context.peers, &mut self.out, now);
        let Some(mut read) = read else { return };
        let mut owner: Option<Member> = None;
        let mut next = 0;
        while let Some(at) = datagram_at(&read.bytes, next) {
            next = at.end;
            if is_for_finder(&read.bytes[at.clone()]) {
                self.handle_path_datagram(
                    context,
                    Arrival::Stream(read.stream),
                    &mut read.bytes,
                    at,
                    now,
                );
                continue;
            }
            owner = owner.or_else(|| context.paths.as_ref()?.owner(read.stream));
            match owner {
                Some(owner) => self.handle_unwrapped(context, owner, &mut read.bytes, at, now),
                None => context.drops.count(DropReason::NotAuthentic, 1),
            }
        }
        self.deliver(context, &mut read.bytes);
    }

    /// Handles a challenge, a pong, or a frame to or from a relay.
    pub(super) fn handle_path_datagram(
        &mut self,
        context: &mut WorkerContext,
        arrival: Arrival,
        buf: &mut [u8],
        at: Range<usize>,
        now: Instant,
    ) {
        let Some(paths) = &mut context.paths else { return };
        let datagram = &buf[at.clone()];
        let result =
            paths.handle_datagram(arrival, datagram, &mut self.out, &mut self.unfragmented, now);
        paths.execute(&mut context.peers, &mut self.out, now);
        match result {
            Ok(Some(origin)) => {
                self.handle_unwrapped(context, origin, buf, at.start + FRAME_HEADER..at.end, now);
            }
            Ok(None) => {}
            Err(reason) => context.drops.count(reason, 1),
        }
        if self.out.is_full() {
            context.socket.send(&mut self.out, &context.drops);
        }
    }

    /// The origin only decides where a cookie goes. WireGuard finds the real sender by its key.
    fn handle_unwrapped(
        &mut self,
        context: &mut WorkerContext,
        origin: Member,
        buf: &mut [u8],
        at: Range<usize>,
        now: Instant,
    ) {
        let from = placeholder(origin).into();
        if !relay_to_other_engine(context, from, &buf[at.clone()]) {
            self.handle_datagram(context, from, buf, at, now);
        }
    }
}
