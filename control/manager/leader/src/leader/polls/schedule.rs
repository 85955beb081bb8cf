//! Decides which calls to one node can be skipped. Pure.
use crate::pacer::Pacer;
use tokio::time::Instant;

/// Successful calls in a row after which a node has its orders. The first may only fetch a report,
/// the second delivers the orders, and the third covers a restart of the daemon in between.
const CALLS_TO_DELIVER: u32 = 3;

/// What to send to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Call {
    /// Orders that respond to the node's last report.
    Orders,
    /// Orders that ignore all reports, like a new leader's. A lease counts from the report that it
    /// responds to, so a lease based on an old report would already have expired.
    Refresh,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// The version of the state that `successes` counts for.
    version: u64,
    successes: u32,
    /// When the first call was skipped, until a call succeeds again.
    paused: Option<Instant>,
}

impl Schedule {
    /// The call to make now, if any.
    pub(super) fn poll_call(
        &mut self,
        version: u64,
        is_settled: bool,
        now: Instant,
    ) -> Option<Call> {
        let is_overdue = self.paused.is_some_and(|since| now >= since + Pacer::MAX_IDLE);
        if version != self.version || !is_settled || is_overdue {
            self.version = version;
            self.successes = 0;
        }
        if self.successes >= CALLS_TO_DELIVER {
            self.paused.get_or_insert(now);
            return None;
        }
        Some(if self.paused.is_some() { Call::Refresh } else { Call::Orders })
    }

    pub(super) fn handle_success(&mut self) {
        self.successes += 1;
        self.paused = None;
    }

    pub(super) fn handle_failure(&mut self) {
        self.successes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// The calls to a healthy node during so many seconds.
    async fn calls(
        schedule: &mut Schedule,
        version: u64,
        is_settled: bool,
        seconds: u32,
    ) -> Vec<Call> {
        let mut made = Vec::new();
        for _ in 0..seconds {
            if let Some(call) = schedule.poll_call(version, is_settled, Instant::now()) {
                made.push(call);
                schedule.handle_success();
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        made
    }

    #[tokio::test(start_paused = true)]
    async fn a_settled_node_gets_three_calls_a_minute_and_any_other_one_each_second() {
        let mut schedule = Schedule::default();
        assert_eq!(calls(&mut schedule, 1, true, 600).await.len(), 30);
        assert_eq!(calls(&mut schedule, 1, false, 600).await.len(), 600);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_pause_orders_wait_for_a_new_report() {
        let mut schedule = Schedule::default();
        assert_eq!(calls(&mut schedule, 1, true, 10).await, [Call::Orders; 3]);
        assert_eq!(schedule.poll_call(2, true, Instant::now()), Some(Call::Refresh));
        schedule.handle_failure();
        let expected = [Call::Refresh, Call::Orders, Call::Orders];
        assert_eq!(calls(&mut schedule, 2, true, 10).await, expected);
    }
}
