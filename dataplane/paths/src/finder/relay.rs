//! Handles frames to and from relays. A relay keeps no state for the pairs that it serves.

use super::{Finder, Rejection, Verdict};
use crate::{FRAME_HEADER, FrameHeader, Hop, Link, Path, Route, is_for_finder, message};
use std::time::{Duration, Instant};

/// A relay forwards 2 Gbit/s for one sender, and 4 Gbit/s in all.
const BYTE_OF_SENDER: Duration = Duration::from_nanos(4);
const BYTE_OF_ALL: Duration = Duration::from_nanos(2);
/// A shorter datagram counts as this many bytes, because it costs about as much CPU time.
const MIN_CHARGE: usize = 1_000;
/// Bytes of WireGuard's shortest message, a keepalive.
const MIN_PAYLOAD: usize = 32;

impl Finder {
    pub(super) fn handle_frame(
        &mut self,
        link: Link,
        datagram: &[u8],
        now: Instant,
    ) -> Result<Verdict, Rejection> {
        let header = FrameHeader::parse(datagram).ok_or(Rejection::Malformed)?;
        let payload = &datagram[FRAME_HEADER..];
        let is_message = payload.first() == Some(&message::TYPE);
        let is_nested = is_for_finder(payload) && !is_message;
        if payload.len() < MIN_PAYLOAD || is_nested || header.other == header.sender {
            return Err(Rejection::Malformed);
        }
        self.check_sender(link, &header, now)?;
        if header.is_to_relay {
            return self.forward(link, &header, payload.len(), now).map(Verdict::Forward);
        }
        let path = Path::Relay(header.sender);
        if is_message {
            if message::Message::parse(payload).is_none_or(|inner| inner.sender != header.other) {
                return Err(Rejection::Malformed);
            }
            let is_over_stream = header.is_from_stream || matches!(link, Link::Stream(_));
            self.handle_message(path, is_over_stream, payload, now)?;
            return Ok(Verdict::Consumed(header.sender));
        }
        let origin = self.peers.get(&header.other).ok_or(Rejection::NotAuthentic)?;
        if origin.proof().is_none() {
            self.test_path(header.other, path, now);
        }
        Ok(Verdict::Deliver(header.other))
    }

    fn check_sender(
        &mut self,
        link: Link,
        header: &FrameHeader,
        now: Instant,
    ) -> Result<(), Rejection> {
        if !self.key(header.sender).is_some_and(|key| key.has_token(&header.token)) {
            return Err(Rejection::RelayDenied);
        }
        // Anyone on the path can copy a token, but cannot respond to a challenge.
        if !self.peers.get(&header.sender).is_some_and(|sender| sender.is_at(link)) {
            self.test_path(header.sender, Path::Link(link), now);
            return Err(Rejection::RelayDenied);
        }
        Ok(())
    }

    fn forward(
        &mut self,
        from: Link,
        header: &FrameHeader,
        bytes: usize,
        now: Instant,
    ) -> Result<Route, Rejection> {
        if !self.relays {
            return Err(Rejection::RelayDenied);
        }
        let link = self.peers.get(&header.other).and_then(|destination| destination.link());
        let link = link.ok_or(Rejection::RelayDenied)?;
        let token = self.key(header.other).ok_or(Rejection::RelayDenied)?.token();
        let sender = self.peers.get_mut(&header.sender).ok_or(Rejection::RelayDenied)?;
        let charge = bytes.max(MIN_CHARGE) as u32;
        if !sender.relayed.spend(BYTE_OF_SENDER * charge, now)
            || !self.relayed.spend(BYTE_OF_ALL * charge, now)
        {
            return Err(Rejection::RelayLimit);
        }
        let forwarded = FrameHeader {
            is_to_relay: false,
            sender: self.own,
            other: header.sender,
            is_unfragmented: header.is_unfragmented,
            is_from_stream: matches!(from, Link::Stream(_)),
            token,
        };
        Ok(Route { hop: Hop { member: header.other, link }, header: Some(forwarded) })
    }
}
