//! Keeps the daemon going on a host that is short of memory.
use std::{fs, io};

const SCORE: &str = "/proc/self/oom_score_adj";

/// Lets the kernel kill containers before this process and those that it starts for the node, and
/// keeps this program's code in memory once it has run. The kernel would otherwise read the code of
/// each heartbeat from a disk that is busy with paging.
#[expect(unsafe_code, reason = "the standard library has no call that locks memory")]
pub(crate) fn withstand_pressure() {
    // An operator's own choice stays. The value is that of Docker's unit.
    if fs::read_to_string(SCORE).is_ok_and(|score| score.trim() == "0")
        && let Err(error) = fs::write(SCORE, "-500")
    {
        tracing::debug!(%error, "the daemon may be killed before containers if memory runs out");
    }
    // SAFETY: the call takes no pointer, and changes the content of no memory.
    if unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_ONFAULT) } != 0 {
        let error = io::Error::last_os_error();
        tracing::debug!(%error, "the daemon's code may be paged out");
    }
}
