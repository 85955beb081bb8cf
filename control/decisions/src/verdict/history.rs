//! The recent attempts at a service's old tasks, in periods.
use shoal_model::Timestamp;
use shoal_routes::Tally;
use std::{collections::VecDeque, time::Duration};

/// A period lasts at least this long,
pub(super) const PERIOD: Duration = Duration::from_millis(500);
/// and until the tasks that are compared with have had this many attempts.
pub(super) const PERIOD_ATTEMPTS: u64 = 3;
/// Periods that are kept. The oldest is dropped.
const MAX_PERIODS: usize = 60;
/// Outside an update, older periods are dropped, too.
const MAX_AGE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct History {
    /// With the times of their ends, the oldest first.
    periods: VecDeque<(Timestamp, Tally)>,
    open: Tally,
}

impl History {
    pub(super) fn add(&mut self, tally: &Tally) {
        self.open.add(tally);
    }

    /// Ends the open period if it is due, and forgets old ones.
    pub(super) fn follow(&mut self, now: Timestamp) {
        let is_due = self.periods.back().is_none_or(|(end, _)| now.since(*end) >= PERIOD);
        if is_due && self.open.count >= PERIOD_ATTEMPTS {
            self.close(now);
        }
        while self.periods.pop_front_if(|(end, _)| now.since(*end) > MAX_AGE).is_some() {}
    }

    /// Ends the open period, unless it is empty.
    pub(super) fn close(&mut self, now: Timestamp) {
        if self.open.count > 0 {
            self.periods.push_back((now, std::mem::take(&mut self.open)));
        }
        if self.periods.len() > MAX_PERIODS {
            self.periods.pop_front();
        }
    }

    /// The periods that have ended, the newest first.
    pub(super) fn periods(&self) -> impl Iterator<Item = &Tally> {
        self.periods.iter().rev().map(|(_, tally)| tally)
    }

    /// Their sum.
    pub(super) fn sum(&self) -> Tally {
        let mut sum = Tally::default();
        self.periods().for_each(|tally| sum.add(tally));
        sum
    }
}
