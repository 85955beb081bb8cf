//! Reads Docker's specifications, with Docker's defaults.
use shoal_model::{
    EndpointState, HostPort, Network, PublishedPort, State, Task, cluster_attachments, docker,
    host_mode_ports, uses_routing_mesh, uses_vip,
};
use std::{collections::BTreeSet, time::Duration};

/// The network an attachment names, by id or by name.
pub fn network_of<'a>(
    state: &'a State,
    attachment: &docker::NetworkAttachmentConfig,
) -> Option<&'a Network> {
    let target = attachment.target.as_deref()?;
    state.networks.get(target).or_else(|| state.network_named(target))
}

/// The node-local networks of a task, each with the task's aliases there.
pub(crate) fn node_local_networks<'a>(
    state: &'a State,
    task: &'a Task,
) -> impl Iterator<Item = (&'a Network, &'a [String])> {
    let of_task = task.spec.networks.as_deref().filter(|list| !list.is_empty());
    // Older clients put them beside the task template.
    let of_service = || state.services.get(&task.service_id)?.spec.networks.as_deref();
    let attached = of_task.or_else(of_service).unwrap_or_default();
    let mut seen = BTreeSet::new();
    attached.iter().filter_map(move |attachment| {
        let network = network_of(state, attachment).filter(|network| network.is_node_local())?;
        let aliases = attachment.aliases.as_deref().unwrap_or_default();
        seen.insert(network.id.as_str()).then_some((network, aliases))
    })
}

/// The endpoint of a service that needs no allocation: neither published ports nor virtual
/// addresses. `None`: it needs the allocator.
pub fn endpoint_without_allocation(spec: &docker::ServiceSpec) -> Option<EndpointState> {
    let addressed = uses_vip(spec) && cluster_attachments(spec) > 0;
    (!addressed && !uses_routing_mesh(spec)).then(EndpointState::default)
}

/// Ports that a task of the service uses on its node, exclusively.
pub fn host_ports(spec: &docker::ServiceSpec) -> Vec<HostPort> {
    host_mode_ports(spec).iter().filter_map(PublishedPort::taken).collect()
}

/// Converts Docker's nanoseconds; negative values become zero.
pub(crate) fn nanos(value: i64) -> Duration {
    Duration::from_nanos(u64::try_from(value).unwrap_or(0))
}
