//! Bounds the number of queries that wait, without letting unanswered ones keep the others out.
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// A number of slots. When all are taken, a newcomer displaces the holder that has waited longest,
/// which is the least likely to get a response.
#[derive(Debug)]
pub(crate) struct Slots {
    limit: usize,
    held: Mutex<Held>,
    /// Lets newcomers in by their order of arrival.
    queue: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct Held {
    next_number: u64,
    by_number: BTreeMap<u64, Holder>,
}

#[derive(Debug)]
struct Holder {
    since: Instant,
    displaced: CancellationToken,
}

/// Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Arc<Slots>,
    number: u64,
    displaced: CancellationToken,
}

impl Slots {
    pub(crate) fn new(limit: usize) -> Arc<Slots> {
        Arc::new(Slots {
            limit,
            held: Mutex::default(),
            queue: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        })
    }

    /// Waits until a slot is free, or its holder has had it for `patience`.
    pub(crate) async fn take(self: &Arc<Self>, patience: Duration) -> Slot {
        let _first_in_line = self.queue.lock().await;
        while let Some(since) = self.oldest_if_full() {
            tokio::select! {
                biased;
                () = self.freed.notified() => {}
                () = sleep_until(since + patience) => break,
            }
        }
        self.take_now()
    }

    /// Takes a free slot, or else the oldest one.
    pub(crate) fn take_now(self: &Arc<Self>) -> Slot {
        let mut held = self.held.lock();
        if held.by_number.len() >= self.limit
            && let Some((_, oldest)) = held.by_number.pop_first()
        {
            oldest.displaced.cancel();
        }
        let number = held.next_number;
        held.next_number += 1;
        let displaced = CancellationToken::new();
        let holder = Holder { since: Instant::now(), displaced: displaced.clone() };
        held.by_number.insert(number, holder);
        Slot { slots: Arc::clone(self), number, displaced }
    }

    fn oldest_if_full(&self) -> Option<Instant> {
        let held = self.held.lock();
        if held.by_number.len() < self.limit {
            return None;
        }
        held.by_number.values().next().map(|oldest| oldest.since)
    }
}

impl Slot {
    /// Completes when a newcomer has taken the slot. The holder must then give up.
    pub(crate) async fn displaced(&self) {
        self.displaced.cancelled().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.held.lock().by_number.remove(&self.number);
        self.slots.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{task::JoinSet, time::sleep};

    const PATIENCE: Duration = Duration::from_millis(250);
    const NEVER: Duration = Duration::from_secs(3_600);

    /// Holds a slot until the response comes. Returns whether it came.
    async fn look_up(slots: Arc<Slots>, response_time: Duration) -> bool {
        let slot = slots.take(PATIENCE).await;
        tokio::select! {
            () = sleep(response_time) => true,
            () = slot.displaced() => false,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_displaces_only_the_oldest_holder_and_only_after_its_time() {
        let slots = Slots::new(2);
        let began = Instant::now();
        let oldest = slots.take(PATIENCE).await;
        let younger = slots.take(PATIENCE).await;
        let _newcomer = slots.take(PATIENCE).await;
        assert!(Instant::now() >= began + PATIENCE);
        assert!(oldest.displaced.is_cancelled() && !younger.displaced.is_cancelled());
        drop(oldest);
        assert!(slots.oldest_if_full().is_some(), "the displaced holder frees nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_answered_lookups_waits_and_loses_none() {
        let slots = Slots::new(256);
        let burst = (0..1_000).map(|_| look_up(Arc::clone(&slots), PATIENCE / 2));
        assert_eq!(JoinSet::from_iter(burst).join_all().await, [true; 1_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn at_1000_lookups_a_second_the_unanswered_delay_no_others() {
        for percent_unanswered in [4, 25, 90] {
            let slots = Slots::new(256);
            let mut good = JoinSet::new();
            let mut unanswered = JoinSet::new();
            for number in 0..10_000 {
                if number % 100 < percent_unanswered {
                    unanswered.spawn(look_up(Arc::clone(&slots), NEVER));
                } else {
                    let lookup = look_up(Arc::clone(&slots), Duration::from_millis(20));
                    good.spawn(tokio::time::timeout(PATIENCE, lookup));
                }
                sleep(Duration::from_millis(1)).await;
            }
            let failed = good.join_all().await.into_iter().filter(|end| *end != Ok(true));
            assert_eq!(failed.count(), 0, "with {percent_unanswered} % unanswered");
        }
    }
}
