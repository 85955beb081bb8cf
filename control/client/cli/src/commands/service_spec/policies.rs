//! Policies of a service (updates, restarts, health checks) and the resources of its tasks.

use super::Parsed;
use crate::args::{ContainerSettings, RollbackFlags, ServiceSettings, UpdateFlags};
use shoal_model::docker;

/// Docker's default time for monitoring an updated task, ns.
const MONITOR: i64 = 5_000_000_000;

/// If one flag is given, the others have Docker's defaults.
pub(super) fn update_config(spec: &mut docker::ServiceSpec, f: &UpdateFlags) {
    use docker::{
        ServiceSpecUpdateConfigFailureActionEnum as Action,
        ServiceSpecUpdateConfigOrderEnum as Order,
    };
    let numbers = f.update_parallelism.or(f.update_delay).or(f.update_monitor).is_some();
    let words = f.update_failure_action.is_some() || f.update_order.is_some();
    if !numbers && !words && f.update_max_failure_ratio.is_none() {
        return;
    }
    let config = spec.update_config.get_or_insert(docker::ServiceSpecUpdateConfig {
        parallelism: Some(1),
        delay: None,
        failure_action: Some(Action::PAUSE),
        monitor: Some(MONITOR),
        max_failure_ratio: Some(0.0),
        order: Some(Order::STOP_FIRST),
    });
    config.parallelism = f.update_parallelism.or(config.parallelism);
    config.delay = f.update_delay.or(config.delay);
    config.monitor = f.update_monitor.or(config.monitor);
    config.max_failure_ratio = f.update_max_failure_ratio.or(config.max_failure_ratio);
    if let Some(action) = &f.update_failure_action {
        config.failure_action = Some(match action.as_str() {
            "continue" => Action::CONTINUE,
            "rollback" => Action::ROLLBACK,
            _ => Action::PAUSE,
        });
    }
    if let Some(order) = &f.update_order {
        let first = order == "start-first";
        config.order = Some(if first { Order::START_FIRST } else { Order::STOP_FIRST });
    }
}

/// Like [`update_config`].
pub(super) fn rollback_config(spec: &mut docker::ServiceSpec, f: &RollbackFlags) {
    use docker::{
        ServiceSpecRollbackConfigFailureActionEnum as Action,
        ServiceSpecRollbackConfigOrderEnum as Order,
    };
    let numbers = f.rollback_parallelism.or(f.rollback_delay).or(f.rollback_monitor).is_some();
    let words = f.rollback_failure_action.is_some() || f.rollback_order.is_some();
    if !numbers && !words && f.rollback_max_failure_ratio.is_none() {
        return;
    }
    let config = spec.rollback_config.get_or_insert(docker::ServiceSpecRollbackConfig {
        parallelism: Some(1),
        delay: None,
        failure_action: Some(Action::PAUSE),
        monitor: Some(MONITOR),
        max_failure_ratio: Some(0.0),
        order: Some(Order::STOP_FIRST),
    });
    config.parallelism = f.rollback_parallelism.or(config.parallelism);
    config.delay = f.rollback_delay.or(config.delay);
    config.monitor = f.rollback_monitor.or(config.monitor);
    config.max_failure_ratio = f.rollback_max_failure_ratio.or(config.max_failure_ratio);
    if let Some(action) = &f.rollback_failure_action {
        let on = action == "continue";
        config.failure_action = Some(if on { Action::CONTINUE } else { Action::PAUSE });
    }
    if let Some(order) = &f.rollback_order {
        let first = order == "start-first";
        config.order = Some(if first { Order::START_FIRST } else { Order::STOP_FIRST });
    }
}

/// Docker's default restart delay, ns.
const RESTART_DELAY: i64 = 5_000_000_000;

