//! Networks that a node knows without a manager: its own, and those of its containers. A worker has
//! no others, since only managers have the cluster's list.
use super::{containers::ContainerView, derived_id, networks::endpoint};
use crate::times::{ZERO, rfc3339};
use chrono::{DateTime, Utc};
use ipnetwork::{IpNetwork, Ipv4Network};
use serde_json::{Map, Value, json};
use shoal_model::{Balancer, Timestamp, docker};
use shoal_network::{BRIDGE, Configuration, NetworkDefinition};
use std::{collections::BTreeMap, net::IpAddr};

/// Docker's own networks, which cannot be created or removed, with their drivers.
const PREDEFINED: [(&str, &str); 3] = [("bridge", "bridge"), ("host", "host"), ("none", "null")];

/// Whether this is the name of one of Docker's own networks.
pub(crate) fn is_predefined(name: &str) -> bool {
    PREDEFINED.iter().any(|(known, _)| *known == name)
}

/// Names and ids of Docker's own networks. The ids are derived from `daemon`, this daemon's id, so
/// they differ between hosts. The id of `bridge` is the one among `local`.
pub(crate) fn predefined_ids(
    daemon: &str,
    local: &[NetworkDefinition],
) -> Vec<(&'static str, String)> {
    let one = |(name, _): (&'static str, &str)| {
        let known = local.iter().find(|network| network.name == name);
        let derived = || derived_id(&format!("{daemon} {name}"));
        (name, known.map_or_else(derived, |network| network.id.clone()))
    };
    PREDEFINED.map(one).into()
}

/// The networks of this node: `local`, and Docker's own, which clients expect on every host.
pub(crate) fn of_node(daemon: &str, local: &[NetworkDefinition]) -> Vec<Value> {
    let mut out: Vec<Value> = local.iter().map(of_engine).collect();
    for ((name, id), (_, driver)) in predefined_ids(daemon, local).into_iter().zip(PREDEFINED) {
        // The default bridge is among `local` if there is one.
        if name != BRIDGE {
            out.push(network(&id, name, driver, ZERO));
        }
    }
    out
}

/// A network without addresses, containers and settings.
fn network(id: &str, name: &str, driver: &str, created: &str) -> Value {
    json!({
        "Name": name,
        "Id": id,
        "Created": created,
        "Scope": "local",
        "Driver": driver,
        "EnableIPv4": true,
        "EnableIPv6": false,
        "IPAM": { "Driver": "default", "Options": null, "Config": [] },
        "Internal": false,
        "Attachable": false,
        "Ingress": false,
        "ConfigFrom": { "Network": "" },
        "ConfigOnly": false,
        "Containers": {},
        "Options": {},
        "Labels": {},
    })
}

/// A configuration network. As in Docker, its driver is `null`.
pub(crate) fn of_configuration(configuration: &Configuration) -> Value {
    let Configuration { id, created, request } = configuration;
    let mut out = network(id, configuration.name(), "null", &time(*created));
    out["EnableIPv6"] = (request.enable_ipv6 == Some(true)).into();
    if let Some(ipam) = &request.ipam {
        let driver = ipam.driver.as_deref().filter(|driver| !driver.is_empty());
        out["IPAM"]["Driver"] = driver.unwrap_or("default").into();
        out["IPAM"]["Options"] = json!(ipam.options);
        out["IPAM"]["Config"] = json!(ipam.config.as_deref().unwrap_or_default());
    }
    out["ConfigOnly"] = true.into();
    out["Options"] = json!(request.options.clone().unwrap_or_default());
    out["Labels"] = json!(request.labels.clone().unwrap_or_default());
    out
}

fn time(created: DateTime<Utc>) -> String {
    let nanos = created.timestamp_nanos_opt();
    nanos.map_or_else(|| ZERO.to_owned(), |nanos| rfc3339(Timestamp(nanos)))
}

