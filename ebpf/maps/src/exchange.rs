//! Follows a connection's requests and responses without reading them. Pure.
//!
//! ```text
//!          SYN-ACK         client's data          task's data             client's data
//! Opening ────────▶ Open ───────────────▶ Asked ───────────────▶ Answered ─────────────▶ a later
//!    │                                    ▲   │ client's FIN        ▲                    request
//!    └──────────────▶ Greeting ───────────┘   └─▶ HalfClosed ───────┘
//!  if the task usually speaks first
//! ```
//!
//! A FIN or a reset from either side frees the entry, apart from the early FIN that is shown.
use crate::{Address, TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN, mix};

/// Entries of map `EXCHANGES` (array of [`Exchanges`]). A connection whose entry is in use by
/// another one is not measured.
pub const MAX_EXCHANGES: u32 = 4_096;
/// Flag beside TCP's own: the segment has a payload.
pub const HAS_DATA: u32 = 1 << 8;

const MILLISECOND: u64 = 1_000_000;
/// A client that leaves sooner has cancelled its request, or has only closed its own direction.
const MIN_PATIENCE: u64 = 250 * MILLISECOND;
/// What a task does later on an unused connection is caused by its idle timeout.
const PROMPT: u64 = 1_000 * MILLISECOND;
/// A SYN that is repeated sooner was refused, not lost (RFC 6298, 2.1).
const MIN_SYN_TIMEOUT: u64 = 500 * MILLISECOND;
/// A request keeps its entry for this time, and a connection with later requests for `KEPT_FOR`.
const PENDING_FOR: u64 = 5_000 * MILLISECOND;
const KEPT_FOR: u64 = 30_000 * MILLISECOND;
/// Pause between two samples of a connection's later requests. It bounds their cost.
const SAMPLE_PAUSE: u64 = 10 * MILLISECOND;

/// The stages of an [`Exchange`].
pub mod stage {
    /// The SYN is on its way.
    pub const OPENING: u8 = 1;
    /// Neither side has sent data.
    pub const OPEN: u8 = 2;
    /// The same, and the task is expected to speak first.
    pub const GREETING: u8 = 3;
    /// The client waits for a response.
    pub const ASKED: u8 = 4;
    /// The client has sent FIN right after its request.
    pub const HALF_CLOSED: u8 = 5;
    /// The response has begun.
    pub const ANSWERED: u8 = 6;
}

/// Entry of map `EXCHANGES`. The many short connections use only `first`, and so do not displace
/// those of a pool.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Exchanges {
    /// A connection up to its second request.
    pub first: Exchange,
    /// A connection from its second request on.
    pub later: Exchange,
}

/// One connection or UDP flow to a task.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Exchange {
    /// Its [`exchange_hash`]; 0: the entry is free.
    pub flow: u64,
    /// The task.
    pub task: u64,
    /// Monotonic time at which the stage began, or of the request's last segment, ns.
    pub since: u64,
    /// A hash of the client's address.
    pub client: u32,
    /// Sequence number of the client's last segment.
    pub sequence: u32,
    /// Time of the handshake, µs. Response times leave it out, so that distance is not slowness.
    pub round_trip_us: u32,
    /// The task's port, network order bytes.
    pub port: [u8; 2],
    /// One of [`stage`].
    pub stage: u8,
    /// A [`crate::Reach`], and the bit [`Exchange::REPEATED`].
    pub flags: u8,
}

/// What a packet has shown. Stored as `u32`, because functions of the programs take only numbers.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Observed {
    /// Nothing that is counted.
    Nothing = 0,
    /// A connection is opened.
    Opened = 1,
    /// Its SYN or its request was sent again.
    Retransmitted = 2,
    /// The client begins to wait.
    Asked = 3,
    /// The client speaks first after all.
    NotGreeted = 4,
    /// The response begins.
    Answered = 5,
    /// The task speaks first.
    Greeted = 6,
    /// The task has reset the connection without a response.
    Reset = 7,
    /// The task has closed it without a response.
    Closed = 8,
    /// The client has waited, and has given up.
    Abandoned = 9,
    /// A later response begins.
    AnsweredAgain = 10,
}

/// Identifies a flow in the client's direction; never 0.
#[inline(always)]
pub const fn exchange_hash(client: &Address, server: &Address, ports: u32, protocol: u8) -> u64 {
    let [a, b] = client.halves();
    let [c, d] = server.halves();
    let rest = (ports as u64) << 8 | protocol as u64;
    let addresses = mix(a ^ b ^ (c ^ d).rotate_left(29));
    mix(addresses ^ rest) | 1 << 63
}

impl Exchange {
    /// Bit of [`Exchange::flags`]: a retransmission has been counted.
    pub const REPEATED: u8 = 0x80;

    /// The [`crate::Reach`].
    #[inline(always)]
    pub const fn reach(&self) -> u8 {
        self.flags & !Exchange::REPEATED
    }

