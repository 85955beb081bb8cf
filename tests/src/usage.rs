//! CPU time and memory of processes, as reported by the kernel in `/proc`.

mod ebpf;

use anyhow::{Context as _, ensure};
pub use ebpf::ebpf_mib;
use std::{collections::BTreeMap, fs, path::PathBuf};

/// Ticks per second in `/proc/PID/stat`: the kernel's `USER_HZ`, 100 on all supported machines.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the CPU time of a process in seconds.
pub fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    cpu_times(&fs::read_to_string(format!("/proc/{pid}/stat"))?, 14)
}

/// Returns the exact CPU time of a process in seconds, including threads that have ended. Children
/// that have ended are added in whole ticks.
#[expect(unsafe_code, reason = "rustix cannot read another process's CPU clock")]
pub fn cpu_seconds_with_children(pid: u32) -> anyhow::Result<f64> {
    let pid = i32::try_from(pid)?;
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call only writes to the local variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(is_read, "cannot read the CPU clock of process {pid}");
    let children = cpu_times(&fs::read_to_string(format!("/proc/{pid}/stat"))?, 16)?;
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9 + children)
}

/// The CPU time of each thread of some processes, in nanoseconds. Ticks are too coarse for short turns.
pub struct Threads(BTreeMap<PathBuf, u64>);

impl Threads {
    /// Leaves out what has ended.
    pub fn of(pids: &[u32]) -> Threads {
        let lists = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
        let times = lists.flatten().filter_map(|thread| {
            let path = thread.ok()?.path().join("schedstat");
            let time = fs::read_to_string(&path).ok()?.split(' ').next()?.parse().ok()?;
            Some((path, time))
        });
        Threads(times.collect())
    }

    /// Threads that have ended meanwhile do not count.
    pub fn cpu_seconds_since(&self, earlier: &Threads) -> f64 {
        let used = |(path, now): (_, &u64)| now.saturating_sub(*earlier.0.get(path).unwrap_or(&0));
        self.0.iter().map(used).sum::<u64>() as f64 / 1e9
    }
}

/// Returns the CPU time of this process's children in seconds. Those that still run do not count,
/// nor do their descendants.
pub fn cpu_seconds_of_children() -> anyhow::Result<f64> {
    cpu_times(&fs::read_to_string("/proc/self/stat")?, 16)
}

/// Returns the MiB of memory that a process shares with no other one.
pub fn private_mib(pid: u32) -> anyhow::Result<f64> {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    Ok(mib(&rollup, "Private_Clean:")? + mib(&rollup, "Private_Dirty:")?)
}

/// Parses a line of `/proc/PID/status` or `/proc/PID/io` that has no unit.
pub fn counter(text: &str, name: &str) -> anyhow::Result<u64> {
    let count = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
    count.with_context(|| format!("the kernel does not report {name}"))
}

/// Parses a line of `/proc/PID/status` or `/proc/PID/smaps_rollup`, whose unit is KiB.
pub fn mib(text: &str, name: &str) -> anyhow::Result<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<f64>().ok());
    Ok(kib.with_context(|| format!("the kernel does not report {name}"))? / 1_024.0)
}

/// Parses a user time and the system time after it. `first` is the number of the field in
/// proc_pid_stat(5). The second field, the name, is in brackets and may contain spaces.
fn cpu_times(stat: &str, first: usize) -> anyhow::Result<f64> {
    let (_, rest) = stat.rsplit_once(')').context("/proc/PID/stat has no name")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).and_then(|f| f.parse::<u64>().ok());
    let times = field(first).zip(field(first + 1));
    let ticks = times.map(|(user, system)| user + system).context("/proc/PID/stat has no times")?;
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_s_words_are_understood() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 30 40 5 20 0 9 0 100 1 2";
        assert_eq!(cpu_times(stat, 14).unwrap(), 2.8);
        assert_eq!(cpu_times(stat, 16).unwrap(), 0.45);
        assert_eq!(mib("Name:\tx\nVmHWM:\t    2048 kB\n", "VmHWM:").unwrap(), 2.0);
        assert!(mib("Name:\tx\n", "VmRSS:").is_err());
    }
}
