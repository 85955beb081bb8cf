//! Limits of memory, CPU time and processes, for new containers and for updates.

use std::collections::BTreeSet;

use shoal_containers::{ContainerSpec, Controller};
use shoal_model::docker::HostConfig;
use shoal_options::{format_cpuset, parse_cpuset};

use super::{Node, disks};
use crate::error::{StandaloneError, invalid};

/// Smallest memory limit in bytes (Docker's value).
const MIN_MEMORY: i64 = 6 << 20;
/// Bounds of the CPU period in µs, and the smallest quota (the kernel's values).
const CPU_PERIOD: std::ops::RangeInclusive<i64> = 1_000..=1_000_000;
const MIN_CPU_QUOTA: i64 = 1_000;

/// A number that is given. In Docker's API zero means that it is not.
fn number(value: Option<i64>) -> i64 {
    value.unwrap_or(0)
}

fn text(value: &Option<String>) -> &str {
    value.as_deref().unwrap_or_default()
}

/// Checks the limits, fills in Docker's defaults, and returns warnings for what this host lacks.
/// With `update` only some of the limits are given, and the others stay.
pub(crate) fn check_resources(
    host: &mut HostConfig,
    node: Node<'_>,
    update: bool,
) -> Result<Vec<String>, StandaloneError> {
    let discarded = node.missing_controllers.iter().filter(|missing| discard(host, **missing));
    let mut warnings: Vec<String> = discarded.map(|missing| missing.discarded()).collect();
    memory(host, node, update, &mut warnings)?;
    cpu(host, node)?;
    if let Some(weight) = host.blkio_weight.filter(|w| *w != 0 && !(10..=1000).contains(w)) {
        return invalid(format!("Range of blkio weight is from 10 to 1000, not {weight}"));
    }
    if number(host.io_maximum_bandwidth) != 0 || number(host.io_maximum_iops) != 0 {
        return invalid(
            "Invalid QoS settings: linux does not support Maximum IO Bandwidth or Maximum IO IOps",
        );
    }
    if number(host.cpu_percent) > 0 {
        warnings.push("linux does not support CPU percent. Percent discarded.".to_owned());
        host.cpu_percent = None;
    }
    disks::check(host, update)?;
    // Zero and negative numbers mean that there is no limit.
    if !update && number(host.pids_limit) <= 0 {
        host.pids_limit = None;
    }
    let score = number(host.oom_score_adj);
    if !(-1000..=1000).contains(&score) {
        return invalid(format!("Invalid value {score}, range for oom score adj is [-1000, 1000]"));
    }
    if number(host.shm_size) < 0 {
        return invalid("SHM size can not be less than 0");
    }
    Ok(warnings)
}

/// Removes the limits of a controller from a request. Returns whether there were any.
fn discard(host: &mut HostConfig, controller: Controller) -> bool {
    let had = |limit: &mut Option<i64>| number(limit.take()) > 0;
    let had_set = |set: &mut Option<String>| !text(&set.take()).is_empty();
    match controller {
        Controller::Memory => {
            (host.memory_swap, host.memory_swappiness) = (None, None);
            had(&mut host.memory) | had(&mut host.memory_reservation)
        }
        Controller::CpuShares => had(&mut host.cpu_shares),
        Controller::CpuQuota => {
            had(&mut host.nano_cpus) | had(&mut host.cpu_quota) | had(&mut host.cpu_period)
        }
        Controller::Cpuset => had_set(&mut host.cpuset_cpus) | had_set(&mut host.cpuset_mems),
        Controller::Pids => had(&mut host.pids_limit),
        Controller::Io => (host.blkio_weight.take().unwrap_or(0) > 0) | disks::discard(host),
    }
}