/// A network for single containers.
fn of_engine(local: &NetworkDefinition) -> Value {
    let config = |subnet: IpNetwork, gateway: IpAddr, range: Option<IpNetwork>| {
        let mut shown = json!({ "Subnet": subnet.to_string() });
        if !local.plugins.without_gateway[usize::from(subnet.is_ipv6())] {
            shown["Gateway"] = json!(gateway);
        }
        if let Some(range) = range {
            shown["IPRange"] = range.to_string().into();
        }
        let auxiliary = local.ipam.auxiliary.iter().filter(|(_, ip)| subnet.contains(*ip));
        let auxiliary: Map<String, Value> =
            auxiliary.map(|(name, ip)| (name.clone(), json!(ip))).collect();
        if !auxiliary.is_empty() {
            shown["AuxiliaryAddresses"] = auxiliary.into();
        }
        shown
    };
    let v4 = config(local.subnet.into(), local.gateway().into(), local.range.map(IpNetwork::V4));
    let v6 = local.subnet6.zip(local.gateway6()).map(|(subnet, gateway)| {
        config(subnet.into(), gateway.into(), local.ipam.range6.map(IpNetwork::V6))
    });
    let subnets: Vec<Value> = [v4].into_iter().chain(v6).collect();
    let mut out = network(&local.id, &local.name, local.driver_name(), &time(local.created));
    out["EnableIPv6"] = local.subnet6.is_some().into();
    if local.name != "bridge" && !local.ipam.without_options {
        out["IPAM"]["Options"] = json!(local.plugins.ipam_options);
    }
    out["IPAM"]["Driver"] = local.plugins.ipam.as_deref().unwrap_or("default").into();
    out["IPAM"]["Config"] = subnets.into();
    out["Internal"] = local.internal.into();
    out["Attachable"] = local.attachable.into();
    out["ConfigFrom"]["Network"] = local.config_from.as_deref().unwrap_or_default().into();
    out["Options"] = json!(local.options);
    out["Labels"] = json!(local.labels);
    out
}

/// Replaces the ids of Docker's own networks in a service's attachments by their names. Clients
/// send the ids of the host they ask; other hosts have other ids.
pub(crate) fn names_for_ids(spec: &mut docker::ServiceSpec, predefined: &[(&str, String)]) {
    let of_template = spec.task_template.as_mut().and_then(|t| t.networks.as_mut());
    for attachment in of_template.into_iter().chain(spec.networks.as_mut()).flatten() {
        let named = predefined.iter().find(|(_, id)| attachment.target.as_ref() == Some(id));
        if let Some((name, _)) = named {
            attachment.target = Some((*name).to_owned());
        }
    }
}

/// The containers on a network, in the form of its `Containers`. Each has its own settings in the
/// network besides.
fn endpoints(containers: &[ContainerView], id: &str) -> impl Iterator<Item = (String, Value)> {
    containers.iter().filter_map(move |container| {
        let networks = container.networks();
        let settings = networks.values().find(|settings| settings["NetworkID"] == id)?;
        let text = |field: &str| settings[field].as_str().filter(|text| !text.is_empty());
        let address = |ip: &str, prefix: &str| Some(format!("{}/{}", text(ip)?, settings[prefix]));
        let [v4, v6] = [("IPAddress", "IPPrefixLen"), ("GlobalIPv6Address", "GlobalIPv6PrefixLen")]
            .map(|(ip, prefix)| address(ip, prefix));
        let info = &container.info;
        let mut shown = endpoint(&info.name, text("EndpointID").unwrap_or(&info.id), v4, v6);
        shown["MacAddress"] = settings["MacAddress"].clone();
        Some((info.id.clone(), shown))
    })
}

/// Adds containers of this node to a network's `Containers`.
pub(crate) fn add_containers(network: &mut Value, containers: &[ContainerView]) {
    let id = network["Id"].as_str().unwrap_or_default().to_owned();
    for (container, endpoint) in endpoints(containers, &id) {
        network["Containers"][container] = endpoint;
    }
}

/// The cluster's node-local networks among these, each once, with this node's settings.
pub(crate) fn node_local(all: impl Iterator<Item = NetworkDefinition>) -> Vec<Value> {
    let wanted = all.filter(|it| it.is_of_cluster() && it.driver.has_own_interface());
    let by_id = BTreeMap::from_iter(wanted.map(|it| (it.id.clone(), it)));
    let mut shown = Vec::from_iter(by_id.values().map(of_engine));
    shown.iter_mut().for_each(|network| network["Scope"] = "swarm".into());
    shown
}

