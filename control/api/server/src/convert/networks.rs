//! Networks of the cluster.
use crate::times::rfc3339;
use ipnetwork::IpNetwork;
use serde_json::{Map, Value, json};
use shoal_common::short_id;
use shoal_decisions::ipam_config;
use shoal_model::{
    NetAddresses, Network, Node, NodeState, Service, State, Task, attachments, config_from,
};
use std::{collections::BTreeSet, net::IpAddr};

/// A network as `GET /networks/{id}` returns it, with the nodes that run tasks on it. `node` is
/// this node's id: `Containers` lists its containers on the network. `verbose` adds the services of
/// the whole cluster.
pub(crate) fn network(state: &State, network: &Network, node: &str, verbose: bool) -> Value {
    let mut out = summary(network);
    out["Containers"] = Value::Object(containers(state, network, node));
    let peers = peers(state, network);
    // Docker omits both fields if they are empty.
    if !peers.is_empty() {
        out["Peers"] = peers.into();
    }
    let services = if verbose { services(state, network) } else { Map::new() };
    if !services.is_empty() {
        out["Services"] = services.into();
    }
    out
}

/// A network as `GET /networks` lists it.
pub(crate) fn summary(network: &Network) -> Value {
    let spec = &network.spec;
    json!({
        "Name": network.name(),
        "Id": network.id,
        "Created": rfc3339(network.meta.created),
        "Scope": "swarm",
        "Driver": driver(network),
        "EnableIPv4": true,
        "EnableIPv6": network.subnet6.is_some(),
        "IPAM": {
            "Driver": "default", "Options": ipam_options(network), "Config": ipam(network),
        },
        "Internal": spec.internal.unwrap_or(false),
        "Attachable": spec.attachable.unwrap_or(false),
        "Ingress": network.ingress,
        "ConfigFrom": { "Network": config_from(spec).unwrap_or_default() },
        "ConfigOnly": false,
        "Containers": null,
        "Options": spec.options.clone().unwrap_or_default(),
        "Labels": spec.labels.clone().unwrap_or_default(),
    })
}

/// A network in the form in which tasks contain it.
pub(crate) fn cluster_object(network: &Network) -> Value {
    let spec = &network.spec;
    let mut ipam_driver = json!({ "Name": "default" });
    let options = ipam_options(network);
    if !options.is_null() {
        ipam_driver["Options"] = options;
    }
    json!({
        "ID": network.id,
        "Version": { "Index": network.meta.version },
        "CreatedAt": rfc3339(network.meta.created),
        "UpdatedAt": rfc3339(network.meta.updated),
        "Spec": {
            "Name": network.name(),
            "Labels": spec.labels.clone().unwrap_or_default(),
            "DriverConfiguration": { "Name": driver(network) },
            "IPv6Enabled": network.subnet6.is_some(),
            "Internal": spec.internal.unwrap_or(false),
            "Attachable": spec.attachable.unwrap_or(false),
            "Ingress": network.ingress,
            "IPAMOptions": { "Driver": ipam_driver },
            "Scope": "swarm",
        },
        "DriverState": { "Name": driver(network) },
        "IPAMOptions": { "Driver": ipam_driver, "Configs": ipam(network) },
    })
}

fn driver(network: &Network) -> &str {
    let of_node = network.spec.driver.as_deref().filter(|_| network.is_node_local());
    of_node.unwrap_or("overlay")
}

/// The subnets. Those of a node-local network differ between nodes.
fn ipam(network: &Network) -> Vec<Value> {
    if network.is_node_local() {
        return Vec::new();
    }
    let v6 = network.subnet6.map(IpNetwork::V6);
    let subnets = [Some(IpNetwork::V4(network.subnet)), v6].into_iter().flatten();
    let shown = subnets.filter_map(|subnet| {
        let first = match subnet {
            IpNetwork::V4(subnet) => subnet.nth(1).map(IpAddr::V4)?,
            IpNetwork::V6(subnet) => subnet.nth(1).map(IpAddr::V6)?,
        };
        let asked = ipam_config(&network.spec, subnet).cloned().unwrap_or_default();
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        let gateway = given(asked.gateway).unwrap_or_else(|| first.to_string());
        let mut config = json!({ "Subnet": subnet.to_string(), "Gateway": gateway });
        if let Some(range) = given(asked.ip_range) {
            config["IPRange"] = range.into();
        }
        if let Some(auxiliary) = asked.auxiliary_addresses.filter(|all| !all.is_empty()) {
            config["AuxiliaryAddresses"] = json!(auxiliary);
        }
        Some(config)
    });
    shown.collect()
}

