//! What is kept in memory of a container: the number of its run, its restart policy, and
//! whether a user has stopped it.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::policy::{Policy, next_delay};

/// Maximum time that a caller waits until the end of a container was handled.
const SETTLE: Duration = Duration::from_secs(10);

/// State of one container. Its runs are numbered, so that a task that follows a run notices when
/// another caller has started the container again.
#[derive(Default)]
pub(crate) struct Slot {
    /// Held while the container is started, and while its networks are changed.
    pub(crate) busy: Mutex<()>,
    state: watch::Sender<State>,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    /// Number of the present or last run.
    run: u64,
    /// The last run whose end was handled.
    settled: u64,
    /// Whether a user has stopped the container since its last start.
    stopped: bool,
    /// Delay before the last restart. Zero if a user has started the container.
    delay: Duration,
    policy: Policy,
    /// Restarts by the policy since a user started the container.
    restarts: u64,
    /// Whether the container has links to others.
    linked: bool,
}

impl Slot {
    /// Begins a run and returns its number. The task that follows the earlier run ends.
    pub(crate) fn begin(&self) -> u64 {
        self.state.send_modify(|state| state.run += 1);
        self.run()
    }

    /// Number of the present or last run.
    pub(crate) fn run(&self) -> u64 {
        self.state.borrow().run
    }

    /// Forgets that a user has stopped the container, and earlier restarts.
    pub(crate) fn reset(&self) {
        self.state.send_modify(|state| (state.stopped, state.delay) = (false, Duration::ZERO));
    }

    /// Sets the restart policy.
    pub(crate) fn set_policy(&self, policy: Policy) {
        self.state.send_modify(|state| state.policy = policy);
    }

    /// Sets the number of restarts since a user started the container.
    pub(crate) fn set_restarts(&self, restarts: u64) {
        self.state.send_modify(|state| state.restarts = restarts);
    }

    /// Restarts by the policy since a user started the container.
    pub(crate) fn restarts(&self) -> u64 {
        self.state.borrow().restarts
    }

    /// Sets whether the container has links to others.
    pub(crate) fn set_linked(&self, linked: bool) {
        self.state.send_modify(|state| state.linked = linked);
    }

    pub(crate) fn is_linked(&self) -> bool {
        self.state.borrow().linked
    }

    /// Restarts that still count when a new daemon starts the container: only those after failures,
    /// since their number is limited.
    pub(crate) fn counted_restarts(&self) -> u64 {
        let state = self.state.borrow();
        if matches!(state.policy, Policy::OnFailure(_)) { state.restarts } else { 0 }
    }

    /// Whether the container is started again after it ended with this exit code.
    pub(crate) fn will_restart(&self, code: i32) -> bool {
        let state = self.state.borrow();
        !state.stopped && state.policy.restarts(code, state.restarts)
    }

    /// Records that a user stops the container. Ends the delay before a restart.
    pub(crate) fn stop(&self) {
        self.state.send_modify(|state| state.stopped = true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state.borrow().stopped
    }

    /// Records that the end of a run was handled.
    pub(crate) fn settle(&self, run: u64) {
        self.state.send_modify(|state| state.settled = state.settled.max(run));
    }

    /// Waits until the end of a run was handled: its networks are released, and the container is
    /// restarting or not.
    pub(crate) async fn settled(&self, run: u64) {
        let mut state = self.state.subscribe();
        // The sender is `self`, so this only fails by the time limit.
        let _ = timeout(SETTLE, state.wait_for(|state| state.settled >= run)).await;
    }

    /// The delay before the next restart, after a run of this length.
    pub(crate) fn next_delay(&self, ran: Duration) -> Duration {
        self.state.send_modify(|state| state.delay = next_delay(state.delay, ran));
        self.state.borrow().delay
    }

    /// Waits before a restart. Returns false if a user stops or starts the container meanwhile.
    pub(crate) async fn pause(&self, delay: Duration, run: u64) -> bool {
        let mut state = self.state.subscribe();
        let cancelled = state.wait_for(|state| state.stopped || state.run != run);
        timeout(delay, cancelled).await.is_err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_or_a_new_run_ends_the_delay_before_a_restart() {
        const LONG: Duration = Duration::from_secs(60);
        let slot = Slot::default();
        let run = slot.begin();
        assert!(slot.pause(Duration::from_millis(1), run).await);
        let (paused, ()) = tokio::join!(slot.pause(LONG, run), async { slot.stop() });
        assert!(!paused && slot.is_stopped());
        slot.reset();
        let (paused, _) = tokio::join!(slot.pause(LONG, run), async { slot.begin() });
        assert!(!paused && !slot.is_stopped());
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_run_is_waited_for_and_an_earlier_one_does_not_count() {
        let slot = Slot::default();
        let (first, second) = (slot.begin(), slot.begin());
        slot.settle(first);
        let is_settled = async |run| timeout(SETTLE / 2, slot.settled(run)).await.is_ok();
        assert!(is_settled(first).await);
        assert!(!is_settled(second).await);
        let (is_woken, ()) = tokio::join!(is_settled(second), async { slot.settle(second) });
        assert!(is_woken);
    }

    #[test]
    fn delays_grow_until_a_user_starts_the_container() {
        let slot = Slot::default();
        let short = Duration::ZERO;
        assert_eq!(slot.next_delay(short) * 2, slot.next_delay(short));
        let second = slot.next_delay(short);
        slot.reset();
        assert!(slot.next_delay(short) < second);
    }
}
