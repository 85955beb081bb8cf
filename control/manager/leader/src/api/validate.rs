//! Checks specifications of services and networks. Errors have Docker's texts. A field that this
//! version does not support is refused by its name: no field is accepted and then ignored.
use crate::error::invalid;
use shoal_container_spec::check_service;
use shoal_decisions::{Constraint, calls, check_references, requested_ports, uses_vip};
use shoal_model::{
    ControlError, INTERFACE_OPTIONS, NodeNetwork, ServiceConfig, State, attachments, docker,
    protocol_number,
};
use std::collections::BTreeSet;

mod balancing;
mod container;
mod egress;
mod fixed_addresses;
mod log;
mod mounts;
mod network;
mod privileges;
mod requests;
mod resources;
mod sharing;
mod size;
mod wildcards;

pub(crate) use balancing::balancing;
pub(crate) use egress::{egress_policy, exit};
pub(crate) use fixed_addresses::fixed_addresses;
pub(crate) use network::network;
pub(crate) use size::size;
pub(crate) use wildcards::wildcards;

/// Maximum number of replicas of one service.
const MAX_REPLICAS: i64 = shoal_model::MAX_REPLICAS as i64;

type Verdict = Result<(), ControlError>;

/// Refuses a field by its name, if it is set.
fn unsupported(set: bool, field: &str) -> Verdict {
    if set { Err(invalid(format!("{field} is not supported in this version"))) } else { Ok(()) }
}

fn check(right: bool, text: impl std::fmt::Display) -> Verdict {
    if right { Ok(()) } else { Err(invalid(text)) }
}

/// A name of a service or network.
fn name(text: &str) -> Verdict {
    check(!text.is_empty(), "meta: name must be provided")?;
    // ^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$
    let ends = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let valid = ends(text.chars().next()) && ends(text.chars().last()) && text.chars().all(inner);
    check(valid, format!("name must be valid as a DNS name component: {text:?}"))?;
    check(text.len() <= 63, format!("name must be 63 characters or fewer: {text:?}"))
}

/// A name that may have several labels. A network's name is the domain of its services.
fn dotted_name(text: &str) -> Verdict {
    let is_domain = text.len() <= 63 && text.split('.').all(|label| name(label).is_ok());
    if is_domain { Ok(()) } else { name(text) }
}

/// Compose allows dots in a service's name. Here they must follow the stack's name, so that no
/// service is called `tasks.web` or `guest.laptop`.
fn service_name(spec: &docker::ServiceSpec) -> Verdict {
    let text = spec.name.as_deref().unwrap_or_default();
    let stack = shoal_model::stack_in(spec.labels.as_ref()).filter(|stack| !stack.contains('.'));
    if stack.is_some_and(|stack| text.starts_with(&format!("{stack}_"))) {
        dotted_name(text)
    } else {
        name(text)
    }
}

/// Checks a service's specification, as far as that needs no other object of the cluster.
pub(crate) fn service(spec: &docker::ServiceSpec) -> Verdict {
    service_name(spec)?;
    size::counts(spec)?;
    let template = spec.task_template.as_ref();
    let template = template.ok_or_else(|| invalid("TaskSpec: missing in service spec"))?;
    // The fields are checked with their templates expanded, as they will be for a task.
    let expanded = check_service(spec).map_err(invalid)?;
    task(template, &expanded)?;
    mode(spec)?;
    endpoint(spec)?;
    let config = ServiceConfig::parse(spec).map_err(invalid)?;
    let labels = spec.labels.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    shoal_routes::check_own_labels(labels).map_err(invalid)?;
    requests::requests(spec, &config.traffic)?;
    privileges::labels(template)?;
    sharing::labels(spec, &expanded)?;
    if let Some(update) = &spec.update_config {
        self::update(update)?;
    }
    if let Some(rollback) = &spec.rollback_config {
        self::rollback(rollback)?;
    }
    if let Some(own) = NodeNetwork::exclusive(attachments(spec)) {
        let own = own.as_str();
        let text = format!("a service on the network {own:?} can be on no other network");
        check(attachments(spec).len() == 1, text)?;
        let text = format!(
            "a service on the network {own:?} has no ports in the routing mesh: clients reach it at its node"
        );
        check(requested_ports(spec).is_empty(), text)?;
        let of_network =
            expanded.sysctls.iter().flatten().find(|(name, _)| name.starts_with("net."));
        if let Some((name, _)) = of_network.filter(|_| own == NodeNetwork::Host.as_str()) {
            return Err(invalid(format!("sysctl {name:?} is not allowed in the host's network")));
        }
    }
    let networks = [&template.networks, &spec.networks];
    for attachment in networks.into_iter().flatten().flatten() {
        let mut options = attachment.driver_opts.iter().flatten().map(|(key, _)| key);
        if let Some(key) = options.find(|key| key.starts_with(INTERFACE_OPTIONS)) {
            unsupported(true, &format!("Networks.DriverOpts {key}"))?;
        }
        for alias in attachment.aliases.iter().flatten() {
            check(!alias.is_empty() && alias.len() <= 253, format!("invalid alias {alias:?}"))?;
        }
    }
    Ok(())
}

