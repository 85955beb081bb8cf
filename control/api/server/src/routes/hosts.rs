//! What a host is doing now, and the same for all hosts. Not part of Docker's API.
use super::{methods::get, ok};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
};
use axum::{
    Extension, Router,
    extract::{Path, State},
};
use rustix::fs::statvfs;
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use std::{fs, io};

/// The routes below `/shoal` that a manager asks at all nodes.
const ASKED_OF_ALL: [&str; 3] = ["host", "connections", "overlay"];

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/host", get(host))
        .route("/shoal/connections", get(connections))
        .route("/shoal/all/{what}", get(of_all))
}

async fn of_all(cluster: Option<Extension<Cluster>>, Path(what): Path<String>) -> Answer {
    if !ASKED_OF_ALL.contains(&what.as_str()) {
        return Err(ApiError::no_such_route());
    }
    let cluster = cluster.ok_or_else(|| ApiError::unsupported("asking other nodes here is"))?;
    Ok(ok(json!(cluster.all_in_time(&format!("/shoal/{what}")).await?)))
}

async fn connections(State(ctx): State<ApiContext>) -> Answer {
    let open = spawn_blocking(move || ctx.balancing.connections()).await?;
    Ok(ok(json!(open)))
}

async fn host(State(ctx): State<ApiContext>) -> Answer {
    let read = move || -> io::Result<Value> {
        let [times, memory, load] =
            ["/proc/stat", "/proc/meminfo", "/proc/loadavg"].map(fs::read_to_string);
        let mut usage = usage(&times?, &memory?, &load?);
        if let Ok(disk) = statvfs(&ctx.daemon.data_root) {
            usage["DiskBytes"] = disk.f_blocks.saturating_mul(disk.f_frsize).into();
            usage["DiskAvailableBytes"] = disk.f_bavail.saturating_mul(disk.f_frsize).into();
        }
        Ok(usage)
    };
    let failed = |error| ApiError::internal(format!("cannot read the host's load: {error}"));
    Ok(ok(spawn_blocking(read).await?.map_err(failed)?))
}

/// From the texts that proc_stat(5), proc_meminfo(5) and proc_loadavg(5) describe.
fn usage(times: &str, memory: &str, load: &str) -> Value {
    // The times of guests follow these eight, and are part of them. The fourth and fifth are idle.
    let ticks = times.split_whitespace().skip(1).take(8).filter_map(|n| n.parse::<u64>().ok());
    let (all, idle): (u64, u64) = (ticks.clone().sum(), ticks.skip(3).take(2).sum());
    let bytes = |key: &str| {
        let line = memory.lines().find_map(|line| line.strip_prefix(key))?;
        line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
    };
    let load = load.split(' ').next().and_then(|minute| minute.parse::<f64>().ok());
    json!({
        "CpuTicks": all,
        "CpuIdleTicks": idle,
        "LoadAverage": load,
        "MemoryBytes": bytes("MemTotal:"),
        "MemoryAvailableBytes": bytes("MemAvailable:"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_is_idle_and_caches_are_available() {
        let found = usage(
            "cpu  10 1 5 70 8 1 2 3 9 9\ncpu0 1 1 1 1\n",
            "MemTotal:   8 kB\nMemFree:   1 kB\nMemAvailable:   4 kB\n",
            "1.50 0.70 0.20 1/100 42\n",
        );
        let expected = json!({
            "CpuTicks": 100, "CpuIdleTicks": 78, "LoadAverage": 1.5,
            "MemoryBytes": 8192, "MemoryAvailableBytes": 4096,
        });
        assert_eq!(found, expected);
    }
}
