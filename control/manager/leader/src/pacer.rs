//! Paces a task that works in rounds on the state, and suspends it while it has nothing to do.
use shoal_common::tick;
use std::time::Duration;
use tokio::sync::watch;

/// Decides when a task's next round starts. Create it before the first round reads the state.
#[derive(Debug)]
pub struct Pacer {
    versions: watch::Receiver<u64>,
}

impl Pacer {
    /// The longest time between two rounds of an idle task. It covers changes of the system clock.
    pub const MAX_IDLE: Duration = Duration::from_secs(60);

    /// `versions` comes from [`shoal_store::Store::watch`].
    pub fn new(versions: watch::Receiver<u64>) -> Pacer {
        Pacer { versions }
    }

    /// Waits for the next tick of `interval`. An idle task first waits for the state to change, so
    /// a busy cluster still causes only one round per tick.
    pub async fn next_round(&mut self, interval: Duration, is_idle: bool) {
        if is_idle {
            tokio::select! {
                Ok(()) = self.versions.changed() => tick(interval).await,
                () = tick(Self::MAX_IDLE) => {}
            }
        } else {
            tick(interval).await;
        }
        self.versions.mark_unchanged();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, timeout};

    const SECOND: Duration = Duration::from_secs(1);

    async fn rounds_in_ten_minutes(pacer: &mut Pacer, is_idle: bool, round: impl Fn()) -> u32 {
        let mut count = 0;
        let rounds = async {
            while count < 10_000 {
                round();
                pacer.next_round(10 * SECOND, is_idle).await;
                count += 1;
            }
        };
        let _ = timeout(605 * SECOND, rounds).await;
        count
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_task_runs_once_a_minute_and_a_busy_one_at_every_tick() {
        let versions = watch::Sender::new(0);
        let mut pacer = Pacer::new(versions.subscribe());
        assert_eq!(rounds_in_ten_minutes(&mut pacer, true, || ()).await, 10);
        assert_eq!(rounds_in_ten_minutes(&mut pacer, false, || ()).await, 60);
        drop(versions);
        assert_eq!(rounds_in_ten_minutes(&mut pacer, true, || ()).await, 10, "without a store");
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_during_a_round_causes_one_more_round_at_the_next_tick() {
        let versions = watch::Sender::new(0);
        let mut pacer = Pacer::new(versions.subscribe());
        let change = || versions.send_modify(|version| *version += 1);
        change();
        let start = Instant::now();
        pacer.next_round(SECOND, true).await;
        assert_eq!(start.elapsed().as_secs(), 1);
        pacer.next_round(SECOND, true).await;
        assert_eq!(start.elapsed().as_secs(), 61);
        assert_eq!(rounds_in_ten_minutes(&mut pacer, true, change).await, 60);
    }
}
