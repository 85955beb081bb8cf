//! Services.
use super::{
    canonical::{self, move_networks},
    value, version, volume_options,
};
use crate::times::rfc3339;
use serde_json::{Value, json};
use shoal_model::{
    EndpointState, JobStatus, NetAddresses, PublishedPort, Service, ServiceTaskCounts, State,
    Timestamp, UpdateState, UpdateStatus,
    docker::{self, EndpointPortConfigPublishModeEnum as PublishMode},
    host_mode_ports, protocol_number,
};
use std::{collections::BTreeMap, sync::Arc};

/// Protocol numbers of IP.
const TCP: u8 = 6;
const UDP: u8 = 17;

/// Nanoseconds.
const SECOND: i64 = 1_000_000_000;

/// A service and the data shown with it, copied out of the state, which is not locked while the
/// JSON is made.
pub(crate) struct ServiceView {
    service: Arc<Service>,
    /// Prefix lengths of its VIPs' networks.
    prefixes: Vec<u8>,
    tally: Option<ServiceTaskCounts>,
    /// When its last task has exited, if it has done its work.
    finished: Option<Timestamp>,
}

impl ServiceView {
    /// Copies a service; with `status` also the counts of its tasks.
    pub(crate) fn of(state: &State, service: &Service, status: bool) -> ServiceView {
        let vips = service.endpoint.iter().flat_map(|given| &given.vips);
        let prefix = |vip: &NetAddresses| {
            state.networks.get(&vip.network_id).map_or(32, |network| network.subnet.prefix())
        };
        let shared = state.services.shared(&service.id).cloned();
        ServiceView {
            service: shared.unwrap_or_else(|| Arc::new(service.clone())),
            prefixes: vips.map(prefix).collect(),
            tally: status.then(|| ServiceTaskCounts::of(state, service)),
            finished: shoal_decisions::finished_at(state, service),
        }
    }

    /// Docker's client waits for running tasks, unless an update is reported as completed. Without such
    /// a status, it would wait forever for a service that runs once, such as a migration.
    fn update_status(&self) -> Option<docker::ServiceUpdateStatus> {
        if let Some(status) = &self.service.update_status {
            return Some(update_status(status));
        }
        let finished = self.finished?;
        Some(docker::ServiceUpdateStatus {
            state: Some(update_state(UpdateState::Completed)),
            started_at: Some(rfc3339(self.service.meta.created)),
            completed_at: Some(rfc3339(finished)),
            message: Some("all tasks have finished".to_owned()),
        })
    }

    /// The service as `GET /services/{id}` returns it.
    pub(crate) fn json(&self, defaults: bool) -> Value {
        let service = &*self.service;
        let mut out = value(&docker::Service {
            id: Some(service.id.clone()),
            version: version(&service.meta),
            created_at: Some(rfc3339(service.meta.created)),
            updated_at: Some(rfc3339(service.meta.updated)),
            spec: None,
            endpoint: Some(endpoint(service, &self.prefixes)),
            update_status: self.update_status(),
            service_status: self.tally.map(counts),
            job_status: service.job_status.as_ref().map(job_status),
        });
        out["Spec"] = specification(&service.spec, defaults);
        if let Some(previous) = &service.previous_spec {
            out["PreviousSpec"] = specification(previous, defaults);
        }
        // Not part of Docker's API.
        if service.rebalance {
            out["Rebalancing"] = true.into();
        }
        out
    }

    /// The service for a client that expressly wants no defaults. Terraform's provider is one, and would
    /// take empty reservations beside its limits for a change.
    pub(crate) fn json_without_defaults(&self) -> Value {
        let mut out = self.json(false);
        let resources = out.pointer_mut("/Spec/TaskTemplate/Resources");
        if let Some(Value::Object(resources)) = resources
            && resources.values().any(|value| *value != json!({}))
        {
            resources.retain(|_, value| *value != json!({}));
        }
        out
    }
}

/// A specification with the fields that Docker always returns. `defaults` adds those of
/// `insertDefaults=true`.
fn specification(spec: &docker::ServiceSpec, defaults: bool) -> Value {
    let mut spec = spec.clone();
    complete(&mut spec);
    if defaults {
        insert_defaults(&mut spec);
    }
    let mut out = value(&spec);
    for block in ["UpdateConfig", "RollbackConfig"] {
        // In specifications of older versions a missing `Parallelism` means 1.
        let always = json!({
            "Parallelism": 1, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first",
        });
        let filled = if defaults { json!({ "Monitor": 5 * SECOND }) } else { json!({}) };
        fill(out.get_mut(block), always);
        fill(out.get_mut(block), filled);
    }
    out
}