fn memory(
    host: &mut HostConfig,
    node: Node<'_>,
    update: bool,
    warnings: &mut Vec<String>,
) -> Result<(), StandaloneError> {
    let (memory, reservation) = (number(host.memory), number(host.memory_reservation));
    if memory != 0 && memory < MIN_MEMORY {
        return invalid("Minimum memory limit allowed is 6MB");
    }
    if memory > 0 && number(host.memory_swap) != -1 && !node.limits_swap {
        warnings.push(
            "Your kernel does not support swap limit capabilities or the cgroup is not mounted. Memory limited without swap.".to_owned(),
        );
        host.memory_swap = Some(-1);
    }
    // The sum of memory and swap.
    let both = number(host.memory_swap);
    if memory > 0 && both > 0 && both < memory {
        return invalid("Minimum memoryswap limit should be larger than memory limit, see usage");
    }
    if memory == 0 && both > 0 && !update {
        return invalid(
            "You should always set the Memory limit when using Memoryswap limit, see usage",
        );
    }
    if memory > 0 && both == 0 && !update {
        host.memory_swap = Some(memory.saturating_mul(2));
    }
    // Clients send −1 for "not given".
    if host.memory_swappiness == Some(-1) {
        host.memory_swappiness = None;
    }
    if let Some(value) = host.memory_swappiness.filter(|value| !(0..=100).contains(value)) {
        return invalid(format!("Invalid value: {value}, valid memory swappiness range is 0-100"));
    }
    if reservation > 0 && reservation < MIN_MEMORY {
        return invalid("Minimum memory reservation allowed is 6MB");
    }
    if memory > 0 && reservation > memory {
        return invalid(
            "Minimum memory limit can not be less than memory reservation limit, see usage",
        );
    }
    if host.oom_kill_disable == Some(true) {
        warnings.push(
            "Your kernel does not support OomKillDisable. OomKillDisable discarded.".to_owned(),
        );
    }
    host.oom_kill_disable = None;
    Ok(())
}

fn cpu(host: &HostConfig, node: Node<'_>) -> Result<(), StandaloneError> {
    let (nano, period) = (number(host.nano_cpus), number(host.cpu_period));
    let (quota, shares) = (number(host.cpu_quota), number(host.cpu_shares));
    if nano > 0 && period > 0 {
        return invalid("Conflicting options: Nano CPUs and CPU Period cannot both be set");
    }
    if nano > 0 && quota > 0 {
        return invalid("Conflicting options: Nano CPUs and CPU Quota cannot both be set");
    }
    let count = node.cpus.len() as i64;
    if nano < 0 || (count > 0 && nano > count * 1_000_000_000) {
        return invalid(format!(
            "range of CPUs is from 0.01 to {count}.00, as there are only {count} CPUs available"
        ));
    }
    if period != 0 && !CPU_PERIOD.contains(&period) {
        return invalid(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
        );
    }
    if quota > 0 && quota < MIN_CPU_QUOTA {
        return invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)");
    }
    if shares < 0 {
        return invalid(format!("invalid CPU shares ({shares}): value must be a positive integer"));
    }
    if number(host.cpu_realtime_period) != 0 || number(host.cpu_realtime_runtime) != 0 {
        return invalid("kernel does not support CPU real-time scheduler");
    }
    for (kind, shown, list, online) in [
        ("cpus", "CPUs", &host.cpuset_cpus, node.cpus),
        ("mems", "memory nodes", &host.cpuset_mems, node.memory_nodes),
    ] {
        let list = text(list);
        let numbers = if list.is_empty() { Some(BTreeSet::new()) } else { parse_cpuset(list) };
        let Some(numbers) = numbers else {
            return invalid(format!("Invalid value {list} for cpuset {kind}"));
        };
        if !online.is_empty() && !numbers.is_subset(online) {
            return invalid(format!(
                "Requested {shown} are not available - requested {list}, available: {}",
                format_cpuset(online)
            ));
        }
    }
    Ok(())
}