    /// Whether a new connection may take this entry of [`Exchanges::first`].
    #[inline(always)]
    pub const fn gives_way(&self, now: u64) -> bool {
        self.flow == 0 || !self.is_pending() || now > self.since + PENDING_FOR
    }

    /// Whether another connection may take this entry of [`Exchanges::later`].
    #[inline(always)]
    pub const fn is_idle(&self, now: u64) -> bool {
        self.flow == 0 || now > self.since + KEPT_FOR
    }

    /// Whether a later request is left out of the sample.
    #[inline(always)]
    pub const fn is_resting(&self, now: u64) -> bool {
        self.stage == stage::ANSWERED && now < self.since + SAMPLE_PAUSE
    }

    #[inline(always)]
    const fn is_pending(&self) -> bool {
        self.stage >= stage::GREETING && self.stage <= stage::HALF_CLOSED
    }

    /// The time that the task has taken so far, µs.
    #[inline(always)]
    pub const fn took_us(&self, now: u64) -> u64 {
        (now.saturating_sub(self.since) / 1_000).saturating_sub(self.round_trip_us as u64)
    }

    /// Handles a copy of the SYN.
    #[inline(always)]
    pub fn handle_repeated_syn(&mut self, now: u64) -> Observed {
        if self.stage != stage::OPENING {
            return Observed::Nothing;
        }
        let was_lost = now >= self.since + MIN_SYN_TIMEOUT;
        self.since = now;
        if was_lost { self.retransmitted() } else { Observed::Nothing }
    }

    #[inline(always)]
    fn retransmitted(&mut self) -> Observed {
        let is_counted = self.flags & Exchange::REPEATED != 0;
        self.flags |= Exchange::REPEATED;
        if is_counted { Observed::Nothing } else { Observed::Retransmitted }
    }

    /// Handles a segment of the client with these flags of TCP and [`HAS_DATA`].
    #[inline(always)]
    pub fn handle_client(&mut self, flags: u32, sequence: u32, now: u64) -> Observed {
        let mut observed = Observed::Nothing;
        if flags & HAS_DATA != 0 {
            observed = self.handle_request(sequence, now);
        }
        if flags as u8 & (TCP_FIN | TCP_RST) == 0 {
            return observed;
        }
        let is_waiting = self.stage == stage::ASKED || self.stage == stage::GREETING;
        if is_waiting && now >= self.since + MIN_PATIENCE {
            self.flow = 0;
            return Observed::Abandoned;
        }
        if self.is_pending() && flags as u8 & TCP_RST == 0 {
            self.stage = stage::HALF_CLOSED;
        } else {
            self.flow = 0;
        }
        observed
    }

    #[inline(always)]
    fn handle_request(&mut self, sequence: u32, now: u64) -> Observed {
        let observed = match self.stage {
            stage::ASKED if sequence == self.sequence => return self.retransmitted(),
            stage::ASKED => Observed::Nothing,
            stage::OPEN | stage::ANSWERED => Observed::Asked,
            stage::GREETING => Observed::NotGreeted,
            _ => return Observed::Nothing,
        };
        // An upload is complete only with its last segment.
        self.stage = stage::ASKED;
        self.since = now;
        self.sequence = sequence;
        observed
    }

    /// Handles the task's SYN-ACK.
    #[inline(always)]
    pub fn handle_accepted(&mut self, speaks_first: bool, now: u64) -> Observed {
        self.round_trip_us = (now.saturating_sub(self.since) / 1_000) as u32;
        self.since = now;
        if speaks_first {
            self.stage = stage::GREETING;
            return Observed::Asked;
        }
        self.stage = stage::OPEN;
        Observed::Nothing
    }

    /// Whether the task's segment with these flags accepts the connection.
    #[inline(always)]
    pub const fn is_accepted_by(&self, flags: u32) -> bool {
        self.stage == stage::OPENING && flags as u8 & (TCP_SYN | TCP_ACK) == TCP_SYN | TCP_ACK
    }

    /// Handles any other segment or datagram of the task.
    #[inline(always)]
    pub fn handle_task(&mut self, flags: u32, now: u64) -> Observed {
        if self.stage == stage::OPENING {
            // Refusals have counters of their own, and the SYN may still go to another task.
            return Observed::Nothing;
        }
        let ends = flags as u8 & (TCP_FIN | TCP_RST) != 0;
        let is_prompt = self.stage == stage::OPEN && now < self.since + PROMPT;
        let mut observed = Observed::Nothing;
        if flags & HAS_DATA != 0 && flags as u8 & TCP_RST == 0 {
            if self.stage != stage::ANSWERED {
                if self.is_pending() {
                    observed = Observed::Answered;
                } else if is_prompt {
                    observed = Observed::Greeted;
                }
                self.stage = stage::ANSWERED;
                self.since = now;
            }
        } else if ends && (is_prompt || self.is_pending() && self.stage != stage::HALF_CLOSED) {
            observed = if flags as u8 & TCP_RST != 0 { Observed::Reset } else { Observed::Closed };
        }
        if ends {
            self.flow = 0;
        }
        observed
    }
}

#[cfg(test)]
mod tests;
