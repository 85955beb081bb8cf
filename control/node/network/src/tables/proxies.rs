//! The HTTP proxies in a node's tables: whom they reach, and which tasks this node's proxy has. Pure.
use super::{
    Endpoints, LocalEndpoint, NodeLinks,
    proxied::{service_tasks, set_backends},
    proxy_names::ProxyNames,
};
use crate::nearness::Here;
use shoal_decisions::traffic::{Backend, FrontendKind, Plan, Resolver};
use shoal_lb::{EndpointEntry, LbTable, LocalVeth};
use shoal_model::{NetAddresses, NodeTable, TableService, is_proxy};
use shoal_routes::{Backends, RouteTable, ServiceTasks, routed_id, split_routed_id};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The proxies of all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Proxies {
    /// Their addresses, from which they connect to tasks.
    pub(crate) addresses: Vec<IpAddr>,
    /// Ids of the networks that they reach.
    pub(crate) networks: BTreeSet<String>,
    pub(crate) names: ProxyNames,
    /// The addresses on `ingress` of the containers that they reach on this node's bridges, by their ids.
    pub(crate) containers: BTreeMap<String, NetAddresses>,
}

impl Proxies {
    /// Those of [`Proxies::containers`] that run.
    pub(crate) fn local_containers<'a>(
        &'a self,
        local: &'a Endpoints,
    ) -> impl Iterator<Item = (&'a String, &'a NetAddresses, &'a LocalEndpoint)> {
        self.containers.iter().filter_map(|(id, at)| Some((id, at, local.get(id)?)))
    }

    pub(crate) fn of(table: &NodeTable, node: &str) -> Proxies {
        let containers = table.services.iter().filter_map(|service| {
            let (_, id) = split_routed_id(&service.id).filter(|(of, _)| *of == node)?;
            Some((id.to_owned(), service.tasks.first()?.networks.first()?.clone()))
        });
        let all = || table.services.iter().filter(|service| service.is_proxy());
        let addresses = all().flat_map(|proxy| &proxy.tasks).flat_map(|task| &task.networks);
        Proxies {
            addresses: addresses.map(|at| at.v4.into()).collect(),
            networks: all().flat_map(|proxy| proxy.options.reaches.iter().cloned()).collect(),
            names: ProxyNames::of(table),
            containers: containers.collect(),
        }
    }
}

/// Must be called while endpoints have their real networks, and before ports that are published twice are
/// removed.
pub(super) fn add(lb: &mut LbTable, proxies: &Proxies, local: &Endpoints) {
    lb.endpoints.extend(proxies.local_containers(local).map(|(id, at, endpoint)| {
        let LocalEndpoint { ifindex, mac, host_mac, .. } = *endpoint;
        EndpointEntry {
            address: at.v4.into(),
            network: at.network_id.clone(),
            task: Some(id.clone()),
            local: Some(LocalVeth { ifindex, mac, host_mac, outbound: false, host_route: false }),
        }
    }));
    let routed = lb.endpoints.iter().filter(|endpoint| {
        endpoint.address.is_ipv4()
            && endpoint.task.as_deref().is_some_and(|task| {
                proxies.networks.contains(&endpoint.network) && !is_proxy(task)
                    || proxies.containers.contains_key(task)
            })
    });
    lb.proxies.routed = routed.map(|endpoint| endpoint.address).collect();
    lb.proxies.addresses.clone_from(&proxies.addresses);
    lb.proxies.ports = lb.host_ports.extract_if(.., |port| is_proxy(&port.task)).collect();
}