/// Sets the limits of a container. The request was checked.
pub(crate) fn set_resources(host: &HostConfig, spec: &mut ContainerSpec) {
    let given = |value: Option<i64>| value.filter(|value| *value > 0);
    let list = |value: &Option<String>| value.clone().filter(|list| !list.is_empty());
    spec.memory = given(host.memory);
    spec.swap = match (spec.memory, number(host.memory_swap)) {
        (None, _) | (_, 0) => None,
        (_, ..0) => Some(-1),
        (Some(memory), both) => Some((both - memory).max(0)),
    };
    spec.swappiness = host.memory_swappiness.and_then(|value| u64::try_from(value).ok());
    spec.memory_reservation = given(host.memory_reservation);
    spec.nano_cpus = given(host.nano_cpus);
    spec.cpu_shares = given(host.cpu_shares);
    spec.cpu_period = given(host.cpu_period);
    spec.cpu_quota = host.cpu_quota.filter(|quota| *quota != 0);
    spec.cpuset_cpus = list(&host.cpuset_cpus);
    spec.cpuset_mems = list(&host.cpuset_mems);
    spec.pids = given(host.pids_limit);
    spec.blkio_weight = host.blkio_weight.filter(|weight| *weight != 0);
    spec.disk_limits = disks::limits(host);
    spec.oom_score_adj = host.oom_score_adj.and_then(|score| i32::try_from(score).ok());
    spec.shm_size = given(host.shm_size);
}

/// Adds the limits of an update to those of a container. The error is Docker's reason for a
/// conflict.
pub(crate) fn merge_update(host: &mut HostConfig, update: HostConfig) -> Result<(), &'static str> {
    let (nano, memory, both) =
        (number(update.nano_cpus), number(update.memory), number(update.memory_swap));
    let conflicts = [
        (
            nano > 0 && number(host.cpu_period) > 0,
            "Conflicting options: Nano CPUs cannot be updated as CPU Period has already been set",
        ),
        (
            nano > 0 && number(host.cpu_quota) > 0,
            "Conflicting options: Nano CPUs cannot be updated as CPU Quota has already been set",
        ),
        (
            number(update.cpu_period) > 0 && number(host.nano_cpus) > 0,
            "Conflicting options: CPU Period cannot be updated as NanoCPUs has already been set",
        ),
        (
            number(update.cpu_quota) > 0 && number(host.nano_cpus) > 0,
            "Conflicting options: CPU Quota cannot be updated as NanoCPUs has already been set",
        ),
        (
            both == 0 && (1..memory).contains(&number(host.memory_swap)),
            "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time",
        ),
        (
            memory == 0 && (1..number(host.memory)).contains(&both),
            "Minimum memoryswap limit should be larger than already set memory limit",
        ),
    ];
    if let Some((_, reason)) = conflicts.into_iter().find(|(found, _)| *found) {
        return Err(reason);
    }
    let set = |old: &mut Option<i64>, new: Option<i64>| {
        if number(new) != 0 {
            *old = new;
        }
    };
    set(&mut host.cpu_shares, update.cpu_shares);
    set(&mut host.nano_cpus, update.nano_cpus);
    set(&mut host.cpu_period, update.cpu_period);
    set(&mut host.cpu_quota, update.cpu_quota);
    set(&mut host.memory, update.memory);
    set(&mut host.memory_swap, update.memory_swap);
    set(&mut host.memory_reservation, update.memory_reservation);
    for (old, new) in
        [(&mut host.cpuset_cpus, update.cpuset_cpus), (&mut host.cpuset_mems, update.cpuset_mems)]
    {
        if !text(&new).is_empty() {
            *old = new;
        }
    }
    if let Some(weight) = update.blkio_weight.filter(|weight| *weight != 0) {
        host.blkio_weight = Some(weight);
    }
    if let Some(limit) = update.pids_limit {
        // As in Docker, a limit that was removed is shown as zero.
        host.pids_limit = Some(limit.max(0));
    }
    Ok(())
}

/// The CPUs (`cpu`) or memory nodes (`node`) of this host that are online. Empty if the kernel does
/// not say so.
pub(crate) fn online(kind: &str) -> BTreeSet<u32> {
    let list = std::fs::read_to_string(format!("/sys/devices/system/{kind}/online"));
    parse_cpuset(&list.unwrap_or_default()).unwrap_or_default()
}
