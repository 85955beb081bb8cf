//! Releases the memory that the daemon needed only for its start or for a burst of work.
//!
//! Without this, all code that has ever run would stay locked, and glibc would keep free pages
//! between live allocations. The daemon runs one task for it, which can be cancelled at any time.
use super::{kibibytes, release_program};
use rustix::time::{ClockId, clock_gettime};
use shoal_common::{spawn_blocking, tick};
use std::{fs, io, mem, time::Duration};

/// Time between two checks.
const PERIOD: Duration = Duration::from_secs(10);
/// A daemon that uses more CPU time between two checks would need its pages again immediately.
const BUSY: Duration = Duration::from_secs(1);
/// Growth that is worth the page faults after a release.
const GROWTH_KIB: u64 = 4 << 10;
/// Idle checks until a release is repeated, in case the work had not finished yet.
const FOLLOW_UP_CHECKS: u32 = 3;
/// Idle checks between all later releases: ten minutes.
const ROUTINE_CHECKS: u32 = 60;
/// Trimming locks the allocator, which could delay heartbeats if the heap is larger.
const LARGEST_TRIMMED_HEAP_KIB: u64 = 256 << 10;

/// Runs until it is cancelled.
pub(crate) async fn release_unused() {
    let mut schedule = Schedule::new();
    loop {
        tick(PERIOD).await;
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
        let Some(resident_kib) = own_kibibytes("VmRSS:") else { continue };
        if schedule.is_due(cpu_time.unwrap_or_default(), resident_kib)
            && let Ok(Err(error)) = spawn_blocking(release).await
        {
            tracing::debug!(%error, "cannot release the daemon's unused code");
        }
    }
}

fn release() -> io::Result<()> {
    if own_kibibytes("RssAnon:").is_some_and(|heap| heap <= LARGEST_TRIMMED_HEAP_KIB) {
        shoal_lb::trim_heap();
    }
    // The kernel could otherwise evict the heartbeats' code before it is locked again.
    if has_spare_memory(&fs::read_to_string("/proc/meminfo")?) {
        release_program()?;
    }
    Ok(())
}

fn own_kibibytes(name: &str) -> Option<u64> {
    kibibytes(&fs::read_to_string("/proc/self/status").ok()?, name)
}

/// Whether a tenth of the host's memory is available.
fn has_spare_memory(meminfo: &str) -> bool {
    let available = kibibytes(meminfo, "MemAvailable:").unwrap_or(0);
    kibibytes(meminfo, "MemTotal:").is_some_and(|total| available >= total / 10)
}

/// Decides at which checks memory is released.
struct Schedule {
    /// The process's total at the previous check.
    cpu_time: Duration,
    /// Resident memory at the first check after a release, when the pages in use have returned.
    settled_kib: Option<u64>,
    checks_left: u32,
}

impl Schedule {
    fn new() -> Self {
        Self { cpu_time: Duration::ZERO, settled_kib: Some(0), checks_left: ROUTINE_CHECKS }
    }

    /// Records a check, and returns whether to release memory now.
    fn is_due(&mut self, cpu_time: Duration, resident_kib: u64) -> bool {
        let previous = mem::replace(&mut self.cpu_time, cpu_time);
        if cpu_time.saturating_sub(previous) > BUSY {
            // Everything counts as growth at the next idle check.
            self.settled_kib = Some(0);
            return false;
        }
        let has_grown = resident_kib >= *self.settled_kib.get_or_insert(resident_kib) + GROWTH_KIB;
        self.checks_left -= 1;
        if !has_grown && self.checks_left > 0 {
            return false;
        }
        self.checks_left = if has_grown { FOLLOW_UP_CHECKS } else { ROUTINE_CHECKS };
        self.settled_kib = None;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESIDENT_KIB: u64 = 40 << 10;

    #[test]
    fn memory_is_released_after_the_start_and_after_growth_and_otherwise_rarely() {
        let mut schedule = Schedule::new();
        let resident = |check: u64| RESIDENT_KIB + check / 100 * GROWTH_KIB;
        let due = (0..170).filter(|check| schedule.is_due(Duration::ZERO, resident(*check)));
        assert_eq!(due.collect::<Vec<u64>>(), [0, 3, 63, 100, 103, 163]);
    }

    #[test]
    fn a_busy_daemon_keeps_its_memory_until_it_is_idle() {
        let mut schedule = Schedule::new();
        assert!(schedule.is_due(Duration::ZERO, RESIDENT_KIB));
        for check in 1..=100 {
            assert!(!schedule.is_due(BUSY * 2 * check, RESIDENT_KIB));
        }
        assert!(schedule.is_due(BUSY * 200, RESIDENT_KIB));
    }

    #[test]
    fn code_stays_locked_on_a_host_that_is_short_of_memory() {
        assert!(has_spare_memory("MemTotal: 1000 kB\nMemAvailable: 100 kB\n"));
        assert!(!has_spare_memory("MemTotal: 1000 kB\nMemAvailable: 99 kB\n"));
        assert!(!has_spare_memory(""));
    }
}
