//! How long the data plane collects changes of the table after an update. Pure.
//!
//! During a large deployment the table changes all the time. A node that lacks CPU time would then
//! spend all of it on tables, and its containers would start late.
use std::time::Duration;

/// A node with enough CPU time applies a change of a large service faster than this.
const PROMPT: Duration = Duration::from_millis(50);
/// Stopping tasks wait for every node's table, so the pause stays far below their time limit.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// The pause after an update that took this long. A change of the node's own containers ends it.
pub(super) fn pause_after(update: Duration) -> Duration {
    if update <= PROMPT { Duration::ZERO } else { update.min(MAX_PAUSE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_update_delays_the_next_and_at_most_by_its_own_time() {
        for (update, pause) in [(5, 0), (50, 0), (200, 200), (60_000, 500)] {
            assert_eq!(pause_after(Duration::from_millis(update)), Duration::from_millis(pause));
        }
    }
}