fn task(template: &docker::TaskSpec, expanded: &docker::TaskSpecContainerSpec) -> Verdict {
    unsupported(template.plugin_spec.is_some(), "TaskTemplate.PluginSpec")?;
    unsupported(template.network_attachment_spec.is_some(), "TaskTemplate.NetworkAttachmentSpec")?;
    let runtime = template.runtime.as_deref().unwrap_or_default();
    unsupported(
        !["", "container"].contains(&runtime),
        &format!("TaskTemplate.Runtime {runtime:?}"),
    )?;
    // Checked before the references: such a config has no file, and would be refused for that
    // reason.
    let mut configs = expanded.configs.iter().flatten();
    unsupported(configs.any(|c| c.runtime.is_some()), "ContainerSpec.Configs.Runtime")?;
    check_references(template).map_err(calls::dependency_error)?;
    check(template.container_spec.is_some(), "ContainerSpec: missing in service spec")?;
    container::container(expanded)?;
    if let Some(resources) = &template.resources {
        resources::resources(resources)?;
    }
    if let Some(policy) = &template.restart_policy {
        check(policy.delay.unwrap_or(0) >= 0, "TaskSpec: restart-delay cannot be negative")?;
        check(policy.window.unwrap_or(0) >= 0, "TaskSpec: restart-window cannot be negative")?;
        let attempts = policy.max_attempts.unwrap_or(0);
        check(attempts >= 0, "TaskSpec: restart-max-attempts cannot be negative")?;
    }
    if let Some(placement) = &template.placement {
        // Preferences other than labels are not checked: the scheduler ignores them, as SwarmKit's
        // does.
        check(placement.max_replicas.unwrap_or(0) >= 0, "MaxReplicas cannot be negative")?;
        let most = shoal_decisions::SpreadDescriptor::MAX_LEVELS;
        if placement.preferences.as_ref().is_some_and(|all| all.len() > most) {
            return Err(invalid(format!(
                "Placement: a service can have at most {most} preferences"
            )));
        }
        for constraint in placement.constraints.iter().flatten() {
            Constraint::parse(constraint).map_err(invalid)?;
        }
    }
    if let Some(driver) = &template.log_driver {
        log::driver(driver)?;
    }
    Ok(())
}

fn mode(spec: &docker::ServiceSpec) -> Verdict {
    let Some(mode) = &spec.mode else { return Ok(()) };
    let given = [
        mode.replicated.is_some(),
        mode.global.is_some(),
        mode.replicated_job.is_some(),
        mode.global_job.is_some(),
    ];
    let given = given.into_iter().filter(|given| *given).count();
    check(given <= 1, "must specify only one service mode")?;
    let job = mode.replicated_job.as_ref();
    for (number, negative, name) in [
        (
            mode.replicated.as_ref().and_then(|r| r.replicas),
            "Number of replicas must be non-negative",
            "Number of replicas",
        ),
        (
            job.and_then(|j| j.max_concurrent),
            "Maximum concurrent jobs must not be negative",
            "Maximum concurrent jobs",
        ),
        (
            job.and_then(|j| j.total_completions),
            "Total completed jobs must not be negative",
            "Total completed jobs",
        ),
    ] {
        let number = number.unwrap_or(0);
        check(number >= 0, negative)?;
        check(number <= MAX_REPLICAS, format!("{name} must be at most {MAX_REPLICAS}"))?;
    }
    if mode.replicated_job.is_some() || mode.global_job.is_some() {
        check(spec.update_config.is_none(), "Jobs may not have an update config")?;
        check(spec.rollback_config.is_none(), "Jobs may not have a rollback config")?;
    }
    Ok(())
}