/// The cluster's networks to which running containers are attached. `known` are the ids of this
/// node's own networks.
pub(crate) fn attached(containers: &[ContainerView], known: &[Value]) -> Vec<Value> {
    let mut networks: BTreeMap<String, Value> = BTreeMap::new();
    for (name, settings) in containers.iter().flat_map(ContainerView::networks) {
        let id = settings["NetworkID"].as_str().unwrap_or_default();
        if !id.is_empty() && !known.iter().any(|network| network["Id"] == id) {
            networks.entry(id.to_owned()).or_insert_with(|| of_cluster(&name, &settings));
        }
    }
    networks.into_values().collect()
}

/// The services on a network that this node balances, in the form of [`super::networks::network`].
/// Of other nodes only the host names are known.
pub(crate) fn services(network: &Value, balancer: &Balancer) -> Map<String, Value> {
    let subnets = network["IPAM"]["Config"].as_array().into_iter().flatten();
    let subnets = subnets.filter_map(|config| config["Subnet"].as_str()?.parse().ok());
    let subnets: Vec<Ipv4Network> = subnets.collect();
    let inside = |address: &&IpAddr| match address {
        IpAddr::V4(v4) => subnets.iter().any(|subnet| subnet.contains(*v4)),
        IpAddr::V6(_) => false,
    };
    let mut out = Map::new();
    for service in &balancer.services {
        let vip = service.virtual_ips.iter().map(|vip| &vip.address).find(inside);
        let tasks = service.backends.iter().filter_map(|task| {
            Some(json!({
                "Name": task.name,
                "EndpointID": task.id,
                "EndpointIP": task.addresses.iter().find(inside)?.to_string(),
                "Info": { "Host": task.node },
            }))
        });
        let tasks: Vec<Value> = tasks.collect();
        if vip.is_some() || !tasks.is_empty() {
            let vip = vip.map(IpAddr::to_string).unwrap_or_default();
            let shown = json!({ "VIP": vip, "Ports": [], "LocalLBIndex": 0, "Tasks": tasks });
            out.insert(service.name.clone(), shown);
        }
    }
    out
}

