//! Metrics of what this node's tasks use.
use super::Families;
use shoal_api::TaskUsage;
use shoal_model::AssignedTask;
use std::collections::BTreeMap;

const LABELS: &[&str] = &["service", "task"];

pub(super) fn of_tasks(
    families: &Families<'_>,
    tasks: &[AssignedTask],
    used: &[TaskUsage],
) -> anyhow::Result<()> {
    let cpu = families.time("shoal_task_cpu_seconds_total", "CPU time of a task.", LABELS)?;
    let help = "Time for which its CPU limit has kept a task from running.";
    let throttled = families.time("shoal_task_cpu_throttled_seconds_total", help, LABELS)?;
    let help = "Memory of a task, without inactive file pages.";
    let memory = families.gauge("shoal_task_memory_bytes", help, LABELS)?;
    let help = "Memory limit of a task, or the host's memory.";
    let limit = families.gauge("shoal_task_memory_limit_bytes", help, LABELS)?;
    let help = "Processes of a task killed for lack of memory. A stopped task is reported while it remains in the task history.";
    let kills = families.counter("shoal_task_oom_kills_total", help, LABELS)?;
    let help = "Restarts in a task's slot since the service's last update.";
    let restarts = families.gauge("shoal_task_restarts", help, LABELS)?;
    let used = BTreeMap::from_iter(used.iter().map(|usage| (&usage.id, usage)));
    for AssignedTask { task, service_name, .. } in tasks {
        let (labels, usage) = (&[service_name, &task.name], used.get(&task.id));
        if task.is_wanted() {
            restarts.with_label_values(labels).set(task.restarts.try_into()?);
        }
        if let Some(usage) = usage.filter(|usage| usage.running || usage.oom_kills > 0) {
            kills.with_label_values(labels).inc_by(usage.oom_kills);
        }
        if let Some(usage) = usage.filter(|usage| usage.running) {
            cpu.with_label_values(labels).inc_by(usage.cpu_nanos as f64 / 1e9);
            throttled.with_label_values(labels).inc_by(usage.throttled_nanos as f64 / 1e9);
            memory.with_label_values(labels).set(usage.memory_bytes.try_into()?);
            limit.with_label_values(labels).set(usage.memory_limit_bytes.try_into()?);
        }
    }
    Ok(())
}
