//! Keeps the daemon going on a host that is short of memory.
use std::{fs, io, ptr};

const SCORE: &str = "/proc/self/oom_score_adj";

/// Lets the kernel kill containers before this process and those that it starts for the node, and
/// keeps this program's code in memory once it has run. The kernel would otherwise read the code of
/// each heartbeat from a disk that is busy with paging. The heap is not locked, since the allocator
/// could then give none of it back.
#[expect(unsafe_code, reason = "the standard library has no call that locks memory")]
pub(crate) fn withstand_pressure() {
    // A negative score is an operator's choice, and stays. A positive one comes from a desktop's
    // session. The value is that of Docker's unit.
    if fs::read_to_string(SCORE).is_ok_and(|score| !score.starts_with('-'))
        && let Err(error) = fs::write(SCORE, "-500")
    {
        tracing::info!(%error, "the daemon may be killed before containers if memory runs out");
    }
    for (start, length) in code(&fs::read_to_string("/proc/self/maps").unwrap_or_default()) {
        let start = ptr::without_provenance(start);
        // SAFETY: the kernel checks the range, and neither reads nor changes its content.
        if unsafe { libc::mlock2(start, length, libc::MLOCK_ONFAULT) } != 0 {
            let error = io::Error::last_os_error();
            tracing::debug!(%error, "the daemon's code may be paged out");
        }
    }
}

/// Lets glibc return large blocks to the kernel when they are freed. By default it raises these
/// thresholds to the largest block so far, and each thread's arena then keeps up to 64 MiB unused.
/// Call this before any thread is started.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "the standard library cannot configure the allocator")]
pub(crate) fn return_large_blocks() {
    for threshold in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        // SAFETY: the call takes no pointer, and no other thread reads the setting yet.
        unsafe { libc::mallopt(threshold, 4 << 20) };
    }
}

/// Start and length of the read-only mappings of files, from a table in the format of proc(5).
fn code(maps: &str) -> impl Iterator<Item = (usize, usize)> {
    maps.lines().filter(|line| line.contains(" /")).filter_map(|line| {
        let (range, permissions) = line.split_once(' ')?;
        let (start, end) = range.split_once('-').filter(|_| permissions.starts_with("r-"))?;
        let [start, end] = [start, end].map(|address| usize::from_str_radix(address, 16).ok());
        Some((start?, end?.checked_sub(start?)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_constants_are_locked_and_no_data() {
        let maps = "1000-3000 r--p 00000000 fe:00 7 /usr/bin/shoal\n\
                    3000-4000 r-xp 00002000 fe:00 7 /usr/bin/shoal\n\
                    4000-5000 rw-p 00003000 fe:00 7 /usr/bin/shoal\n\
                    5000-9000 rw-p 00000000 00:00 0 [heap]\n";
        assert_eq!(code(maps).collect::<Vec<_>>(), [(0x1000, 0x2000), (0x3000, 0x1000)]);
    }
}