/// The IPAM driver's options. If a client gives some, Docker adds in which order addresses are
/// used.
fn ipam_options(network: &Network) -> Value {
    let given = network.spec.ipam.as_ref().and_then(|ipam| ipam.options.as_ref());
    let Some(given) = given.filter(|options| !options.is_empty()) else { return Value::Null };
    let mut options = json!({ "com.docker.network.ipam.serial": "true" });
    for (key, value) in given {
        options[key] = value.as_str().into();
    }
    options
}

fn containers(state: &State, network: &Network, node: &str) -> Map<String, Value> {
    let mut out = Map::new();
    if network.is_node_local() {
        return out; // the node knows the subnets
    }
    for task in state.tasks_of_node(node) {
        if let (Some(a), Some(container)) = (addresses_on(task, network), &task.status.container) {
            let v4 = format!("{}/{}", a.v4, network.subnet.prefix());
            let v6 = a.v6.zip(network.subnet6).map(|(v6, s)| format!("{v6}/{}", s.prefix()));
            out.insert(container.id.clone(), endpoint(&task.name, &task.id, Some(v4), v6));
        }
    }
    out
}

/// A container's endpoint on a network. Addresses include the prefix length.
pub(super) fn endpoint(name: &str, id: &str, v4: Option<String>, v6: Option<String>) -> Value {
    json!({
        "Name": name,
        "EndpointID": id,
        "MacAddress": "",
        "IPv4Address": v4.unwrap_or_default(),
        "IPv6Address": v6.unwrap_or_default(),
    })
}

/// A task's addresses on a network; `None` once the task has ended.
fn addresses_on<'a>(task: &'a Task, network: &Network) -> Option<&'a NetAddresses> {
    let living = !task.status.state.is_terminal();
    task.addresses().find(|a| living && a.network_id == network.id)
}

/// Services that may have tasks on a network.
fn services_on<'a>(state: &'a State, network: &'a Network) -> impl Iterator<Item = &'a Service> {
    let named = move |target: &String| *target == network.id || target == network.name();
    // Tasks of the previous specification may still run.
    let attached = move |service: &Service| {
        let specs = [Some(&service.spec), service.previous_spec.as_ref()];
        let targets = specs.into_iter().flatten().flat_map(attachments);
        targets.filter_map(|attachment| attachment.target.as_ref()).any(named)
    };
    // Every service may publish ports, and then has tasks on the routing mesh's network.
    state.services.values().filter(move |service| network.ingress || attached(service))
}

/// Nodes on a network: those with tasks on it. The routing mesh is on all nodes that are ready.
fn peers(state: &State, network: &Network) -> Vec<Value> {
    let with_tasks = || {
        let tasks = services_on(state, network);
        let tasks = tasks.flat_map(|service| state.tasks_of_service(&service.id));
        let tasks = tasks.filter(|task| addresses_on(task, network).is_some());
        tasks.filter_map(|task| task.node_id.as_deref()).collect::<BTreeSet<&str>>()
    };
    let nodes: Vec<&Node> = match network.ingress {
        true => state.nodes.values().filter(|n| n.status.state == NodeState::Ready).collect(),
        false => with_tasks().into_iter().filter_map(|id| state.nodes.get(id)).collect(),
    };
    // In Docker, a peer's name is a 12-character id of its node.
    let name = |node: &Node| short_id(&node.id).to_owned();
    nodes.iter().map(|node| json!({ "Name": name(node), "IP": node.status.addr })).collect()
}

fn services(state: &State, network: &Network) -> Map<String, Value> {
    let mut out = Map::new();
    for service in services_on(state, network) {
        let vip = service
            .endpoint
            .iter()
            .flat_map(|e| &e.vips)
            .find(|v| v.network_id == network.id)
            .map(|v| v.v4.to_string());
        let tasks: Vec<Value> = state
            .tasks_of_service(&service.id)
            .filter_map(|t| {
                let a = addresses_on(t, network)?;
                let node = t.node_id.as_ref().and_then(|id| state.nodes.get(id));
                Some(json!({
                    "Name": t.name,
                    "EndpointID": t.id,
                    "EndpointIP": a.v4.to_string(),
                    "Info": { "Host IP": node.map_or("", |n| n.status.addr.as_str()) },
                }))
            })
            .collect();
        if vip.is_none() && tasks.is_empty() {
            continue;
        }
        let ports: Vec<String> = service
            .endpoint
            .iter()
            .filter(|_| network.ingress)
            .flat_map(|e| &e.ports)
            .map(|p| format!("Target: {}, Publish: {}", p.target, p.published))
            .collect();
        out.insert(
            service.name().to_owned(),
            json!({
                "VIP": vip.unwrap_or_default(),
                "Ports": ports,
                "LocalLBIndex": 0,
                "Tasks": tasks,
            }),
        );
    }
    out
}