/// The tasks of the routed services. `networks` has the id of each one's network, by its own.
pub(crate) fn backends(
    networks: &BTreeMap<String, String>,
    table: &NodeTable,
    node: &NodeLinks,
    local: &Endpoints,
) -> Backends {
    let resolver = Resolver::new(table);
    let here = Here::new(table, node, local);
    let resolve = |service| resolver.resolve(service, FrontendKind::Route, &here);
    let known: BTreeMap<&str, &TableService> =
        table.services.iter().map(|service| (service.id.as_str(), service)).collect();
    let mut all = Backends::new();
    let mut canaries = Vec::new();
    for (id, network) in networks {
        let service = known.get(id.as_str()).filter(|_| node.proxies.networks.contains(network));
        let Some(&service) = service else {
            // The routes have come before the table.
            all.insert(id.clone(), ServiceTasks { is_changing: true, ..ServiceTasks::default() });
            continue;
        };
        let plan = resolve(service);
        // The proxy neither holds nor counts requests for a service that it does not know, so a
        // rejected visitor wakes nothing.
        if plan.access.admits_outside() {
            all.insert(id.clone(), routed(service, &plan, network, &here));
            canaries.extend(plan.canaries.iter().map(|share| (share.service, network)));
        }
    }
    for (canary, network) in canaries {
        let tasks = || routed(canary, &resolve(canary), network, &here);
        all.entry(canary.id.clone()).or_insert_with(tasks);
    }
    all
}

fn routed(service: &TableService, plan: &Plan<'_>, network: &str, here: &Here<'_>) -> ServiceTasks {
    let proxies = &here.node.proxies;
    let serving = plan.backends.iter().filter_map(|Backend { task, .. }| {
        // While a service moves to another network, its old tasks are on the old one.
        let reached = task.networks.iter().filter(|at| proxies.networks.contains(&at.network_id));
        let at = reached.min_by_key(|at| at.network_id != network)?;
        Some((task.id.clone(), at.v4.into()))
    });
    let mut tasks = service_tasks(service, plan);
    set_backends(&mut tasks, plan, serving.collect());
    let checked = here.states.of(service).tasks().filter(|task| !task.admission.routes.is_empty());
    tasks.checked = checked.map(|task| (task.id.clone(), task.admission.routes.clone())).collect();
    tasks.is_changing |= tasks.serving.len() < plan.backends.len();
    tasks
}

