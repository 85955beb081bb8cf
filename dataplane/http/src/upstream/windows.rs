//! How many bytes a server may send ahead in one stream of HTTP/2. Pure.
//!
//! A stream moves at most one window in each round trip, so a distant server needs a wide one. But the
//! proxy has to hold a whole window for a client that does not read. A worker's wide streams therefore
//! share a budget, and further streams use connections with the narrow window.
use shoal_common::congestion::DISTANT;
use std::{cell::Cell, rc::Rc, time::Duration};

/// For near servers, bytes.
const NARROW: u32 = 128 << 10;
const WIDEST: u32 = 4 << 20;
/// Bytes for each microsecond of the round trip. That allows 1 Gbit/s, because a window is renewed when
/// half of it is used.
const PER_MICROSECOND: u32 = 250;
/// Bytes beyond the narrow window, for all streams of a worker.
const BUDGET: u32 = 128 << 20;

/// The budget of one worker.
#[derive(Default)]
pub(crate) struct Windows {
    reserved: Rc<Cell<u32>>,
}

/// One stream's part of the budget. Dropping it returns that part.
pub(crate) struct Window {
    pub(crate) bytes: u32,
    reserved: Rc<Cell<u32>>,
}

impl Windows {
    /// The window of a new connection, for its first stream.
    pub(crate) fn for_path(&self, round_trip: Duration) -> Window {
        let wide = (round_trip.as_micros() * u128::from(PER_MICROSECOND)).min(WIDEST.into()) as u32;
        let wanted = if round_trip >= DISTANT { wide } else { NARROW };
        self.reserve(wanted).unwrap_or_else(|| {
            tracing::debug!(?round_trip, "using a narrow window, because the budget is used up");
            Window { bytes: NARROW, reserved: Rc::clone(&self.reserved) }
        })
    }

    /// Admits a stream on a connection with this window.
    pub(crate) fn reserve(&self, bytes: u32) -> Option<Window> {
        let reserved = self.reserved.get() + (bytes - NARROW);
        if reserved > BUDGET {
            return None;
        }
        self.reserved.set(reserved);
        Some(Window { bytes, reserved: Rc::clone(&self.reserved) })
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.reserved.update(|reserved| reserved - (self.bytes - NARROW));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_round_trip() {
        let window = |millis| Windows::default().for_path(Duration::from_millis(millis)).bytes;
        assert_eq!([0, 4, 10, 60, 2_000].map(window), [NARROW, NARROW, 2_500_000, WIDEST, WIDEST]);
    }

    #[test]
    fn streams_beyond_the_budget_get_the_narrow_window_until_another_ends() {
        let windows = Windows::default();
        let far = Duration::from_millis(60);
        let mut streams = Vec::from_iter((0..1_000).map(|_| windows.for_path(far)));
        assert_eq!(streams.iter().filter(|window| window.bytes == WIDEST).count(), 33);
        assert!(windows.reserve(WIDEST).is_none());
        assert!(windows.reserve(NARROW).is_some());
        streams.remove(0);
        assert_eq!(windows.for_path(far).bytes, WIDEST);
    }
}