fn endpoint(spec: &docker::ServiceSpec) -> Verdict {
    let Some(endpoint) = &spec.endpoint_spec else { return Ok(()) };
    for port in endpoint.ports.iter().flatten() {
        let sctp = port.protocol == Some(docker::EndpointPortConfigProtocolEnum::SCTP);
        unsupported(sctp, "EndpointSpec.Ports.Protocol sctp")?;
        let target = port.target_port.unwrap_or(0);
        check(
            (1..=65_535).contains(&target),
            format_args!("EndpointSpec: target port {target} must be from 1 to 65535"),
        )?;
        let published = port.published_port.unwrap_or(0);
        check(
            (0..=65_535).contains(&published),
            format_args!("EndpointSpec: published port {published} must be from 1 to 65535"),
        )?;
    }
    let requested = requested_ports(spec);
    let text = "EndpointSpec: port published with ingress mode can't be used with dnsrr mode";
    check(requested.is_empty() || uses_vip(spec), text)?;
    let mut taken = BTreeSet::new();
    for port in endpoint.ports.iter().flatten() {
        let published = port.published_port.unwrap_or(0);
        let free = published == 0 || taken.insert((protocol_number(port.protocol), published));
        check(free, "EndpointSpec: duplicate published ports provided")?;
    }
    Ok(())
}

/// Fields that update and rollback configurations share.
struct UpdateConfig {
    parallelism: Option<i64>,
    delay: Option<i64>,
    monitor: Option<i64>,
    max_failure_ratio: Option<f64>,
}

fn update_config(kind: &str, config: &UpdateConfig) -> Verdict {
    let text = |field: &str| format!("TaskSpec: {kind}-{field} cannot be negative");
    check(config.parallelism.unwrap_or(0) >= 0, text("parallelism"))?;
    check(config.delay.unwrap_or(0) >= 0, text("delay"))?;
    check(config.monitor.unwrap_or(0) >= 0, text("monitor"))?;
    let ratio = config.max_failure_ratio.unwrap_or(0.0);
    let text = format!("TaskSpec: {kind}-maxfailureratio cannot be less than 0 or bigger than 1");
    check((0.0..=1.0).contains(&ratio), text)
}

fn update(config: &docker::ServiceSpecUpdateConfig) -> Verdict {
    let docker::ServiceSpecUpdateConfig { parallelism, delay, monitor, max_failure_ratio, .. } =
        *config;
    update_config("update", &UpdateConfig { parallelism, delay, monitor, max_failure_ratio })
}

fn rollback(config: &docker::ServiceSpecRollbackConfig) -> Verdict {
    let docker::ServiceSpecRollbackConfig {
        parallelism, delay, monitor, max_failure_ratio, ..
    } = *config;
    update_config("rollback", &UpdateConfig { parallelism, delay, monitor, max_failure_ratio })
}

/// The specification with the defaults of Docker's daemon.
pub(crate) fn filled(mut spec: docker::ServiceSpec) -> docker::ServiceSpec {
    let mode = spec.mode.get_or_insert_default();
    if let Some(job) = &mut mode.replicated_job {
        let concurrent = *job.max_concurrent.get_or_insert(1);
        job.total_completions.get_or_insert(concurrent);
    } else if mode.global.is_none() && mode.global_job.is_none() {
        mode.replicated.get_or_insert_default().replicas.get_or_insert(1);
    }
    // If there is an update configuration, a missing parallelism means 0: all tasks at once.
    // Without a configuration, tasks are updated one after the other. Both are Docker's rules.
    if let Some(update) = &mut spec.update_config {
        update.parallelism.get_or_insert(0);
    }
    if let Some(rollback) = &mut spec.rollback_config {
        rollback.parallelism.get_or_insert(0);
    }
    let endpoint = spec.endpoint_spec.get_or_insert_default();
    if matches!(endpoint.mode, None | Some(docker::EndpointSpecModeEnum::EMPTY)) {
        endpoint.mode = Some(docker::EndpointSpecModeEnum::VIP);
    }
    for port in endpoint.ports.iter_mut().flatten() {
        use docker::{
            EndpointPortConfigProtocolEnum as Protocol,
            EndpointPortConfigPublishModeEnum as PublishMode,
        };
        if matches!(port.protocol, None | Some(Protocol::EMPTY)) {
            port.protocol = Some(Protocol::TCP);
        }
        if matches!(port.publish_mode, None | Some(PublishMode::EMPTY)) {
            port.publish_mode = Some(PublishMode::INGRESS);
        }
    }
    shoal_model::sort_ports(&mut spec);
    spec
}

/// The specification with networks' ids in place of their names.
pub(crate) fn resolved(
    state: &State,
    mut spec: docker::ServiceSpec,
) -> Result<docker::ServiceSpec, ControlError> {
    let of_template = spec.task_template.as_mut().and_then(|t| t.networks.as_mut());
    for attachment in of_template.into_iter().chain(spec.networks.as_mut()).flatten() {
        if let Some(network) = calls::attached_network(state, attachment)? {
            attachment.target = Some(network.id.clone());
        }
    }
    Ok(spec)
}

#[cfg(test)]
mod tests;
