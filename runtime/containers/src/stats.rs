//! What a container uses of the host: CPU, memory, disk and network, from its cgroup and the network
//! namespace of its first process.

use shoal_common::boxed;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use chrono::{DateTime, Utc};

use crate::cgroup::Hierarchies;
use crate::error::{IoContext, RuntimeError};
use crate::runtime::{Runtime, blocking};
use crate::view::first_process;

/// Nanoseconds per tick in `/proc/stat` and in cgroup version 1. Linux gives programs 100 ticks a
/// second on all architectures of today.
const TICK: u64 = 10_000_000;
/// Fields of the first line of `/proc/stat` that count as time of the host (as in Docker): user,
/// nice, system, idle, iowait, irq, softirq.
const HOST_TIMES: usize = 7;

/// Usage of one container at one moment. Counters begin with the container's start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// When it was read.
    pub read: DateTime<Utc>,
    /// Whether it was read from a cgroup of version 2.
    pub unified: bool,
    /// CPU time.
    pub cpu: CpuStats,
    /// Memory.
    pub memory: MemoryStats,
    /// Number of processes and threads.
    pub pids: u64,
    /// Limit of processes and threads.
    pub pids_limit: Option<u64>,
    /// Bytes read from and written to block devices.
    pub io_bytes: Vec<IoCount>,
    /// Requests to block devices. Only with cgroup version 1.
    pub io_requests: Vec<IoCount>,
    /// Traffic of each interface except the loopback. Empty in the host's network namespace.
    pub networks: BTreeMap<String, NetworkStats>,
}

/// CPU time in nanoseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CpuStats {
    /// Time of the container.
    pub total: u64,
    /// Part of it in user mode.
    pub user: u64,
    /// Part of it in the kernel.
    pub kernel: u64,
    /// Time of the container on each CPU. Only with cgroup version 1.
    pub per_cpu: Vec<u64>,
    /// Time of the host on all CPUs, including idle time.
    pub host: u64,
    /// Number of the host's CPUs.
    pub online: u32,
    /// Periods in which the container ran, if its CPU time is limited.
    pub periods: u64,
    /// Periods in which it reached its limit.
    pub throttled_periods: u64,
    /// Time for which it was kept from running.
    pub throttled: u64,
}

/// Memory in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryStats {
    /// Memory in use, including the page cache.
    pub usage: u64,
    /// Highest usage so far. Only with cgroup version 1.
    pub max_usage: u64,
    /// The container's limit, or the host's memory if that is less.
    pub limit: u64,
    /// How often the limit was reached.
    pub failures: u64,
    /// The kernel's `memory.stat`.
    pub details: BTreeMap<String, u64>,
}

/// A counter of a block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IoCount {
    /// Number of the device.
    pub device: (u64, u64),
    /// `read`, `write` or, with cgroup version 1, others.
    pub operation: String,
    /// The counter.
    pub value: u64,
}

/// Traffic of a network interface.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetworkStats {
    /// Received bytes.
    pub rx_bytes: u64,
    /// Received packets.
    pub rx_packets: u64,
    /// Packets received with an error.
    pub rx_errors: u64,
    /// Received packets that were dropped.
    pub rx_dropped: u64,
    /// Sent bytes.
    pub tx_bytes: u64,
    /// Sent packets.
    pub tx_packets: u64,
    /// Packets that could not be sent.
    pub tx_errors: u64,
    /// Packets that were dropped before they were sent.
    pub tx_dropped: u64,
}

impl Runtime {
    /// Reads what a container uses now.
    ///
    /// # Errors
    /// [`RuntimeError::NotRunning`] if it does not run.
    #[boxed]
    pub async fn stats(&self, reference: &str) -> Result<Stats, RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        let stopped = || RuntimeError::NotRunning { id: container.id().to_owned() };
        let pid = first_process(&container).await.ok_or_else(stopped)?;
        let cgroup = container.cgroup.clone();
        let stats = blocking(move || {
            let times = Path::new("/proc/stat");
            let read = Cgroup { hierarchies: &shared.cgroups, path: &cgroup }.read();
            let Some(mut stats) = read else { return Ok(None) };
            let host = fs::read_to_string(times).at("read", times)?;
            (stats.cpu.host, stats.cpu.online) = host_time(&host);
            stats.networks = networks(pid);
            Ok(Some(stats))
        });
        // Without a cgroup, it has just ended.
        stats.await?.ok_or_else(stopped)
    }
}

/// The cgroup of a container, in version 2 or in several hierarchies of version 1.
struct Cgroup<'a> {
    hierarchies: &'a Hierarchies,
    path: &'a str,
}