/// Adds the entries that an object does not have.
fn fill(object: Option<&mut Value>, entries: Value) {
    if let (Some(Value::Object(object)), Value::Object(entries)) = (object, entries) {
        for (key, value) in entries {
            object.entry(key).or_insert(value);
        }
    }
}

/// Adds the fields that Docker always returns: clients read them without checking that they are
/// present.
fn complete(spec: &mut docker::ServiceSpec) {
    move_networks(spec);
    spec.labels.get_or_insert_default();
    complete_template(spec.task_template.get_or_insert_default());
    let mode = spec.mode.get_or_insert_default();
    if let Some(job) = &mut mode.replicated_job {
        let concurrent = *job.max_concurrent.get_or_insert(1);
        job.total_completions.get_or_insert(concurrent);
    } else if mode.global.is_none() && mode.global_job.is_none() {
        mode.replicated.get_or_insert_default().replicas.get_or_insert(1);
    }
}

/// The same for the task template, which tasks have, too.
pub(super) fn complete_template(template: &mut docker::TaskSpec) {
    volume_options::mask(template.container_spec.as_mut());
    canonical::name_mount_types(template, docker::MountType::VOLUME);
    template.force_update.get_or_insert(0);
    template.runtime.get_or_insert_with(|| "container".to_owned());
    if let Some(container) = &mut template.container_spec {
        container.isolation.get_or_insert(docker::TaskSpecContainerSpecIsolationEnum::DEFAULT);
    }
    let resources = template.resources.get_or_insert_default();
    resources.limits.get_or_insert_default();
    resources.reservations.get_or_insert_default();
    template.placement.get_or_insert_default();
    if let Some(restart) = &mut template.restart_policy {
        restart.condition.get_or_insert(docker::TaskSpecRestartPolicyConditionEnum::ANY);
        restart.max_attempts.get_or_insert(0);
    }
}

/// Docker's defaults, for `insertDefaults=true`.
fn insert_defaults(spec: &mut docker::ServiceSpec) {
    let template = spec.task_template.get_or_insert_default();
    if let Some(container) = &mut template.container_spec {
        container.stop_grace_period.get_or_insert(10 * SECOND);
        container.dns_config.get_or_insert_default();
    }
    let restart = template.restart_policy.get_or_insert_default();
    restart.condition.get_or_insert(docker::TaskSpecRestartPolicyConditionEnum::ANY);
    restart.delay.get_or_insert(5 * SECOND);
    restart.max_attempts.get_or_insert(0);
    let endpoint = spec.endpoint_spec.get_or_insert_default();
    endpoint.mode.get_or_insert(docker::EndpointSpecModeEnum::VIP);
    if spec.mode.as_ref().is_some_and(|m| m.replicated_job.is_some() || m.global_job.is_some()) {
        return; // jobs have neither block, and are refused with one
    }
    // The caller fills in the fields of both blocks.
    spec.update_config.get_or_insert_default();
    spec.rollback_config.get_or_insert_default();
}

fn endpoint(service: &Service, prefixes: &[u8]) -> docker::ServiceEndpoint {
    let Some(given) = &service.endpoint else {
        return docker::ServiceEndpoint {
            spec: Some(service.spec.endpoint_spec.clone().unwrap_or_default()),
            ..Default::default()
        };
    };
    let (mesh, host) = (PublishMode::INGRESS, PublishMode::HOST);
    let on_hosts = host_mode_ports(&service.spec);
    let on_hosts = on_hosts.iter().map(|p| port(p, host));
    let ports = given.ports.iter().map(|p| port(p, mesh)).chain(on_hosts);
    let ports = named(ports, &service.spec);
    docker::ServiceEndpoint {
        spec: Some(service.spec.endpoint_spec.clone().unwrap_or_default()),
        ports: (!ports.is_empty()).then_some(ports),
        virtual_ips: (!given.vips.is_empty()).then(|| virtual_ips(given, prefixes)),
    }
}

/// One address for each network, with the network's prefix length. Clients take the last address of
/// a network. So a network with IPv6, too, returns only its IPv4 address.
fn virtual_ips(given: &EndpointState, prefixes: &[u8]) -> Vec<docker::ServiceEndpointVirtualIps> {
    let one = |(vip, prefix): (&NetAddresses, &u8)| docker::ServiceEndpointVirtualIps {
        network_id: Some(vip.network_id.clone()),
        addr: Some(format!("{}/{prefix}", vip.v4)),
    };
    given.vips.iter().zip(prefixes).map(one).collect()
}

