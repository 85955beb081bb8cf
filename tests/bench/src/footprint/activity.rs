//! A node's CPU time, wake-ups, disk writes and traffic.

use crate::usage::{counter, cpu_seconds_with_children};
use anyhow::Context as _;
use shoal_tests::Node;
use std::{collections::BTreeMap, fs, path::PathBuf, time::Instant};

const SECONDS_PER_DAY: f64 = 86_400.0;
/// Columns of `/proc/net/dev` after the interface's name.
const RECEIVED_BYTES: usize = 0;
const SENT_BYTES: usize = 8;

/// Rates between two readings of [`Counters`].
pub(super) struct Activity {
    /// Of one core.
    pub(super) cpu_percent: f64,
    pub(super) wake_ups_per_second: f64,
    pub(super) written_mb_per_day: f64,
    /// Received and sent.
    pub(super) traffic_mb_per_day: f64,
}

/// The kernel's counters at one moment. CPU time and writes include threads and child processes
/// that have ended.
pub(super) struct Counters {
    read_at: Instant,
    cpu_seconds: f64,
    /// By thread, because the count ends with the thread.
    wake_ups: BTreeMap<PathBuf, u64>,
    written_bytes: u64,
    traffic_bytes: u64,
}

impl Counters {
    pub(super) fn read(node: &Node, pids: &[u32]) -> anyhow::Result<Counters> {
        let mut counters = Counters {
            read_at: Instant::now(),
            cpu_seconds: 0.0,
            wake_ups: BTreeMap::new(),
            written_bytes: 0,
            traffic_bytes: traffic_bytes(node)?,
        };
        for pid in pids {
            counters.cpu_seconds += cpu_seconds_with_children(*pid)?;
            let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
            counters.written_bytes += counter(&io, "write_bytes:")?;
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let thread = thread?.path();
                let status = fs::read_to_string(thread.join("status"))?;
                counters.wake_ups.insert(thread, counter(&status, "voluntary_ctxt_switches:")?);
            }
        }
        Ok(counters)
    }

    pub(super) fn since(&self, earlier: &Counters) -> Activity {
        let seconds = (self.read_at - earlier.read_at).as_secs_f64();
        let mb_per_day = |bytes: u64| bytes as f64 / 1e6 / seconds * SECONDS_PER_DAY;
        let wake_ups = self.wake_ups.iter().map(|(thread, count)| {
            count.saturating_sub(earlier.wake_ups.get(thread).copied().unwrap_or(0))
        });
        Activity {
            cpu_percent: (self.cpu_seconds - earlier.cpu_seconds) / seconds * 100.0,
            wake_ups_per_second: wake_ups.sum::<u64>() as f64 / seconds,
            written_mb_per_day: mb_per_day(
                self.written_bytes.saturating_sub(earlier.written_bytes),
            ),
            traffic_mb_per_day: mb_per_day(self.traffic_bytes - earlier.traffic_bytes),
        }
    }
}

fn traffic_bytes(node: &Node) -> anyhow::Result<u64> {
    let table = fs::read_to_string(format!("/proc/{}/net/dev", node.holder()))?;
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"));
    let row = row.context("the node has no eth0")?;
    let column = |index: usize| -> anyhow::Result<u64> {
        Ok(row.split_whitespace().nth(index).context("eth0 lacks a counter")?.parse()?)
    };
    Ok(column(RECEIVED_BYTES)? + column(SENT_BYTES)?)
}