/// A network of the cluster, as a container's settings describe it.
fn of_cluster(name: &str, settings: &Value) -> Value {
    let text = |field: &str| settings[field].as_str().unwrap_or_default();
    let subnet = |(ip, prefix, gateway): (&str, &str, &str)| {
        let prefix = settings[prefix].as_u64().and_then(|prefix| u8::try_from(prefix).ok())?;
        let subnet = IpNetwork::new(text(ip).parse().ok()?, prefix).ok()?;
        let subnet = format!("{}/{}", subnet.network(), subnet.prefix());
        Some(json!({ "Subnet": subnet, "Gateway": text(gateway) }))
    };
    let subnets = [
        ("IPAddress", "IPPrefixLen", "Gateway"),
        ("GlobalIPv6Address", "GlobalIPv6PrefixLen", "IPv6Gateway"),
    ];
    let mut out = network(text("NetworkID"), name, "overlay", ZERO);
    out["Scope"] = "swarm".into();
    out["EnableIPv6"] = (!text("GlobalIPv6Address").is_empty()).into();
    out["IPAM"]["Config"] = subnets.into_iter().filter_map(subnet).collect();
    out["Ingress"] = (name == "ingress").into();
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::containers::tests::of_task;
    use shoal_containers::{AttachedAddress, AttachedNetwork};
    use shoal_model::{BalancedService, BalancedTask, BalancedVip};
    use shoal_network::{IpamChoices, NetworkDriver};

    #[test]
    fn services_are_those_with_addresses_on_the_network() {
        let service = |name: &str, subnet: u8| BalancedService {
            name: name.to_owned(),
            virtual_ips: vec![BalancedVip {
                network: "n".to_owned(),
                address: [10, 0, subnet, 2].into(),
            }],
            backends: vec![BalancedTask {
                name: format!("{name}.1"),
                node: "beta".to_owned(),
                addresses: vec![[10, 0, 9, 9].into(), [10, 0, subnet, 3].into()],
                ..BalancedTask::default()
            }],
            ..BalancedService::default()
        };
        let balancer =
            Balancer { services: vec![service("web", 1), service("db", 2)], ..Balancer::default() };
        let network = json!({ "IPAM": { "Config": [{ "Subnet": "10.0.1.0/24" }] } });
        let shown = services(&network, &balancer);
        assert_eq!(shown.keys().collect::<Vec<_>>(), ["web"]);
        assert_eq!(shown["web"]["VIP"], "10.0.1.2");
        let task = &shown["web"]["Tasks"][0];
        assert_eq!(
            (&task["EndpointIP"], &task["Info"]["Host"]),
            (&json!("10.0.1.3"), &json!("beta"))
        );
    }

    fn bridge(name: &str, id: &str) -> NetworkDefinition {
        NetworkDefinition {
            id: id.to_owned(),
            name: name.to_owned(),
            driver: NetworkDriver::Bridge,
            subnet: "172.18.0.0/16".parse().unwrap(),
            subnet6: None,
            range: None,
            ipam: IpamChoices::default(),
            internal: true,
            mtu: None,
            created: DateTime::UNIX_EPOCH,
            labels: BTreeMap::new(),
            options: BTreeMap::new(),
            attachable: false,
            config_from: None,
            plugins: Default::default(),
        }
    }

    #[test]
    fn docker_s_own_networks_have_ids_that_stay_and_differ_between_hosts() {
        let ids = |daemon| -> Vec<String> {
            predefined_ids(daemon, &[]).into_iter().map(|(_, id)| id).collect()
        };
        assert_eq!(ids("a"), ids("a"));
        let mut all = [ids("a"), ids("b")].concat();
        assert!(all.iter().all(|id| id.len() == 64));
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 6);
    }

    #[test]
    fn a_node_has_its_own_networks_and_each_of_docker_s_once() {
        let local = [bridge("bridge", "b1"), bridge("app", "a1")];
        let networks = of_node("e", &local);
        let names: Vec<&str> = networks.iter().map(|n| n["Name"].as_str().unwrap()).collect();
        assert_eq!(names, ["bridge", "app", "host", "none"]);
        let config = json!([{ "Subnet": "172.18.0.0/16", "Gateway": "172.18.0.1" }]);
        assert_eq!(
            (&networks[1]["IPAM"]["Config"], &networks[1]["Internal"]),
            (&config, &json!(true))
        );
        let mut spec: docker::ServiceSpec =
            serde_json::from_value(json!({ "Networks": [{ "Target": "b1" }, { "Target": "a1" }] }))
                .unwrap();
        names_for_ids(&mut spec, &predefined_ids("e", &local));
        let targets = spec.networks.unwrap().into_iter().map(|n| n.target.unwrap());
        assert_eq!(targets.collect::<Vec<_>>(), ["bridge", "a1"]);
    }

    #[test]
    fn a_network_has_the_containers_that_are_attached_to_it() {
        let mut view = of_task("web", 1);
        let address = |address: [u8; 4]| AttachedAddress {
            address: address.into(),
            prefix: 24,
            gateway: [10, 0, 1, 1].into(),
        };
        let network = AttachedNetwork {
            id: "n1".to_owned(),
            addresses: vec![address([10, 0, 1, 5])],
            aliases: Vec::new(),
        };
        view.info.spec.networks = [("app".to_owned(), network)].into();
        let views = [view];
        let mut found = attached(&views, &of_node("e", &[]));
        assert_eq!(found.len(), 1);
        assert_eq!((&found[0]["Name"], &found[0]["Scope"]), (&json!("app"), &json!("swarm")));
        assert_eq!(found[0]["IPAM"]["Config"][0]["Subnet"], "10.0.1.0/24");
        add_containers(&mut found[0], &views);
        assert_eq!(found[0]["Containers"]["web0123"]["IPv4Address"], "10.0.1.5/24");
        assert_eq!(attached(&views, &found), Vec::<Value>::new());
    }
}
