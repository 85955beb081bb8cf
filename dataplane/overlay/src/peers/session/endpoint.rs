//! Where a session sends: to the source of the peer's last message, as in WireGuard, or along the
//! path that the finder has chosen.

use super::PeerSession;
use crate::{address::OuterHeader, detours::is_placeholder, drops::Drops, worker::batch::Batch};
use shoal_paths::{Member, PathStatus};
use std::{net::SocketAddr, time::Instant};

/// What the finder needs to know about the first worker's sessions.
#[derive(Clone, Copy)]
pub(crate) enum PathEvent {
    /// A response is overdue.
    Silence(Member),
    /// The same, but nothing depends on the peer.
    IdleSilence(Member),
    /// The chosen path is in use.
    Traffic(Member),
    /// An authentic message has come from a new address.
    Source(Member, OuterHeader),
}

#[derive(Default)]
pub(super) struct PathState {
    /// Whether the finder has chosen the endpoint. Messages from elsewhere then do not move it.
    pub(super) is_chosen: bool,
    /// Whether keepalives continue without NAT, in case a firewall admits only replies.
    pub(super) is_anchor: bool,
    last_source: Option<SocketAddr>,
    unreported_source: Option<OuterHeader>,
    /// Whether an anchor sees this node at a translated address.
    pub(super) is_behind_nat: bool,
    /// The version of the first worker's endpoint that another worker has copied.
    version: Option<u64>,
}

impl PeerSession {
    pub(crate) fn use_path(&mut self, to: OuterHeader, status: PathStatus) {
        self.path_state.is_chosen = true;
        self.follow(to);
        self.record.set_chosen(Some(status));
    }

    pub(crate) fn release_path(&mut self, endpoint: SocketAddr) {
        self.path_state.is_chosen = false;
        self.path_state.last_source = None;
        self.set_endpoint(endpoint);
        self.record.set_chosen(None);
    }

    pub(crate) fn forget_path(&mut self) {
        if let Some(endpoint) = self.record.udp_endpoint() {
            self.release_path(endpoint);
        }
    }

    pub(crate) fn set_anchor(&mut self, is_anchor: bool) {
        self.path_state.is_anchor = is_anchor;
    }

    pub(crate) fn set_behind_nat(&mut self, is_behind_nat: bool) {
        self.path_state.is_behind_nat = is_behind_nat;
    }

    /// Whether the peer is an anchor that sees this node at a translated address.
    pub(crate) fn witnesses_nat(&self) -> bool {
        self.path_state.is_anchor && self.nat.is_found()
    }

    /// Whether datagrams go through a relay or over TLS.
    pub(crate) fn has_detour(&self) -> bool {
        self.endpoint.is_some_and(is_placeholder)
    }

    /// Repeats what may have been lost while there was no path.
    pub(crate) fn retry(&mut self, out: &mut Batch, drops: &Drops, now: Instant) {
        let is_awaited = self.is_needed(now) || self.liveness.is_waiting() || self.has_failed();
        if self.tunnel.is_busy() || is_awaited && !self.is_up(now) {
            self.request_handshake(self.handshake_priority(now), out, now);
        } else if let Some(addresses) = self.addresses
            && is_awaited
            && self.spend(self.priority(now), now)
        {
            self.replies.handle_echo_request(now);
            self.send_own_packet(&addresses.request(), out, drops, now);
        }
    }

    /// Copies the first worker's endpoint, if this is another worker's session.
    pub(crate) fn follow_first_worker(&mut self) {
        let Some(first) = &self.first_worker else { return };
        let version = first.endpoint_version();
        if self.path_state.version.replace(version) != Some(version) {
            self.endpoint = first.endpoint();
            self.source = first.source();
            self.path_state.is_chosen = first.chosen().is_some();
        }
    }

    pub(crate) fn take_new_source(&mut self) -> Option<PathEvent> {
        let from = self.path_state.unreported_source.take()?;
        Some(PathEvent::Source(Member(self.addresses?.peer), from))
    }

    pub(crate) fn silence(&self, now: Instant) -> Option<PathEvent> {
        let addresses = self.addresses.filter(|_| self.first_worker.is_none())?;
        let event = if self.is_needed(now) { PathEvent::Silence } else { PathEvent::IdleSilence };
        Some(event(Member(addresses.peer)))
    }

    pub(crate) fn traffic(&self) -> Option<PathEvent> {
        Some(PathEvent::Traffic(Member(self.addresses?.peer)))
    }

    pub(super) fn authentic(&mut self, from: OuterHeader, bytes: usize) {
        self.record.received(bytes);
        if self.first_worker.is_some() {
            return self.follow_first_worker();
        }
        if is_placeholder(from.peer) {
            return;
        }
        if self.path_state.last_source.replace(from.peer) != Some(from.peer) {
            self.path_state.unreported_source = Some(from);
        }
        if !self.path_state.is_chosen || self.endpoint == Some(from.peer) {
            self.follow(from);
        }
    }

    fn follow(&mut self, from: OuterHeader) {
        self.set_endpoint(from.peer);
        if let Some(own) = from.own
            && self.arrived_at.replace(own) != Some(own)
        {
            let is_usual = (self.source_to)(from.peer) == Some(own);
            self.set_source((!is_usual).then_some(own));
        }
    }

    /// The address to which the reply to an authentic message from `from` is sent.
    pub(super) fn reply_address(&self, from: OuterHeader) -> SocketAddr {
        self.endpoint.unwrap_or(from.peer)
    }
}
