//! Statistics of a container. Docker leaves out counters that are 0, except in some objects.
use crate::times;
use serde_json::{Map, Value, json};
use shoal_containers::{CpuStats, IoCount, MemoryStats, NetworkStats, Stats};
use shoal_model::Timestamp;

/// Statistics as `GET /containers/{id}/stats` returns them. Clients compute the usage of the CPU from
/// the difference to `before`. A container that does not run has `Stats::default()`.
pub(crate) fn stats(id: &str, name: &str, now: &Stats, before: &Stats) -> Value {
    let time = |stats: &Stats| times::rfc3339(Timestamp(nanos(stats)));
    let no_limit = if now.unified { u64::MAX } else { 0 };
    let mut answer = json!({
        "id": id,
        "name": format!("/{name}"),
        "read": time(now),
        "preread": time(before),
        "pids_stats": counters([
            ("current", now.pids),
            ("limit", now.pids_limit.unwrap_or(no_limit)),
        ]),
        "blkio_stats": block_io(now),
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": cpu(&now.cpu),
        "precpu_stats": cpu(&before.cpu),
        "memory_stats": memory(&now.memory),
    });
    if !now.networks.is_empty() {
        let all = now.networks.iter().map(|(name, stats)| (name.clone(), network(stats)));
        answer["networks"] = Value::Object(all.collect());
    }
    answer
}

fn nanos(stats: &Stats) -> i64 {
    stats.read.timestamp_nanos_opt().unwrap_or(0)
}

/// An object without the counters that are 0.
fn counters<const N: usize>(all: [(&str, u64); N]) -> Value {
    let set = all.into_iter().filter(|(_, count)| *count > 0);
    set.map(|(name, count)| (name.to_owned(), count.into())).collect::<Map<String, Value>>().into()
}

fn cpu(cpu: &CpuStats) -> Value {
    let mut answer = counters([("system_cpu_usage", cpu.host), ("online_cpus", cpu.online.into())]);
    answer["cpu_usage"] = json!({
        "total_usage": cpu.total,
        "usage_in_kernelmode": cpu.kernel,
        "usage_in_usermode": cpu.user,
    });
    if !cpu.per_cpu.is_empty() {
        answer["cpu_usage"]["percpu_usage"] = json!(cpu.per_cpu);
    }
    answer["throttling_data"] = json!({
        "periods": cpu.periods,
        "throttled_periods": cpu.throttled_periods,
        "throttled_time": cpu.throttled,
    });
    answer
}

fn memory(memory: &MemoryStats) -> Value {
    let mut answer = counters([
        ("usage", memory.usage),
        ("max_usage", memory.max_usage),
        ("failcnt", memory.failures),
        ("limit", memory.limit),
    ]);
    if !memory.details.is_empty() {
        answer["stats"] = json!(memory.details);
    }
    answer
}

fn block_io(stats: &Stats) -> Value {
    // Empty lists are null, except in version 1 of cgroups.
    let running = nanos(stats) != 0;
    let empty = if running && !stats.unified { json!([]) } else { Value::Null };
    let one = |count: &IoCount| {
        let (major, minor) = count.device;
        json!({ "major": major, "minor": minor, "op": count.operation, "value": count.value })
    };
    let list = |all: &[IoCount]| match all {
        [] => empty.clone(),
        all => all.iter().map(one).collect(),
    };
    json!({
        "io_service_bytes_recursive": list(&stats.io_bytes),
        "io_serviced_recursive": list(&stats.io_requests),
        "io_queue_recursive": empty,
        "io_service_time_recursive": empty,
        "io_wait_time_recursive": empty,
        "io_merged_recursive": empty,
        "io_time_recursive": empty,
        "sectors_recursive": empty,
    })
}

fn network(stats: &NetworkStats) -> Value {
    json!({
        "rx_bytes": stats.rx_bytes,
        "rx_packets": stats.rx_packets,
        "rx_errors": stats.rx_errors,
        "rx_dropped": stats.rx_dropped,
        "tx_bytes": stats.tx_bytes,
        "tx_packets": stats.tx_packets,
        "tx_errors": stats.tx_errors,
        "tx_dropped": stats.tx_dropped,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::DateTime;

    #[test]
    fn a_container_that_does_not_run_has_dockers_empty_statistics() {
        let none = Stats::default();
        let cpu = json!({
            "cpu_usage": { "total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0 },
            "throttling_data": { "periods": 0, "throttled_periods": 0, "throttled_time": 0 },
        });
        assert_eq!(
            stats("1", "web", &none, &none),
            json!({
                "id": "1",
                "name": "/web",
                "read": times::ZERO,
                "preread": times::ZERO,
                "pids_stats": {},
                "blkio_stats": {
                    "io_service_bytes_recursive": null,
                    "io_serviced_recursive": null,
                    "io_queue_recursive": null,
                    "io_service_time_recursive": null,
                    "io_wait_time_recursive": null,
                    "io_merged_recursive": null,
                    "io_time_recursive": null,
                    "sectors_recursive": null,
                },
                "num_procs": 0,
                "storage_stats": {},
                "cpu_stats": cpu,
                "precpu_stats": cpu,
                "memory_stats": {},
            })
        );
    }

    #[test]
    fn limits_and_lists_depend_on_the_version_of_cgroups() {
        let read = DateTime::from_timestamp_nanos(1_700_000_000_000_000_000);
        let old = Stats { read, pids: 3, ..Stats::default() };
        let new = Stats { unified: true, ..old.clone() };
        let (old, new) = (stats("", "", &old, &old), stats("", "", &new, &new));
        assert_eq!(old["read"], "2023-11-14T22:13:20Z");
        assert_eq!(old["pids_stats"], json!({ "current": 3 }));
        assert_eq!(new["pids_stats"], json!({ "current": 3, "limit": u64::MAX }));
        assert_eq!(old["blkio_stats"]["io_service_bytes_recursive"], json!([]));
        assert_eq!(new["blkio_stats"]["io_service_bytes_recursive"], Value::Null);
    }
}
