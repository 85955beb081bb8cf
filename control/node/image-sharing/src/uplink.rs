//! Limits the part of the node's uplink that images use.
use parking_lot::{Mutex, MutexGuard};
use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

/// Part of the uplink that uploads may use, in percent. Services have the rest.
const SHARE_PERCENT: u64 = 75;
/// Speed in Mbit/s of an uplink that does not report one, like most virtual devices.
const DEFAULT_MBIT: u64 = 10_000;
/// Up to this speed in Mbit/s a compressed image arrives sooner: zstd's fastest level compresses
/// about 400 MB/s on one core.
const MAX_COMPRESSED_MBIT: u64 = 2_500;
/// How much uploads may exceed their rate after a pause.
const BURST: Duration = Duration::from_millis(50);

/// The bandwidth that all uploads of this node share.
#[derive(Debug, Default)]
pub(crate) struct Uplink(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    device: Option<String>,
    /// When the uplink's share will have carried everything sent so far.
    busy_until: Option<Instant>,
}

impl Uplink {
    pub(crate) fn set_device(&self, device: &str) {
        self.state().device = Some(device.to_owned());
    }

    /// The device's present speed in Mbit/s.
    pub(crate) fn mbit(&self) -> u64 {
        let device = self.state().device.clone();
        let read = |device: String| {
            fs::read_to_string(Path::new("/sys/class/net").join(device).join("speed")).ok()
        };
        // Devices that do not know their speed report -1 or nothing.
        let reported = device.and_then(read).and_then(|text| text.trim().parse::<u64>().ok());
        reported.filter(|mbit| *mbit > 0).unwrap_or(DEFAULT_MBIT)
    }

    /// The pause that is due after sending `bytes`.
    pub(crate) fn pause_after(&self, bytes: usize, mbit: u64, now: Instant) -> Duration {
        let bytes_a_second = (mbit * 1_000_000 / 8 * SHARE_PERCENT / 100).max(1);
        let cost = Duration::from_secs_f64(bytes as f64 / bytes_a_second as f64);
        let mut state = self.state();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let busy_until =
            state.busy_until.map_or(earliest, |busy_until| busy_until.max(earliest)) + cost;
        state.busy_until = Some(busy_until);
        busy_until.saturating_duration_since(now)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// Whether to compress content for an uplink of this speed.
pub(crate) fn compresses(mbit: u64) -> bool {
    mbit <= MAX_COMPRESSED_MBIT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_uploads_together_take_three_quarters_of_the_uplink() {
        let (uplink, start) = (Uplink::default(), Instant::now());
        let (mut now, mut sent) = (start, 0);
        while now < start + Duration::from_secs(2) {
            // Two uploads at once, then the longer of both pauses.
            let pauses = [1_000_000; 2].map(|bytes| uplink.pause_after(bytes, 1_000, now));
            sent += 2_000_000;
            now += pauses[0].max(pauses[1]).max(Duration::from_millis(1));
        }
        let expected = 2 * 125_000_000 * 3 / 4;
        assert!((expected..expected * 11 / 10).contains(&sent), "{sent}, not {expected}");
    }

    #[test]
    fn nothing_is_saved_up_while_nothing_is_sent() {
        let (uplink, start) = (Uplink::default(), Instant::now());
        uplink.pause_after(1, 8, start);
        let pause = uplink.pause_after(750_000, 8, start + Duration::from_secs(60));
        assert_eq!(pause.as_millis(), 1_000 - BURST.as_millis());
    }

    #[test]
    fn a_device_that_does_not_know_its_speed_counts_as_a_usual_one() {
        let uplink = Uplink::default();
        assert_eq!(uplink.mbit(), DEFAULT_MBIT);
        uplink.set_device("lo");
        assert_eq!(uplink.mbit(), DEFAULT_MBIT);
        assert!(!compresses(uplink.mbit()) && compresses(1_000));
    }
}
