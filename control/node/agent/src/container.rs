//! Builds the specification of a task's container. Pure.
use crate::files::{Payloads, files};
use ipnetwork::IpNetwork;
use shoal_common::short_id;
use shoal_container_spec::{
    DnsSettings, HostEntry, Reach, expand_container, health, mount, own_hosts, resolv_conf,
    service_host, service_log, task_context, ulimit,
};
use shoal_containers::{
    AttachedAddress, AttachedNetwork, ContainerDefaults, ContainerSpec, Replaced, Seccomp,
};
use shoal_model::{
    AssignedTask, GenericResource, NetAddresses, NodeDescription, NodeNetwork, Task,
    binds::mounts_of,
    data::StorageKind,
    docker::{self, TaskSpecRestartPolicyConditionEnum as Condition},
    hooks::HookPoint,
};
use shoal_network::gateway;
use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, time::Duration};

/// Labels that Docker puts on the containers of tasks.
const TASK_LABEL: &str = "com.docker.swarm.task.id";
const NODE_LABEL: &str = "com.docker.swarm.node.id";
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";
pub(crate) const SERVICE_NAME_LABEL: &str = "com.docker.swarm.service.name";
const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";

/// Docker's default stop grace period of a service.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// The node's own network that a task uses instead of the cluster's networks, if any.
pub(crate) fn node_network_of(spec: &docker::TaskSpec) -> Option<NodeNetwork> {
    NodeNetwork::exclusive(spec.networks.as_deref().unwrap_or_default())
}

/// Data of the node that a container's specification needs.
#[derive(Clone, Copy)]
pub(crate) struct NodeContext<'a> {
    pub(crate) node_id: &'a str,
    pub(crate) description: &'a NodeDescription,
    /// Secrets and configs of the node's tasks.
    pub(crate) payloads: &'a Payloads,
    /// Addresses of the container, including one on the node's bridge.
    pub(crate) addresses: &'a [NetAddresses],
    /// The addresses that `host-gateway` stands for.
    pub(crate) host: &'a [IpAddr],
    /// Content of the host's `resolv.conf`.
    pub(crate) host_resolv_conf: &'a str,
    /// The daemon's settings for containers.
    pub(crate) defaults: &'a ContainerDefaults,
}

