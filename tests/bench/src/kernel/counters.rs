//! What the kernel counts during a turn.

use anyhow::Context as _;
use std::{fs, time::Instant};

/// The kernel's `USER_HZ`.
const TICKS_PER_SECOND: f64 = 100.0;

/// Also returns the seconds for which the machine's CPUs were not idle meanwhile. That includes soft
/// interrupts, which belong to no process. The kernel measures idle time, and only samples the rest.
pub(crate) fn with_cpu_seconds<T>(
    act: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, f64)> {
    let ((before, cpus), began) = (idle_seconds()?, Instant::now());
    let outcome = act()?;
    let idle = idle_seconds()?.0 - before;
    Ok((outcome, began.elapsed().as_secs_f64() * cpus as f64 - idle))
}

/// The sum of `idle` and `iowait` in proc_stat(5), and the number of CPUs.
fn idle_seconds() -> anyhow::Result<(f64, usize)> {
    let stat = fs::read_to_string("/proc/stat")?;
    let ticks = stat.split_whitespace().skip(4).take(2).map(str::parse::<f64>);
    Ok((ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND, stat.matches("\ncpu").count()))
}

/// TCP segments in the network namespaces of two processes: those sent, those that arrived ahead of
/// earlier data, and those sent again.
pub(super) fn segments(pids: [u32; 2]) -> anyhow::Result<[f64; 3]> {
    let both =
        |file, name| anyhow::Ok(counter(pids[0], file, name)? + counter(pids[1], file, name)?);
    Ok([both("snmp", "OutSegs")?, both("netstat", "TCPOFOQueue")?, both("snmp", "RetransSegs")?])
}

/// In these files a line of values follows each line of names.
pub(crate) fn counter(pid: u32, file: &str, name: &str) -> anyhow::Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/net/{file}"))?;
    let lines = text.lines().zip(text.lines().skip(1));
    let mut all = lines.flat_map(|(names, values)| names.split(' ').zip(values.split(' ')));
    let found = all.find(|(found, _)| *found == name);
    Ok(found.with_context(|| format!("{file} has no {name}"))?.1.parse()?)
}