impl Cgroup<'_> {
    /// `None` if it does not exist.
    fn read(&self) -> Option<Stats> {
        let mut stats = match self.hierarchies.hybrid() {
            true => self.version_1()?,
            false => self.version_2()?,
        };
        let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        if let Some(total) = value(&memory, "MemTotal:") {
            stats.memory.limit = stats.memory.limit.min(total.saturating_mul(1024));
        }
        stats.read = Utc::now();
        stats.pids = self.number("pids.current").unwrap_or(0);
        stats.pids_limit = self.number("pids.max");
        Some(stats)
    }

    fn version_1(&self) -> Option<Stats> {
        let cpu = self.text("cpu.stat");
        let ticks = self.text("cpuacct.stat");
        let ticks = |key| value(&ticks, key).unwrap_or(0).saturating_mul(TICK);
        let per_cpu = self.text("cpuacct.usage_percpu");
        let cpu = CpuStats {
            total: self.number("cpuacct.usage")?,
            user: ticks("user"),
            kernel: ticks("system"),
            per_cpu: per_cpu.split_whitespace().filter_map(|time| time.parse().ok()).collect(),
            periods: value(&cpu, "nr_periods").unwrap_or(0),
            throttled_periods: value(&cpu, "nr_throttled").unwrap_or(0),
            throttled: value(&cpu, "throttled_time").unwrap_or(0),
            ..CpuStats::default()
        };
        let memory = MemoryStats {
            usage: self.number("memory.usage_in_bytes").unwrap_or(0),
            max_usage: self.number("memory.max_usage_in_bytes").unwrap_or(0),
            limit: self.number("memory.limit_in_bytes").unwrap_or(u64::MAX),
            failures: self.number("memory.failcnt").unwrap_or(0),
            details: pairs(&self.text("memory.stat")),
        };
        let io = |file| io_counts_1(&self.text(file));
        Some(Stats {
            unified: false,
            cpu,
            memory,
            io_bytes: io("blkio.throttle.io_service_bytes_recursive"),
            io_requests: io("blkio.throttle.io_serviced_recursive"),
            ..Stats::default()
        })
    }

    fn version_2(&self) -> Option<Stats> {
        let cpu = self.text("cpu.stat");
        let time = |key| value(&cpu, key).map(|microseconds| microseconds.saturating_mul(1000));
        let cpu = CpuStats {
            total: time("usage_usec")?,
            user: time("user_usec").unwrap_or(0),
            kernel: time("system_usec").unwrap_or(0),
            periods: value(&cpu, "nr_periods").unwrap_or(0),
            throttled_periods: value(&cpu, "nr_throttled").unwrap_or(0),
            throttled: time("throttled_usec").unwrap_or(0),
            ..CpuStats::default()
        };
        let memory = MemoryStats {
            usage: self.number("memory.current").unwrap_or(0),
            max_usage: 0,
            // `max` if there is none.
            limit: self.number("memory.max").unwrap_or(u64::MAX),
            failures: value(&self.text("memory.events"), "oom").unwrap_or(0),
            details: pairs(&self.text("memory.stat")),
        };
        let io_bytes = io_counts_2(&self.text("io.stat"));
        Some(Stats { unified: true, cpu, memory, io_bytes, ..Stats::default() })
    }

    /// A file of the cgroup, in whichever hierarchy has it. Empty if none has.
    fn text(&self, file: &str) -> String {
        let path = self.path.trim_start_matches('/');
        let mut roots = match self.hierarchies.hybrid() {
            true => self.hierarchies.v1.iter(),
            false => std::slice::from_ref(&self.hierarchies.v2).iter(),
        };
        let found = roots.find_map(|root| fs::read_to_string(root.join(path).join(file)).ok());
        found.unwrap_or_default()
    }

    fn number(&self, file: &str) -> Option<u64> {
        self.text(file).trim().parse().ok()
    }
}

/// The number after a key at the beginning of a line.
fn value(text: &str, key: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(key))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn pairs(text: &str) -> BTreeMap<String, u64> {
    let pair = |line: &str| {
        let (key, number) = line.split_once(' ')?;
        Some((key.to_owned(), number.trim().parse().ok()?))
    };
    text.lines().filter_map(pair).collect()
}

fn device(text: &str) -> Option<(u64, u64)> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// `8:0 Read 4096`.
fn io_counts_1(text: &str) -> Vec<IoCount> {
    let count = |line: &str| {
        let mut words = line.split_whitespace();
        let device = device(words.next()?)?;
        let operation = words.next()?.to_owned();
        Some(IoCount { device, operation, value: words.next()?.parse().ok()? })
    };
    text.lines().filter_map(count).collect()
}