/// Builds the container's specification, with `id` as the id of the new container. An error rejects
/// the task.
pub(crate) fn container_spec(
    assigned: &AssignedTask,
    id: String,
    node: NodeContext<'_>,
    netns: Option<PathBuf>,
) -> Result<ContainerSpec, String> {
    let NodeContext { node_id, description, payloads, addresses, host, host_resolv_conf, .. } =
        node;
    let node_network = node_network_of(&assigned.task.spec);
    let task = &assigned.task;
    let mut spec = task.spec.container_spec.clone().unwrap_or_default();
    let context = task_context(assigned, node_id, description);
    expand_container(&mut spec, &context).map_err(|e| e.to_string())?;
    let files = files(&spec, &context, payloads)?;
    let image = spec.image.unwrap_or_default();
    if image.is_empty() {
        return Err("the service specifies no image".to_owned());
    }
    let hostname = spec.hostname.filter(|name| !name.is_empty());
    let hostname = hostname.unwrap_or_else(|| match node_network {
        Some(NodeNetwork::Host) => description.hostname.clone(),
        _ => short_id(&id).to_owned(),
    });
    let dns = spec.dns_config.unwrap_or_default();
    let dns = DnsSettings::from(&dns).or(&node.defaults.dns);
    // The cluster's name server does not answer in the node's own networks.
    let reach = if node_network.is_some() { Reach::Host } else { Reach::NameServer };
    let ingress = assigned.networks.iter().find(|n| n.ingress).map(|n| n.id.as_str());
    let mut hosts = own_host_entry(addresses, ingress, &hostname);
    for line in spec.hosts.unwrap_or_default() {
        hosts.extend(service_host(&line, host).map_err(|e| e.to_string())?);
    }
    let resources = task.spec.resources.as_ref();
    let limits = resources.and_then(|r| r.limits.as_ref());
    let grace = spec.stop_grace_period.and_then(|ns| u64::try_from(ns).ok());
    let oom = spec.oom_score_adj.map(|n| i32::try_from(n).unwrap_or(0));
    let privileges = spec.privileges.unwrap_or_default();
    // In Docker, zero means "no limit".
    let limit = |value: Option<i64>| value.filter(|n| *n > 0);
    let memory = limit(limits.and_then(|l| l.memory_bytes));
    let log = task.spec.log_driver.as_ref().map(service_log).transpose();
    let mounts: Result<_, _> = spec.mounts.into_iter().flatten().map(mount).collect();
    Ok(ContainerSpec {
        name: task.name.clone(),
        image,
        entrypoint: spec.command.filter(|c| !c.is_empty()),
        command: spec.args.filter(|a| !a.is_empty()),
        env: environment(spec.env.unwrap_or_default(), &task.assigned_generic_resources),
        working_dir: spec.dir,
        user: spec.user,
        groups: spec.groups.unwrap_or_default(),
        labels: labels(assigned, node_id, spec.labels.unwrap_or_default()),
        netns,
        networks: networks(assigned),
        resolv_conf: Some(resolv_conf(host_resolv_conf, dns, reach)),
        hosts,
        mounts: mounts.map_err(|e| e.to_string())?,
        files,
        read_only: spec.read_only.unwrap_or(false),
        tty: spec.tty.unwrap_or(false),
        // Services have no `ConsoleSize`.
        terminal_size: None,
        open_stdin: spec.open_stdin.unwrap_or(false),
        stdin_once: is_attended(assigned),
        stop_signal: spec.stop_signal,
        stop_grace: grace.map_or(STOP_GRACE, Duration::from_nanos),
        cap_add: spec.capability_add.unwrap_or_default(),
        cap_drop: spec.capability_drop.unwrap_or_default(),
        no_new_privileges: privileges.no_new_privileges == Some(true)
            || node.defaults.no_new_privileges,
        host_cgroupns: node.defaults.host_cgroupns,
        shm_size: node.defaults.shm_size,
        seccomp: seccomp(privileges.seccomp),
        no_app_armor: privileges.app_armor.and_then(|a| a.mode)
            == Some(docker::TaskSpecContainerSpecPrivilegesAppArmorModeEnum::DISABLED),
        init: spec.init,
        ulimits: spec.ulimits.iter().flatten().map(ulimit).collect(),
        sysctls: spec.sysctls.into_iter().flatten().collect(),
        memory,
        swap: resources.and_then(|r| r.swap_bytes).filter(|_| memory.is_some()),
        swappiness: resources.and_then(|r| r.memory_swappiness).and_then(|n| u64::try_from(n).ok()),
        nano_cpus: limit(limits.and_then(|l| l.nano_cpus)),
        pids: limit(limits.and_then(|l| l.pids)),
        oom_score_adj: oom,
        log: log.map_err(|e| e.to_string())?.unwrap_or_default(),
        health: spec.health_check.as_ref().map(health),
        hostname: Some(hostname),
        replaced: replaced(task),
        lineage: Some(task.origin_of_files().to_owned()),
        storage_lease: may_write_shared_storage(task).then(|| task.slot_lease()),
        id,
        ..ContainerSpec::default()
    })
}

/// Only the managers know whether the task needs a lease, and that can change while it runs.
fn may_write_shared_storage(task: &Task) -> bool {
    let mut written = mounts_of(&task.spec).iter().filter(|mount| mount.read_only != Some(true));
    task.slot > 0 && written.any(|mount| StorageKind::of(mount).holds_data())
}

/// Whether it is a task of `compose run` whose streams belong to one client.
pub(crate) fn is_attended(assigned: &AssignedTask) -> bool {
    let container = assigned.task.spec.container_spec.as_ref();
    assigned.config().traffic.run_of.is_some()
        && container.is_some_and(|container| container.open_stdin == Some(true))
}

/// When the task's end leads to another task, by its restart policy.
fn replaced(task: &Task) -> Replaced {
    let policy = task.spec.restart_policy.as_ref();
    let limited = policy.and_then(|p| p.max_attempts).unwrap_or(0) > 0;
    match policy.and_then(|p| p.condition) {
        // All attempts may have been made, and a job runs once.
        _ if limited || task.job_iteration.is_some() => Replaced::Never,
        Some(Condition::NONE) => Replaced::Never,
        Some(Condition::ON_FAILURE) => Replaced::AfterFailure,
        _ => Replaced::Always,
    }
}