pub(super) fn restart(template: &mut docker::TaskSpec, s: &ServiceSettings) {
    let numbers = s.restart_delay.or(s.restart_max_attempts).or(s.restart_window);
    if s.restart_condition.is_none() && numbers.is_none() {
        return;
    }
    let policy = template.restart_policy.get_or_insert(docker::TaskSpecRestartPolicy {
        condition: Some(docker::TaskSpecRestartPolicyConditionEnum::ANY),
        delay: Some(RESTART_DELAY),
        max_attempts: Some(0),
        window: None,
    });
    if let Some(condition) = &s.restart_condition {
        policy.condition = Some(match condition.as_str() {
            "none" => docker::TaskSpecRestartPolicyConditionEnum::NONE,
            "on-failure" => docker::TaskSpecRestartPolicyConditionEnum::ON_FAILURE,
            _ => docker::TaskSpecRestartPolicyConditionEnum::ANY,
        });
    }
    policy.delay = s.restart_delay.or(policy.delay);
    policy.max_attempts = s.restart_max_attempts.or(policy.max_attempts);
    policy.window = s.restart_window.or(policy.window);
}

/// A new driver replaces the options. Options without a driver are added.
pub(super) fn log_driver(template: &mut docker::TaskSpec, s: &ContainerSettings) {
    if s.log_driver.is_none() && s.log_opt.is_empty() {
        return;
    }
    let driver = template.log_driver.get_or_insert_default();
    if let Some(name) = &s.log_driver {
        *driver = docker::TaskSpecLogDriver { name: Some(name.clone()), options: None };
    }
    if !s.log_opt.is_empty() {
        driver.options.get_or_insert_default().extend(super::pairs(&s.log_opt));
    }
}

pub(super) fn resources(template: &mut docker::TaskSpec, s: &ServiceSettings) {
    if s.limit_cpu.or(s.limit_memory).or(s.limit_pids).is_some() {
        let limits = template.resources.get_or_insert_default().limits.get_or_insert_default();
        limits.nano_cpus = s.limit_cpu.or(limits.nano_cpus);
        limits.memory_bytes = s.limit_memory.or(limits.memory_bytes);
        limits.pids = s.limit_pids.or(limits.pids);
    }
    if s.reserve_cpu.or(s.reserve_memory).is_some() {
        let held = template.resources.get_or_insert_default().reservations.get_or_insert_default();
        held.nano_cpus = s.reserve_cpu.or(held.nano_cpus);
        held.memory_bytes = s.reserve_memory.or(held.memory_bytes);
    }
}

/// Adds kinds to the reservation (`gpu=2`, one per flag or several with commas), and removes others
/// (`gpu`, or `gpu=2`). An added kind replaces the same kind.
pub(super) fn generic_resources(
    spec: &mut docker::ServiceSpec,
    added: &[String],
    removed: &[String],
) -> Parsed<()> {
    let template = spec.task_template.get_or_insert_default();
    let held = template.resources.get_or_insert_default().reservations.get_or_insert_default();
    let kinds = held.generic_resources.get_or_insert_default();
    let of = |k: &docker::GenericResourcesInner| {
        k.discrete_resource_spec.as_ref().and_then(|d| d.kind.clone()).unwrap_or_default()
    };
    for text in removed.iter().flat_map(|flag| flag.split(',')) {
        let kind = text.split('=').next().unwrap_or_default().trim();
        kinds.retain(|k| of(k) != kind);
    }
    for text in added.iter().flat_map(|flag| flag.split(',')) {
        let (kind, value) = text
            .split_once('=')
            .map(|(k, v)| (k.trim(), v.trim()))
            .ok_or_else(|| format!("incorrect term {text}, missing '=' or malformed expression"))?;
        let value: i64 = value.parse().map_err(|_| {
            format!(
                "invalid generic-resource request `{text}`, Named Generic Resources is not supported for service create or update"
            )
        })?;
        kinds.retain(|k| of(k) != kind);
        kinds.push(docker::GenericResourcesInner {
            discrete_resource_spec: Some(docker::GenericResourcesInnerDiscreteResourceSpec {
                kind: Some(kind.to_owned()),
                value: Some(value),
            }),
            ..Default::default()
        });
    }
    Ok(())
}
