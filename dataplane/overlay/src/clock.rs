//! A clock that tests can set forward, for code that reads the clock itself.
#![expect(unsafe_code, reason = "takes the place of the C library's function in the test program")]

use std::{cell::Cell, ffi::c_int, time::Duration};

thread_local! {
    /// By how much this thread's clocks are ahead.
    static AHEAD: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// While this thread's clocks are stopped: the first readings of the real-time clock and the
    /// monotonic one, whose ids are 0 and 1.
    static STOPPED: Cell<Option<[Option<libc::timespec>; 2]>> = const { Cell::new(None) };
}

/// While it exists, this thread's clocks move only by [`advance`].
pub(crate) struct Stopped(());

pub(crate) fn stop() -> Stopped {
    STOPPED.set(Some([None; 2]));
    Stopped(())
}

impl Drop for Stopped {
    fn drop(&mut self) {
        STOPPED.set(None);
    }
}

/// Sets all clocks of this thread forward.
pub(crate) fn advance(by: Duration) {
    AHEAD.set(AHEAD.get() + by);
}

/// What the standard library calls, found before the C library's own.
///
/// # Safety
/// As clock_gettime(2): `time` must be valid for writing.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    // SAFETY: the caller's promise is the one the kernel needs.
    let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    let ahead = AHEAD.get();
    if result == 0 {
        // SAFETY: the kernel has just written there.
        let time = unsafe { &mut *time };
        if let Some(mut readings) = STOPPED.get()
            && let Some(reading) = readings.get_mut(clock as usize)
        {
            *time = *reading.get_or_insert(*time);
            STOPPED.set(Some(readings));
        }
        let nanos = time.tv_nsec + i64::from(ahead.subsec_nanos());
        time.tv_sec += ahead.as_secs() as i64 + nanos / 1_000_000_000;
        time.tv_nsec = nanos % 1_000_000_000;
    }
    result
}

#[test]
fn clocks_of_this_thread_alone_are_set_forward() {
    use std::time::{Instant, SystemTime};
    let (instant, time) = (Instant::now(), SystemTime::now());
    let day = Duration::from_secs(86_400);
    advance(day);
    assert!(instant.elapsed() >= day && time.elapsed().unwrap() >= day);
    let elsewhere = std::thread::spawn(Instant::now).join().unwrap();
    assert!(elsewhere < instant + day);
}