/// `8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0`.
fn io_counts_2(text: &str) -> Vec<IoCount> {
    let mut all = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let Some(device) = words.next().and_then(device) else { continue };
        for (key, value) in words.filter_map(|word| word.split_once('=')) {
            let operation = match key {
                "rbytes" => "read",
                "wbytes" => "write",
                _ => continue,
            };
            if let Ok(value) = value.parse() {
                all.push(IoCount { device, operation: operation.to_owned(), value });
            }
        }
    }
    all
}

/// Time of all CPUs in nanoseconds, and their number, from `/proc/stat`.
fn host_time(stat: &str) -> (u64, u32) {
    let (mut time, mut online) = (0, 0);
    for line in stat.lines().take_while(|line| line.starts_with("cpu")) {
        let mut words = line.split_whitespace();
        if words.next() == Some("cpu") {
            let ticks = words.take(HOST_TIMES).filter_map(|word| word.parse::<u64>().ok());
            time = ticks.sum::<u64>().saturating_mul(TICK);
        } else {
            online += 1;
        }
    }
    (time, online)
}

/// Traffic in the network namespace of a process.
fn networks(pid: i32) -> BTreeMap<String, NetworkStats> {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    if namespace(&pid.to_string()) == namespace("self") {
        return BTreeMap::new(); // the host's
    }
    // After the end of the process, there is nothing to read.
    interfaces(&fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default())
}

/// Parses `/proc/net/dev`.
fn interfaces(text: &str) -> BTreeMap<String, NetworkStats> {
    let one = |line: &str| {
        let (name, counters) = line.split_once(':')?;
        let counters: Vec<u64> =
            counters.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [rx_bytes, rx_packets, rx_errors, rx_dropped, _, _, _, _, rest @ ..] = &*counters
        else {
            return None;
        };
        let [tx_bytes, tx_packets, tx_errors, tx_dropped, ..] = rest else { return None };
        let stats = NetworkStats {
            rx_bytes: *rx_bytes,
            rx_packets: *rx_packets,
            rx_errors: *rx_errors,
            rx_dropped: *rx_dropped,
            tx_bytes: *tx_bytes,
            tx_packets: *tx_packets,
            tx_errors: *tx_errors,
            tx_dropped: *tx_dropped,
        };
        Some((name.trim().to_owned(), stats))
    };
    text.lines().filter_map(one).filter(|(name, _)| name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_counters_are_read_from_either_version() {
        let count = |minor, operation: &str, value| IoCount {
            device: (8, minor),
            operation: operation.to_owned(),
            value,
        };
        assert_eq!(
            io_counts_2("8:0 rbytes=5 wbytes=6 rios=1 wios=1 dbytes=0 dios=0\n8:16 \n"),
            [count(0, "read", 5), count(0, "write", 6)]
        );
        assert_eq!(
            io_counts_1("8:0 Read 5\n8:16 Write 6\nTotal 11\n"),
            [count(0, "Read", 5), count(16, "Write", 6)]
        );
    }

    #[test]
    fn the_hosts_time_is_that_of_all_cpus() {
        let stat = "cpu  1 2 3 4 5 6 7 8 9 10\ncpu0 1 1 1 1\ncpu1 1 1 1 1\nintr 5\n";
        assert_eq!(host_time(stat), (28 * TICK, 2));
    }

    #[test]
    fn traffic_is_counted_for_each_interface_but_the_loopback() {
        let text = "Inter-|   Receive                 |  Transmit\n \
            face |bytes packets errs drop fifo frame compressed multicast|bytes packets errs drop\n    \
            lo:  9 9 9 9 0 0 0 0  9 9 9 9 0 0 0 0\n  \
            eth0: 10 1 2 3 0 0 0 0 40 5 6 7 0 0 0 0\n";
        let stats = NetworkStats {
            rx_bytes: 10,
            rx_packets: 1,
            rx_errors: 2,
            rx_dropped: 3,
            tx_bytes: 40,
            tx_packets: 5,
            tx_errors: 6,
            tx_dropped: 7,
        };
        assert_eq!(interfaces(text), BTreeMap::from([("eth0".to_owned(), stats)]));
    }

    #[test]
    fn a_key_is_a_whole_word() {
        let text = "usage_usec 7\nuser_usec 5\nMemTotal:       32 kB\n";
        assert_eq!((value(text, "user_usec"), value(text, "user")), (Some(5), None));
        assert_eq!(value(text, "MemTotal:"), Some(32));
        assert_eq!(pairs("anon 3\nfile 4\n").len(), 2);
    }
}
