//! Gives a node more time while its own line is slow. Pure.
//!
//! Other traffic can fill a modem's queue for seconds. A lost heartbeat then takes several of those
//! round trips to arrive. Silence is never recorded as a delay, so a node that dies on a quick line is
//! noticed after the usual time.
use shoal_model::Timestamp;
use shoal_rpc::SLOW_ROUND_TRIP;
use std::{collections::BTreeMap, time::Duration};

/// A full queue drops packets, so this allows for two retransmissions with their timeouts.
const DELAY_FACTOR: u32 = 8;
/// A dead node is noticed at most this much later, whatever it has reported.
const MAX_ALLOWANCE: Duration = Duration::from_secs(20);
/// A delay shrinks by the elapsed time divided by this. TCP's queue empties and fills again.
const FADING: u32 = 20;

#[derive(Clone, Copy)]
struct Delay {
    time: Duration,
    recorded: Timestamp,
}

/// The nodes that were slow recently.
#[derive(Default)]
pub(super) struct SlowLines(BTreeMap<String, Delay>);

impl SlowLines {
    /// Records a round trip of a node, or how late its message was.
    pub(super) fn handle_delay(&mut self, node: &str, delay: Duration, now: Timestamp) {
        let earlier = self.0.get(node);
        let faded =
            |earlier: &Delay| earlier.time.saturating_sub(now.since(earlier.recorded) / FADING);
        let time =
            earlier.map_or(Duration::ZERO, faded).max(delay).min(MAX_ALLOWANCE / DELAY_FACTOR);
        if time < SLOW_ROUND_TRIP {
            self.0.remove(node);
            return;
        }
        if earlier.is_none() {
            tracing::debug!(
                node,
                ?delay,
                "a node's line is slow; waiting longer for its heartbeats"
            );
        }
        self.0.insert(node.to_owned(), Delay { time, recorded: now });
    }

    /// How much longer than usual the node may be silent.
    pub(super) fn allowance(&self, node: &str) -> Duration {
        self.0.get(node).map_or(Duration::ZERO, |delay| delay.time * DELAY_FACTOR)
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.0.retain(|node, _| exists(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(0);

    #[test]
    fn only_a_slow_node_gets_more_time_and_no_report_exceeds_the_limit() {
        let mut lines = SlowLines::default();
        for (node, millis, seconds) in
            [("far", 300, 0), ("full", 2_000, 16), ("liar", u64::MAX, 20)]
        {
            lines.handle_delay(node, Duration::from_millis(millis), START);
            assert_eq!(lines.allowance(node).as_secs(), seconds, "{node}");
        }
        assert_eq!(lines.allowance("other"), Duration::ZERO);
    }

    #[test]
    fn the_allowance_fades_with_quick_heartbeats() {
        let mut lines = SlowLines::default();
        lines.handle_delay("home", Duration::from_secs(2), START);
        let allowances = [10, 20, 30, 40].map(|seconds| {
            lines.handle_delay("home", Duration::ZERO, START.after(Duration::from_secs(seconds)));
            lines.allowance("home").as_secs()
        });
        assert_eq!(allowances, [12, 8, 4, 0]);
    }
}
