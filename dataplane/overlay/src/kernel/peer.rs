//! What is known about one peer of the kernel's device, and which echo requests it is sent. Pure.

use super::{changes, device::KernelPeer};
use crate::{
    PeerStatus,
    peers::{
        echo::OverlayAddresses,
        health::ReplyTimes,
        liveness::{Liveness, LivenessCheck, Patience},
        nat::Nat,
        path::{Depth, PathProber, PathReport},
        probe,
    },
};
use shoal_paths::{Budget, Priority};
use shoal_wireguard::REJECT_AFTER_TIME;
use std::{
    mem,
    time::{Duration, Instant},
};

/// How long a visit waits for a session. The kernel repeats a handshake after five seconds.
const SESSION_TIMEOUT: Duration = Duration::from_secs(7);

/// A measurement without traffic.
#[derive(Clone, Copy)]
struct Visit {
    since: Instant,
    is_check: bool,
}

pub(super) struct WatchedPeer {
    /// Identifies it while it is in the set.
    pub(super) number: u32,
    pub(super) addresses: Option<OverlayAddresses>,
    /// The requested interval of keepalives.
    pub(super) keepalive: Option<u16>,
    pub(super) is_anchor: bool,
    /// Whether it is an anchor or one of few peers, which need no traffic to get a session.
    pub(super) is_kept_ready: bool,
    /// Whether this node sends from a private address to its public one.
    pub(super) is_beyond_router: bool,
    /// Whether a check is queued or running.
    pub(super) is_pending: bool,
    /// Whether the last visit got no session.
    pub(super) is_unanswered: bool,
    pub(super) liveness: Liveness,
    pub(super) path: PathProber,
    pub(super) nat: Nat,
    pub(super) replies: ReplyTimes,
    pub(super) last: KernelPeer,
    /// When it last drew on the budget.
    pub(super) last_served: Option<Instant>,
    visit: Option<Visit>,
    report: Option<(PathReport, Instant)>,
    handshakes: u64,
    /// Bytes of the engine's own requests since the last poll, as data messages.
    own_bytes: u64,
    /// Whether the peer was sent other packets since the last tick of its path.
    used_since_tick: bool,
}

impl WatchedPeer {
    pub(super) fn new(number: u32, device_mtu: u16) -> WatchedPeer {
        WatchedPeer {
            number,
            addresses: None,
            keepalive: None,
            is_anchor: false,
            is_kept_ready: false,
            is_beyond_router: false,
            is_pending: false,
            is_unanswered: false,
            liveness: Liveness::default(),
            path: PathProber::new(device_mtu),
            nat: Nat::default(),
            replies: ReplyTimes::default(),
            last: KernelPeer::default(),
            last_served: None,
            visit: None,
            report: None,
            handshakes: 0,
            own_bytes: 0,
            used_since_tick: false,
        }
    }

    /// Whether its state has to be polled even if the device has sent nothing.
    pub(super) fn is_busy(&self) -> bool {
        self.liveness.is_waiting() || self.visit.is_some() || self.is_up() && self.path.is_busy()
    }

    /// Evaluates the peer's state in the kernel.
    pub(super) fn update(&mut self, now: KernelPeer) {
        let before = mem::replace(&mut self.last, now);
        if now.received > before.received {
            self.liveness.received();
            self.is_unanswered = false;
        }
        let sent = now.sent.saturating_sub(before.sent);
        // The kernel does not count a packet that waits for a session, but only its handshake.
        let is_own_handshake = self.is_kept_ready || self.visit.is_some() || self.is_unanswered;
        let has_queued = sent > 0 && !self.is_up() && !is_own_handshake;
        if changes::includes_packets(sent, mem::take(&mut self.own_bytes)) || has_queued {
            self.liveness.sent();
            self.used_since_tick = true;
        }
        // There was a new handshake if the last one is younger than before.
        self.handshakes += u64::from(match (before.age, now.age) {
            (None, Some(_)) => true,
            (Some(before), Some(now)) => now < before,
            _ => false,
        });
        if before.endpoint.is_some() && before.endpoint != now.endpoint {
            self.path.path_changed();
            self.nat = Nat::default();
        }
    }

