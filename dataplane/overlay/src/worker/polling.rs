//! Decides whether a worker polls for the next packet before it sleeps. Pure.
//!
//! To wake a sleeping CPU takes longer than all the work on a short packet. So a worker polls while
//! it expects a packet at once: the response to a request, or the next request. It expects one if
//! the last wait after a packet in the same direction was short. It does not poll while packets
//! come in batches, where CPU time is the limit, nor while other threads need its CPU.

use std::time::{Duration, Instant};

/// Longest time of polling: a round trip within a data centre. The kernel's default for idle CPUs of
/// virtual machines (`guest_halt_poll_ns`) is the same.
pub(super) const MAX_POLL: Duration = Duration::from_micros(200);
/// Packets, and bytes, between two waits above which there is more than a single exchange.
const MAX_PACKETS: usize = 3;
const MAX_BYTES: usize = 4_000;
/// Time without polling after that. Sleeping lets packets gather, and batches cost less.
const PAUSE_AFTER_BATCH: Duration = Duration::from_millis(5);
/// Longest time for which other threads may take the CPU between two polls. The receiver of a packet
/// may need it for a moment.
const MAX_PREEMPTION: Duration = Duration::from_micros(100);
/// Time without polling after a longer preemption, in multiples of it. A thread that polls gets the
/// CPU back later than one that is woken, so this bounds the part of the time with such delays.
const PAUSE_AFTER_PREEMPTION: u32 = 200;
/// The longest such pause, for a host that was suspended during a poll.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Where a packet went.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    ToPeer,
    FromPeer,
}

/// Call `handle_packets` for all packets. Around each wait call `may_poll`, `handle_poll` for each
/// poll, and `handle_wait`.
pub(super) struct Polling {
    /// By direction: whether the last wait after such a packet was short.
    was_short: [bool; 2],
    /// Direction of the last packet since the last wait.
    last: Option<Direction>,
    /// Packets and bytes since the last wait.
    packets: usize,
    bytes: usize,
    paused_until: Instant,
}

impl Polling {
    pub(super) fn new(now: Instant) -> Polling {
        Polling { was_short: [false; 2], last: None, packets: 0, bytes: 0, paused_until: now }
    }

    pub(super) fn handle_packets(
        &mut self,
        direction: Direction,
        packets: usize,
        bytes: usize,
        now: Instant,
    ) {
        if packets == 0 {
            return;
        }
        self.last = Some(direction);
        self.packets = self.packets.saturating_add(packets);
        self.bytes = self.bytes.saturating_add(bytes);
        if self.packets > MAX_PACKETS || self.bytes > MAX_BYTES {
            self.pause(now + PAUSE_AFTER_BATCH);
        }
    }

    pub(super) fn may_poll(&self, now: Instant) -> bool {
        now >= self.paused_until && self.last.is_some_and(|last| self.was_short[last as usize])
    }

    /// The worker has offered its CPU to other threads at `start`, and has then polled once.
    pub(super) fn handle_poll(&mut self, start: Instant, now: Instant) {
        if now - start > MAX_PREEMPTION {
            self.pause(now + MAX_PAUSE.min((now - start) * PAUSE_AFTER_PREEMPTION));
        }
    }

    /// The worker has waited this long, polling included.
    pub(super) fn handle_wait(&mut self, length: Duration) {
        if let Some(last) = self.last.take() {
            self.was_short[last as usize] = length <= MAX_POLL;
        }
        (self.packets, self.bytes) = (0, 0);
    }

    fn pause(&mut self, until: Instant) {
        self.paused_until = self.paused_until.max(until);
    }
}

#[cfg(test)]
mod tests {
    use super::{Direction::*, *};

    const SHORT: Duration = Duration::from_micros(50);
    const LONG: Duration = Duration::from_millis(1);

    /// Returns whether the worker polls after each packet. Each has the wait that follows it.
    fn polls(packets: &[(Direction, usize, Duration)]) -> Vec<bool> {
        let mut now = Instant::now();
        let mut polling = Polling::new(now);
        let one = |&(direction, bytes, wait): &(Direction, usize, Duration)| {
            polling.handle_packets(direction, usize::from(bytes > 0), bytes, now);
            let polls = polling.may_poll(now);
            polling.handle_wait(wait);
            now += wait;
            polls
        };
        packets.iter().map(one).collect()
    }

    #[test]
    fn a_worker_polls_for_quick_responses_but_not_for_rare_requests() {
        let exchange = [(ToPeer, 100, SHORT), (FromPeer, 100, LONG)];
        assert_eq!(polls(&exchange.repeat(3)), [false, false, true, false, true, false]);
    }

    #[test]
    fn one_poll_in_vain_ends_the_polling() {
        let waits = [SHORT, SHORT, LONG, LONG, SHORT, SHORT];
        let packets = waits.map(|wait| (ToPeer, 100, wait));
        assert_eq!(polls(&packets), [false, true, true, false, false, true]);
    }

    #[test]
    fn acknowledgements_of_a_bulk_transfer_cause_no_polling() {
        let transfer = [(ToPeer, 60_000, SHORT), (FromPeer, 84, SHORT), (FromPeer, 84, SHORT)];
        assert!(!polls(&transfer.repeat(5)).contains(&true));
    }

    #[test]
    fn short_packets_of_many_flows_cause_no_polling() {
        let now = Instant::now();
        let mut polling = Polling::new(now);
        polling.handle_packets(ToPeer, 2, 200, now);
        polling.handle_wait(SHORT);
        polling.handle_packets(ToPeer, 2, 200, now);
        assert!(polling.may_poll(now));
        polling.handle_packets(ToPeer, 2, 200, now);
        assert!(!polling.may_poll(now));
    }

    #[test]
    fn a_worker_that_was_woken_without_a_packet_does_not_poll() {
        let packets = [(ToPeer, 100, SHORT), (ToPeer, 0, SHORT), (ToPeer, 100, SHORT)];
        assert_eq!(polls(&packets), [false, false, true]);
    }

    #[test]
    fn a_worker_stops_polling_for_a_while_if_another_thread_takes_its_cpu() {
        let start = Instant::now();
        let mut polling = Polling::new(start);
        polling.handle_packets(ToPeer, 1, 100, start);
        polling.handle_wait(SHORT);
        polling.handle_packets(ToPeer, 1, 100, start);
        polling.handle_poll(start, start + SHORT);
        assert!(polling.may_poll(start + SHORT), "that was the packet's receiver");
        polling.handle_poll(start, start + 3 * LONG);
        assert!(!polling.may_poll(start + 600 * LONG));
        assert!(polling.may_poll(start + 603 * LONG));
    }
}