/// Gives the containers on this node's bridges their own addresses, since a server may listen only there.
pub(crate) fn own_containers(
    all: &mut Backends,
    routes: &RouteTable,
    node: &NodeLinks,
    local: &Endpoints,
) {
    for (id, _, endpoint) in node.proxies.local_containers(local) {
        let key = routed_id(&node.node_id, id);
        let Some((tasks, routed)) = all.get_mut(&key).zip(routes.containers.get(&key)) else {
            continue;
        };
        // It may have been started again since its last report, and another may have that address now.
        let at = endpoint.networks.iter().min_by_key(|at| at.v4 != routed.address);
        tasks.serving = at.map(|at| (key, at.v4.into())).into_iter().collect();
        tasks.is_changing = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        PortBinding,
        input::Input,
        tables::{
            lb_table,
            tests::{attached_endpoint, node, table, task},
        },
    };
    use shoal_lb::{Contents, contents};
    use shoal_model::{Canary, ServiceOptions, proxy_id};

    /// The service `web` publishes 8080, and so does this node's proxy, which reaches the network `app`.
    fn with_proxy() -> (NodeTable, NodeLinks, Endpoints) {
        let mut table = table(vec![task("b", "n2", true, 12), task("c", "n2", false, 13)]);
        let id = proxy_id(&"n".repeat(25));
        let mut own = task(&id, "n1", true, 9);
        own.networks.remove(0);
        let mut endpoint = attached_endpoint();
        endpoint.networks.clone_from(&own.networks);
        endpoint.ports =
            vec![PortBinding { protocol: 6, published: 8080, target: 8080, host_ip: None }];
        let options = ServiceOptions { reaches: vec!["app".into()], ..ServiceOptions::default() };
        let (name, tasks) = ("proxy".into(), vec![own]);
        table.services.push(TableService {
            id: id.clone(),
            name,
            vips: vec![],
            ports: vec![],
            options,
            tasks,
        });
        let node = NodeLinks { proxies: Proxies::of(&table, "n1"), ..node() };
        (table, node, [(id, endpoint)].into())
    }

    #[test]
    fn it_reaches_the_networks_with_routes_unless_a_policy_keeps_the_outside_out() {
        let (mut table, node, local) = with_proxy();
        let flags = |table: &NodeTable, address: [u8; 4]| {
            let maps = contents(&lb_table(table, &node, &local), &Contents::default()).unwrap();
            maps.endpoints[&IpAddr::from(address).into()].flags
        };
        let routed = flags(&table, [10, 0, 1, 12]);
        assert!(routed != 0 && flags(&table, [10, 0, 0, 12]) == 0);
        for (allowed, expected) in [("outside", routed), ("db", 0)] {
            table.services[0].options.allow_from = Some(vec![allowed.into()]);
            assert_eq!(flags(&table, [10, 0, 1, 12]), expected, "{allowed}");
        }
    }

    #[test]
    fn its_aliases_lead_to_this_node_or_else_to_others_with_a_proxy_and_yield_to_services() {
        let (mut table, node, _) = with_proxy();
        let own = IpAddr::from([192, 0, 2, 77]);
        let network = table.networks.get("app").unwrap().name.clone();
        let aliases =
            [format!("Login.test@{network}"), format!("web@{network}"), "far@other".into()];
        table.services[1].tasks[0].networks[0].aliases = aliases.into();
        let found = |table: &NodeTable, name: &str| {
            let node = NodeLinks {
                proxies: Proxies::of(table, "n1"),
                addresses: vec![own],
                ..node.clone()
            };
            let input =
                Input { table: table.clone().into(), node: node.into(), ..Input::default() };
            input.net_table().names.find(&["app".into()], name).map(|(all, _)| all.to_vec())
        };
        assert_eq!(found(&table, "login.test"), Some(vec![own]));
        assert_eq!(found(&table, "tasks.login.test"), Some(vec![own]));
        assert_eq!(found(&table, "far"), None);
        assert!(!found(&table, "web").unwrap().contains(&own));
        table.services[1].tasks[0].node_id = "n2".into();
        let other = table.peers.get("n2").unwrap().endpoint.ip();
        assert_eq!(found(&table, "login.test"), Some(vec![other]));
        let names = Proxies::of(&table, "n1").names;
        assert!(!names.have_moved(&table));
        table.peers.iter_mut().for_each(|peer| peer.endpoint.set_ip(own));
        assert!(names.have_moved(&table));
    }

    #[test]
    fn it_gets_a_services_port_and_that_services_tasks_keep_their_keys() {
        let (table, node, local) = with_proxy();
        let maps = contents(&lb_table(&table, &node, &local), &Contents::default()).unwrap();
        let ports = Vec::from_iter(maps.ports.values().map(|port| port.host_task));
        assert_eq!(ports.len(), 1);
        assert_eq!(maps.ingress_tasks[&ports[0]].v4, IpAddr::from([10, 0, 0, 9]).into());
        let port = maps.ports.values().next().unwrap();
        let target = |key| u16::from_be_bytes(maps.ingress_tasks[&key].target(port));
        assert_eq!([target(ports[0]), target(12)], [8080, 80]);
    }

    #[test]
    fn its_backends_are_the_serving_tasks_and_an_unknown_service_is_waited_for() {
        let (table, node, local) = with_proxy();
        let networks = ["s", "new"].map(|service| (service.to_owned(), "app".to_owned())).into();
        let all = backends(&networks, &table, &node, &local);
        assert_eq!(all["s"].serving, [("b".to_owned(), IpAddr::from([10, 0, 1, 12]))].into());
        assert!(all["new"].serving.is_empty() && all["new"].is_changing);
    }

    #[test]
    fn a_routed_services_canary_is_a_backend_unless_its_policy_keeps_the_proxy_out() {
        let (mut table, node, local) = with_proxy();
        let mut next =
            TableService { id: "n".into(), name: "next".into(), ..table.services[0].clone() };
        next.options.canary = Some(Canary { of: "web".into(), weight: 5, header: None });
        table.services.push(next);
        let networks = [("s".to_owned(), "app".to_owned())].into();
        let all = backends(&networks, &table, &node, &local);
        assert_eq!((&*all["s"].canaries[0].service, all["n"].serving.len()), ("n", 1));
        table.services[2].options.allow_from = Some(Vec::new());
        assert!(backends(&networks, &table, &node, &local)["s"].canaries.is_empty());
    }
}
