//! Claims about real time, which hold only on a quiet machine.
//!
//! `cargo xtask test --timing` checks them, one test at a time. It finds the tests by scanning the
//! sources, so call these functions with the module's name in front, from the test itself or from
//! a helper in the same file. In all other runs, the tests check only their functional claims.

use crate::PATIENCE;
use std::time::Duration;

/// Whether this run checks claims about real time: `SHOAL_TIMING=1`.
pub fn is_on() -> bool {
    std::env::var_os("SHOAL_TIMING").is_some_and(|value| value == "1")
}

/// In a timing run, panics if `took` exceeds `limit`.
#[track_caller]
pub fn at_most(took: Duration, limit: Duration, what: &str) {
    if is_on() {
        assert!(took <= limit, "{what}: took {took:?}, but the limit is {limit:?}");
    }
}

/// How long to wait for something that should take at most `claimed`. Outside a timing run, this
/// is at least [`PATIENCE`].
pub fn limit(claimed: Duration) -> Duration {
    if is_on() { claimed } else { claimed.max(PATIENCE) }
}
