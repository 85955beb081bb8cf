//! What this node's tasks use, for the metrics and the web page.
use serde::Serialize;
use shoal_common::boxed;
use shoal_containers::{ContainerState, Runtime};

/// What one task has used since its start. An ended one has only its kills.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskUsage {
    /// Id of the task.
    #[serde(rename = "ID")]
    pub id: String,
    /// Whether its container runs.
    pub running: bool,
    /// When it was read, nanoseconds since 1970.
    pub time_nano: i64,
    /// CPU time.
    pub cpu_nanos: u64,
    /// Time for which its CPU limit has kept it from running.
    pub throttled_nanos: u64,
    /// Memory without inactive file pages, as in `docker stats`.
    pub memory_bytes: u64,
    /// Its limit, or the host's memory.
    pub memory_limit_bytes: u64,
    /// Processes killed for lack of memory.
    pub oom_kills: u64,
}

/// Reads the tasks of the service with this id, or all.
#[boxed]
pub async fn task_usage(runtime: &Runtime, service: Option<&str>) -> Vec<TaskUsage> {
    let mut all = Vec::new();
    for container in runtime.list().iter().filter(|container| container.spec.request.is_none()) {
        let label =
            |of| container.labels.get(&format!("com.docker.swarm.{of}.id")).map(String::as_str);
        let Some(id) = label("task").filter(|_| service.is_none() || label("service") == service)
        else {
            continue;
        };
        let (running, oom_kills) = match &container.state {
            ContainerState::Created => continue,
            ContainerState::Running => (true, container.oom_kills.count),
            ContainerState::Exited(exit) => (false, exit.oom_kills.max(exit.oom.into())),
        };
        let mut usage = TaskUsage { id: id.to_owned(), oom_kills, ..TaskUsage::default() };
        if running && let Ok(stats) = runtime.stats(&container.id).await {
            let inactive = ["total_inactive_file", "inactive_file"]
                .iter()
                .find_map(|key| stats.memory.details.get(*key));
            usage = TaskUsage {
                running,
                time_nano: stats.read.timestamp_nanos_opt().unwrap_or(0),
                cpu_nanos: stats.cpu.total,
                throttled_nanos: stats.cpu.throttled,
                memory_bytes: stats.memory.usage.saturating_sub(*inactive.unwrap_or(&0)),
                memory_limit_bytes: stats.memory.limit,
                ..usage
            };
        }
        all.push(usage);
    }
    all
}