/// The task's networks as Docker's API shows them.
fn networks(assigned: &AssignedTask) -> BTreeMap<String, AttachedNetwork> {
    let attached = assigned.task.networks.iter().filter_map(|at| {
        let network = assigned.networks.iter().find(|network| network.id == at.network_id)?;
        let v6 = at.v6.zip(network.subnet6).map(|(a, subnet)| (a.into(), IpNetwork::V6(subnet)));
        let both = [Some((at.v4.into(), IpNetwork::V4(network.subnet))), v6];
        let addresses = both.into_iter().flatten().map(|(address, subnet)| AttachedAddress {
            address,
            prefix: subnet.prefix(),
            gateway: gateway(subnet),
        });
        let (id, aliases) = (network.id.clone(), at.aliases.clone());
        let attached = AttachedNetwork { id, addresses: addresses.collect(), aliases };
        Some((network.name().to_owned(), attached))
    });
    attached.collect()
}

/// The service's environment variables, and one for each kind of generic resource assigned to the
/// task.
fn environment(mut env: Vec<String>, given: &[GenericResource]) -> Vec<String> {
    let mut kinds: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for resource in given {
        let value = match resource {
            GenericResource::Discrete { value, .. } => value.to_string(),
            GenericResource::Named { value, .. } => value.clone(),
        };
        let variable = format!("DOCKER_RESOURCE_{}", resource.kind()).to_uppercase();
        kinds.entry(variable).or_default().push(value);
    }
    env.extend(
        kinds.into_iter().map(|(variable, values)| format!("{variable}={}", values.join(","))),
    );
    env
}

fn labels(
    assigned: &AssignedTask,
    node_id: &str,
    own: impl IntoIterator<Item = (String, String)>,
) -> BTreeMap<String, String> {
    let task = &assigned.task;
    let mut labels: BTreeMap<String, String> = own.into_iter().collect();
    // A container's labels reach events, logs and metrics, and a hook may have a password.
    for point in HookPoint::ALL {
        labels.remove(point.label());
    }
    let fixed = [
        (TASK_LABEL, task.id.as_str()),
        (NODE_LABEL, node_id),
        (SERVICE_LABEL, &task.service_id),
        (SERVICE_NAME_LABEL, &assigned.service_name),
        (TASK_NAME_LABEL, &task.name),
        ("com.docker.swarm.task", ""),
    ];
    labels.extend(fixed.map(|(k, v)| (k.to_owned(), v.to_owned())));
    labels
}

/// The id of the task that a container belongs to. The label alone does not show that: clients
/// clone containers with their labels, and such a container is the user's.
pub(crate) fn task_of(container: &shoal_containers::ContainerInfo) -> Option<&str> {
    let task = container.labels.get(TASK_LABEL).filter(|_| container.spec.request.is_none());
    task.map(String::as_str)
}

fn seccomp(asked: Option<docker::TaskSpecContainerSpecPrivilegesSeccomp>) -> Seccomp {
    use docker::TaskSpecContainerSpecPrivilegesSeccompModeEnum as Mode;
    let asked = asked.unwrap_or_default();
    match asked.mode {
        Some(Mode::UNCONFINED) => Seccomp::Unconfined,
        Some(Mode::CUSTOM) => Seccomp::Profile(asked.profile.unwrap_or_default()),
        _ => Seccomp::Default,
    }
}

/// The container's own entry in `/etc/hosts`: its host name, and the first label of it. Programs
/// tell others this address, so it is on the network `ingress` only if there is no other.
fn own_host_entry(
    addresses: &[NetAddresses],
    ingress: Option<&str>,
    hostname: &str,
) -> Vec<HostEntry> {
    let reachable = addresses.iter().find(|at| Some(at.network_id.as_str()) != ingress);
    let address = reachable.or(addresses.first()).map(|at| IpAddr::from(at.v4));
    own_hosts(address.as_slice(), hostname, None)
}

#[cfg(test)]
mod tests;