pub(super) fn port(port: &PublishedPort, mode: PublishMode) -> docker::EndpointPortConfig {
    docker::EndpointPortConfig {
        name: None,
        protocol: match port.protocol {
            TCP => Some(docker::EndpointPortConfigProtocolEnum::TCP),
            UDP => Some(docker::EndpointPortConfigProtocolEnum::UDP),
            _ => None,
        },
        target_port: Some(port.target.into()),
        // Omitted if the node chooses the port, as in Docker.
        published_port: (port.published != 0).then(|| port.published.into()),
        publish_mode: Some(mode),
    }
}

/// Adds the names that the specification gives the ports.
fn named(
    ports: impl Iterator<Item = docker::EndpointPortConfig>,
    spec: &docker::ServiceSpec,
) -> Vec<docker::EndpointPortConfig> {
    let key = |port: &docker::EndpointPortConfig| {
        (protocol_number(port.protocol), port.target_port, port.published_port.unwrap_or(0))
    };
    let asked = spec.endpoint_spec.as_ref().and_then(|e| e.ports.as_deref()).unwrap_or_default();
    // Of equal requests the first counts.
    let names: BTreeMap<_, _> = asked.iter().rev().map(|port| (key(port), &port.name)).collect();
    let with_name = |port: docker::EndpointPortConfig| {
        let (protocol, target, _) = key(&port);
        let name = names.get(&key(&port)).or_else(|| names.get(&(protocol, target, 0)));
        let name = name.and_then(|name| (*name).clone()).filter(|name| !name.is_empty());
        docker::EndpointPortConfig { name, ..port }
    };
    ports.map(with_name).collect()
}

/// Counts of desired, running and completed tasks, as `service ls` shows them.
fn counts(tally: ServiceTaskCounts) -> docker::ServiceServiceStatus {
    docker::ServiceServiceStatus {
        running_tasks: Some(tally.running),
        desired_tasks: Some(tally.desired),
        completed_tasks: Some(tally.completed),
    }
}

fn update_status(status: &UpdateStatus) -> docker::ServiceUpdateStatus {
    docker::ServiceUpdateStatus {
        state: Some(update_state(status.state)),
        started_at: Some(rfc3339(status.started)),
        completed_at: status.completed.map(rfc3339),
        message: Some(status.message.clone()),
    }
}

pub(crate) fn update_state(state: UpdateState) -> docker::ServiceUpdateStatusStateEnum {
    use docker::ServiceUpdateStatusStateEnum as State;
    match state {
        UpdateState::Updating => State::UPDATING,
        UpdateState::Paused => State::PAUSED,
        UpdateState::Completed => State::COMPLETED,
        UpdateState::RollbackStarted => State::ROLLBACK_STARTED,
        UpdateState::RollbackPaused => State::ROLLBACK_PAUSED,
        UpdateState::RollbackCompleted => State::ROLLBACK_COMPLETED,
    }
}

fn job_status(status: &JobStatus) -> docker::ServiceJobStatus {
    docker::ServiceJobStatus {
        job_iteration: Some(docker::ObjectVersion { index: Some(status.iteration) }),
        last_execution: Some(rfc3339(status.last_execution)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::timing;
    use std::time::Instant;

    #[test]
    fn ports_get_their_names_in_a_time_that_grows_with_their_number() {
        let took = |count: u16| {
            let given = |n| {
                port(
                    &PublishedPort { protocol: UDP, published: n, target: n },
                    PublishMode::INGRESS,
                )
            };
            let asked = (1..=count).map(|n| docker::EndpointPortConfig {
                name: Some(format!("p{n}")),
                published_port: (n % 2 == 0).then_some(n.into()),
                ..given(n)
            });
            let mut spec = docker::ServiceSpec::default();
            spec.endpoint_spec.get_or_insert_default().ports = Some(asked.collect());
            let once = |_| {
                let start = Instant::now();
                let ports = named((1..=count).map(given), &spec);
                assert!((1..).zip(ports).all(|(n, port)| port.name == Some(format!("p{n}"))));
                start.elapsed()
            };
            (0..3).map(once).min().unwrap()
        };
        let (few, many) = (took(100), took(20_000));
        timing::at_most(many, few * 4_000, "naming 200 times as many ports");
    }
}
