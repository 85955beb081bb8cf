//! Lets a test wait for a condition without depending on the speed of the machine. The tests and
//! fixtures of all other crates call it. It must not use any crate of Shoal, and product code must
//! not use it.

pub mod timing;

use std::time::{Duration, Instant};

/// A wait that takes longer than this counts as a hang. Use it for everything that must happen,
/// and never for a wait that you expect to expire.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// The pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Blocks until `condition` is true. Panics after [`PATIENCE`].
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// Blocks until `check` returns a value. Panics after [`PATIENCE`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = check() {
            return value;
        }
        if Instant::now() > deadline {
            give_up(what);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`eventually`], but lets other tasks run between the checks.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(())).await;
}

/// Like [`wait_for`], but lets other tasks run between the checks.
pub async fn until_some<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = check() {
                return value;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    patiently(what, polling).await
}

/// Like [`eventually`], for an async condition.
pub async fn eventually_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    patiently(what, polling).await;
}

/// Like [`wait_for`], for an async check.
pub async fn wait_for_async<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = check().await {
                return value;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    patiently(what, polling).await
}

/// Awaits `future`. Panics after [`PATIENCE`].
pub async fn patiently<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| give_up(what))
}

#[track_caller]
fn give_up(what: &str) -> ! {
    panic!("still waiting after {PATIENCE:?}: {what}")
}
