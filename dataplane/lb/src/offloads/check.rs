//! When a path's offloads are tested, and what follows from the receipts. Pure.
//!
//! Time is counted in the caller's ticks of 100 ms, so a delayed daemon fails no round of its own.
use super::packets::{ALL_PARTS, MARKER_PART, Receipt, Round, SINGLE_PART};
use crate::PlainReading;
use shoal_maps::plain::VERSION;

/// Ticks until a round's packets are sent again. Receipts add up, so random loss fails no round.
const RESEND_AFTER: u32 = 5;
/// Ticks until an incomplete round fails, besides those for the peer's distance.
const FAIL_AFTER: u32 = 20;
/// Ticks between rounds on a path that carries packets, one that has failed, and an idle one.
const BUSY_PAUSE: u32 = 10;
const FAILED_PAUSE: u32 = 30;
const IDLE_PAUSE: u32 = 600;

/// The result of a path's last round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OffloadState {
    /// No round has ended yet.
    #[default]
    Untested,
    /// All segments arrived intact.
    Passed,
    /// The path must not be used.
    Failed(OffloadFault),
}

/// Why a round failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OffloadFault {
    /// The peer's daemon did not even confirm the marker.
    NoResponse,
    /// The single segment was lost or damaged.
    Checksum,
    /// Only the GSO packet was lost or damaged.
    Segmentation,
}

/// The repeated test of one path. `handle_*` takes input, and [`OffloadCheck::state`] has the result.
#[derive(Debug, Default)]
pub struct OffloadCheck {
    state: OffloadState,
    round: Round,
    /// The parts that the peer has confirmed. `None` between rounds.
    confirmed: Option<u8>,
    /// Ticks since a round began or ended.
    ticks: u32,
    /// Bytes that the path had carried when the last round began.
    sent_before: u64,
}

impl OffloadCheck {
    /// The result of the last round.
    pub fn state(&self) -> OffloadState {
        self.state
    }

    /// Takes the peer's response, which counts from the next tick.
    pub fn handle_receipt(&mut self, receipt: Receipt) {
        if receipt.round == self.round {
            self.confirmed = self.confirmed.map(|parts| parts | receipt.parts);
        }
    }

    /// Returns the round whose segments and marker to send now. A round may take `distance` more ticks.
    pub fn handle_tick(&mut self, path: PlainReading, distance: u32) -> Option<Round> {
        // The version is 0 until the peer has answered a probe.
        if path.version < VERSION.into() {
            return None;
        }
        self.ticks += 1;
        match self.confirmed {
            Some(ALL_PARTS) => self.end_round(OffloadState::Passed),
            Some(parts) if self.ticks >= FAIL_AFTER + distance => {
                self.end_round(OffloadState::Failed(fault(parts)));
            }
            None if self.ticks >= self.pause(path) => {
                self.round = Round(self.round.0.wrapping_add(1));
                self.confirmed = Some(0);
                self.ticks = 0;
                self.sent_before = path.sent;
            }
            _ => {}
        }
        (self.confirmed.is_some() && self.ticks.is_multiple_of(RESEND_AFTER)).then_some(self.round)
    }

    fn pause(&self, path: PlainReading) -> u32 {
        match self.state {
            OffloadState::Passed if path.sent == self.sent_before => IDLE_PAUSE,
            OffloadState::Passed => BUSY_PAUSE,
            OffloadState::Failed(OffloadFault::Checksum | OffloadFault::Segmentation) => {
                FAILED_PAUSE
            }
            OffloadState::Untested | OffloadState::Failed(_) => 0,
        }
    }

    fn end_round(&mut self, state: OffloadState) {
        self.state = state;
        self.confirmed = None;
        self.ticks = 0;
    }
}

fn fault(confirmed: u8) -> OffloadFault {
    if confirmed & MARKER_PART == 0 {
        OffloadFault::NoResponse
    } else if confirmed & SINGLE_PART == 0 {
        OffloadFault::Checksum
    } else {
        OffloadFault::Segmentation
    }
}

#[cfg(test)]
mod tests {
    use super::{OffloadFault::*, OffloadState::*, *};

    /// Runs 100 ticks in which the peer confirms `parts`. Returns how often packets were sent.
    fn run(check: &mut OffloadCheck, version: u64, bytes_per_tick: u64, parts: u8) -> usize {
        let mut count = 0;
        for tick in 0..100 {
            let path = PlainReading { version, sent: tick * bytes_per_tick, ..Default::default() };
            if let Some(round) = check.handle_tick(path, 0) {
                check.handle_receipt(Receipt { round, parts });
                // A late receipt of the previous round must not count.
                check.handle_receipt(Receipt { round: Round(round.0 - 1), parts: ALL_PARTS });
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_busy_path_is_tested_each_second_and_an_idle_one_rarely() {
        assert_eq!(run(&mut OffloadCheck::default(), 2, 1, ALL_PARTS), 10);
        assert_eq!(run(&mut OffloadCheck::default(), 2, 0, ALL_PARTS), 1);
    }

    #[test]
    fn a_later_fault_is_named_and_its_repair_is_noticed() {
        let mut check = OffloadCheck::default();
        for (parts, fault) in [(0, NoResponse), (MARKER_PART, Checksum), (0b1_0111, Segmentation)] {
            run(&mut check, 2, 1, ALL_PARTS);
            assert_eq!(check.state(), Passed);
            run(&mut check, 2, 1, parts);
            assert_eq!(check.state(), Failed(fault));
        }
    }

    #[test]
    fn a_peer_gets_no_segments_until_it_has_answered() {
        let mut check = OffloadCheck::default();
        for (version, sent, state) in [(0, 0, Untested), (2, 1, Passed)] {
            assert_eq!(run(&mut check, version, 0, ALL_PARTS), sent);
            assert_eq!(check.state(), state);
        }
    }
}
