//! Tells a process that hangs from one that is waiting for a CPU or a disk. Replacing the second kind
//! interrupts its traffic, and its successor is just as slow.
use std::{fs, path::Path, pin::pin, time::Duration};
use tokio::time::{Instant, timeout};

/// A starved process gets this many times as long.
const STARVED_FACTOR: u32 = 10;

/// The unit of CPU times in proc_pid_stat(5).
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Waits for a response of the process `pid`. Returns `None` if it hangs for so many seconds. They
/// are counted one by one, so that a pause of the whole machine is only one of them.
pub async fn unless_hung<T>(
    pid: u32,
    seconds: u32,
    response: impl Future<Output = T>,
) -> Option<T> {
    let mut response = pin!(response);
    let mut detector = HangDetector::new(seconds);
    loop {
        match timeout(Duration::from_secs(1), &mut response).await {
            Ok(response) => return Some(response),
            Err(_) if detector.handle_timeout(pid) => return None,
            Err(_) => {}
        }
    }
}

/// Counts a process's consecutive timeouts.
#[derive(Debug)]
pub struct HangDetector {
    /// Timeouts that a starved process has left.
    remaining: u32,
    previous: Option<Activity>,
}

impl HangDetector {
    /// A process hangs after so many timeouts, unless it is starved.
    pub fn new(timeouts: u32) -> HangDetector {
        HangDetector { remaining: timeouts * STARVED_FACTOR, previous: None }
    }

    /// Counts a timeout, and returns whether the process hangs.
    pub fn handle_timeout(&mut self, pid: u32) -> bool {
        let activity = Activity::read(pid);
        tracing::debug!(pid, ?activity, "a process has not responded yet");
        self.count(activity)
    }

    fn count(&mut self, activity: Option<Activity>) -> bool {
        let is_starved = activity.is_some_and(|activity| activity.is_starved(self.previous));
        self.previous = activity;
        self.remaining = self.remaining.saturating_sub(if is_starved { 1 } else { STARVED_FACTOR });
        self.remaining == 0
    }
}

#[derive(Clone, Copy, Debug)]
struct Activity {
    /// Whether a thread is runnable or waits for a disk.
    wants_to_run: bool,
    cpu_time: Duration,
    read_at: Instant,
}

impl Activity {
    /// `None` if the process is gone.
    fn read(pid: u32) -> Option<Activity> {
        let process = Path::new("/proc").join(pid.to_string());
        let threads = fs::read_dir(process.join("task")).ok()?.flatten();
        let mut stats = threads.filter_map(|thread| stat_from_state(&thread.path()));
        let wants_to_run = stats.any(|stat| stat.starts_with(['R', 'D']));
        let stat = stat_from_state(&process)?;
        // Fields 14 and 15: utime and stime.
        let times = stat.split(' ').skip(11).take(2);
        let ticks: f64 = times.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<_>>()?;
        Some(Activity {
            wants_to_run,
            cpu_time: CLOCK_TICK.mul_f64(ticks),
            read_at: Instant::now(),
        })
    }

    /// An endless loop also wants to run, but it gets more than half of a core.
    fn is_starved(self, previous: Option<Activity>) -> bool {
        let has_run = previous.is_some_and(|previous| {
            self.cpu_time.saturating_sub(previous.cpu_time) > (self.read_at - previous.read_at) / 2
        });
        self.wants_to_run && !has_run
    }
}

/// The `stat` file from its third field on. The name before it may contain any character.
pub(crate) fn stat_from_state(directory: &Path) -> Option<String> {
    let stat = fs::read_to_string(directory.join("stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds_until_hung(wants_to_run: bool, cpu_percent: u32) -> Option<u32> {
        let start = Instant::now();
        let mut detector = HangDetector::new(5);
        (1..1_000).find(|second| {
            let elapsed = Duration::from_secs(1) * *second;
            let cpu_time = elapsed * cpu_percent / 100;
            detector.count(Some(Activity { wants_to_run, cpu_time, read_at: start + elapsed }))
        })
    }

    #[test]
    fn only_a_starved_process_gets_ten_times_as_long() {
        assert_eq!(seconds_until_hung(false, 0), Some(5), "stopped or deadlocked");
        assert_eq!(seconds_until_hung(true, 100), Some(6), "in an endless loop");
        assert_eq!(seconds_until_hung(true, 2), Some(50));
    }

    #[test]
    fn a_working_process_wants_to_run_and_uses_cpu_time() {
        let read = || Activity::read(std::process::id()).unwrap();
        let first = read();
        assert!(first.wants_to_run);
        assert!((0..1_000_000).any(|_| read().cpu_time > first.cpu_time));
    }
}