    pub(super) fn check_liveness(
        &mut self,
        budget: &Budget,
        is_late: bool,
        out: &mut Vec<Vec<u8>>,
        now: Instant,
    ) -> LivenessCheck {
        let Some(addresses) = self.addresses else {
            self.liveness.reset();
            return LivenessCheck::default();
        };
        let patience = Patience {
            is_late,
            round_trip: self.path.report().round_trip,
            slowdown: budget.slowdown(),
            is_first_contact: !self.is_up(),
        };
        let check = self.liveness.check_within(now, patience, |priority| {
            !self.replies.awaits_more_replies(budget, now) && budget.spend(priority, 1, now)
        });
        if check.send_request {
            self.replies.handle_echo_request(now);
            self.send(&addresses.request(), out, now);
        }
        check
    }

    /// Measures the path. An echo request begins a session where there is none.
    pub(super) fn visit(
        &mut self,
        depth: Depth,
        budget: &Budget,
        out: &mut Vec<Vec<u8>>,
        now: Instant,
    ) {
        let Some(addresses) = self.addresses else { return };
        self.visit = Some(Visit { since: now, is_check: depth > Depth::Brief });
        self.path.start_with(depth, now);
        if !self.is_up() {
            budget.charge(1, now);
            self.send(&addresses.request(), out, now);
        }
    }

    /// Sends the probes that are due, if there is a session.
    pub(super) fn probe(&mut self, budget: &Budget, out: &mut Vec<Vec<u8>>, now: Instant) {
        let Some(addresses) = self.addresses else { return };
        if !self.is_up() {
            if self.visit.is_some_and(|visit| now >= visit.since + budget.stretch(SESSION_TIMEOUT))
            {
                self.is_unanswered = true;
                self.end_visit();
            }
            return;
        }
        let used = mem::take(&mut self.used_since_tick);
        if self.is_kept_ready {
            self.path.start_if_due(Depth::Full, used, now);
        } else if used {
            self.path.start_if_due(Depth::Brief, used, now);
        }
        let is_needed = used || self.is_kept_ready || self.is_pending;
        let priority = if is_needed { Priority::Upkeep } else { Priority::Background };
        if !(used || self.path.is_busy()) || budget.ready_at(priority, now) > now {
            return;
        }
        let (requests, started) = self.path.advance(used, now);
        if let Some(started) = started {
            self.path.report().log(addresses.peer);
            self.report = Some((self.path.report(), started));
            if self.visit.is_some_and(|visit| started >= visit.since) {
                self.end_visit();
            }
        }
        for request in requests {
            budget.charge(1, now);
            self.send(&probe::request(request.number, request.length, addresses), out, now);
        }
    }

    pub(super) fn set_device_mtu(&mut self, mtu: u16) {
        self.path = PathProber::new(mtu);
        self.end_visit();
    }

    pub(super) fn status(&self, public_key: [u8; 32], now: Instant) -> PeerStatus {
        PeerStatus {
            public_key,
            endpoint: self.last.endpoint,
            last_handshake: self.last.age,
            handshakes: self.handshakes,
            rx_bytes: self.last.received,
            tx_bytes: self.last.sent,
            workers: usize::from(self.last.age.is_some()),
            unresponsive: self.liveness.is_unresponsive(),
            unanswered: self.is_unanswered,
            pending: self.is_pending,
            path: self.report.map(|(report, started)| (report, now - started)),
            ..PeerStatus::default()
        }
    }

    fn is_up(&self) -> bool {
        self.last.age.is_some_and(|age| age < REJECT_AFTER_TIME)
    }

    fn end_visit(&mut self) {
        if self.visit.take().is_some_and(|visit| visit.is_check) {
            self.is_pending = false;
        }
    }

    fn send(&mut self, request: &[u8], out: &mut Vec<Vec<u8>>, now: Instant) {
        self.own_bytes += changes::message_length(request.len(), self.path.device_mtu());
        self.last_served = Some(now);
        out.push(request.to_vec());
    }
}
