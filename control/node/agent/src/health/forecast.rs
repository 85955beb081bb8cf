//! When a disk will be full. Pure.
use shoal_model::Timestamp;
use std::{collections::VecDeque, time::Duration};

/// The last hour is looked at in so many steps.
const STEPS: usize = 4;
const STEP: Duration = Duration::from_secs(3_600 / STEPS as u64);
/// A disk that lasts longer is not reported, hours.
const HORIZON: u64 = 24;

/// The free space at the ends of the last steps.
#[derive(Default)]
pub(super) struct Forecast(VecDeque<(Timestamp, u64)>);

impl Forecast {
    /// Takes a reading. The slowest step counts, so that one large image or copy raises no alarm.
    pub(super) fn hours_left(&mut self, free: u64, now: Timestamp) -> Option<u64> {
        if self.0.back().is_none_or(|(last, _)| now < *last || now.since(*last) >= STEP) {
            self.0.push_back((now, free));
        }
        self.0.drain(..self.0.len().checked_sub(STEPS + 1)?);
        let losses = self.0.iter().zip(self.0.iter().skip(1)).map(|(a, b)| a.1.saturating_sub(b.1));
        let hours = free.checked_div(losses.min()? * STEPS as u64)? + 1;
        (hours <= HORIZON).then_some(hours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last(readings: &[u64]) -> Option<u64> {
        let mut forecast = Forecast::default();
        let all = readings.iter().zip(0..);
        all.fold(None, |_, (free, step)| {
            forecast.hours_left(*free, Timestamp(0).after(STEP * step))
        })
    }

    #[test]
    fn only_a_disk_that_fills_steadily_within_a_day_is_reported() {
        assert_eq!(last(&[500, 500, 490, 480, 470, 460]), Some(12));
        assert_eq!(last(&[500, 490, 480]), None);
        assert_eq!(last(&[900, 900, 500, 100, 99]), None);
        assert_eq!(last(&[500, 499, 498, 497, 496]), None);
    }
}
