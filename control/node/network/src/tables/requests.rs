//! What the proxy for requests between services is given, and which connections go to it. Pure.
use super::{
    Endpoints, NodeLinks, addresses,
    proxied::{service_tasks, set_backends},
};
use crate::{nearness::Here, services::http_ports};
use shoal_decisions::traffic::{self, Backend, FrontendKind, Permit, Plan, Resolver};
use shoal_lb::{HttpPorts, MAX_HTTP_PORTS, id};
use shoal_model::{NodeTable, TableService};
use shoal_routes::{
    Access, Caller, DESTINATION_NUMBERS, Destination, Mesh, MeshService, ServiceTasks,
    destination_number, local_address,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

/// All of that.
#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) mesh: Mesh,
    pub(crate) ports: HttpPorts,
    /// The networks with such a port.
    pub(crate) networks: BTreeSet<String>,
    /// The running containers on a network with such a port.
    pub(crate) callers: Vec<Caller>,
}

/// Ports that are among the `present` ones keep their numbers, and no other gets one of these. So a
/// connection that is being made never arrives at another destination.
pub(crate) fn requests(
    table: &NodeTable,
    node: &NodeLinks,
    local: &Endpoints,
    present: &HttpPorts,
) -> Requests {
    let mut all = Requests::default();
    let mut balanced = table.services.iter().filter(|s| !s.options.requests.is_empty()).peekable();
    if balanced.peek().is_none() {
        return all;
    }
    let resolver = Resolver::new(table);
    let here = Here::new(table, node, local);
    let resolve = |service| resolver.resolve(service, FrontendKind::MeshPort, &here);
    let mut canaries = Vec::new();
    // On `ingress` services do not reach each other.
    let ingress = table.networks.iter().find(|network| network.ingress).map(|n| n.id.as_str());
    let mut used = present.values().filter_map(|at| destination_number(*at)).collect();
    for service in balanced {
        let (ports, mut destinations) = (http_ports(service), Vec::new());
        for vip in service.vips.iter().filter(|vip| Some(&*vip.network_id) != ingress) {
            for at in
                addresses(vip).flat_map(|ip| ports.iter().map(move |p| SocketAddr::new(ip, *p)))
            {
                let known = present.get(&at).copied().and_then(destination_number);
                let Some(number) = known.or_else(|| free_number(at, &mut used)) else { continue };
                all.ports.insert(at, local_address(number, at.is_ipv6()));
                all.networks.insert(vip.network_id.clone());
                let tasks = key(&vip.network_id, at.ip());
                destinations.push(Destination { number, vip: at.ip(), port: at.port(), tasks });
            }
        }
        if !destinations.is_empty() {
            let plan = resolve(service);
            canaries.extend(plan.canaries.iter().map(|share| share.service));
            let described = describe(service, &plan);
            all.mesh.insert(service.id.clone(), MeshService { destinations, ..described });
        }
    }
    for canary in canaries {
        // Its own canaries get none of another service's requests.
        let described =
            || MeshService { canaries: Vec::new(), ..describe(canary, &resolve(canary)) };
        all.mesh.entry(canary.id.clone()).or_insert_with(described);
    }
    all.callers = callers(table, local, &all.networks);
    all
}

/// The running containers on these networks.
pub(crate) fn callers(
    table: &NodeTable,
    local: &Endpoints,
    networks: &BTreeSet<String>,
) -> Vec<Caller> {
    let mut all = Vec::new();
    for service in &table.services {
        let here = service.tasks.iter().filter(|task| {
            let running = local.get(&task.id).filter(|endpoint| endpoint.serving);
            running.is_some_and(|e| e.networks.iter().any(|at| networks.contains(&*at.network_id)))
        });
        all.extend(here.map(|task| Caller {
            id: task.id.clone(),
            service: service.id.clone(),
            name: service.name.clone(),
        }));
    }
    all
}

/// `None` beyond the bound of the map. Such a port is balanced by connection.
fn free_number(at: SocketAddr, used: &mut BTreeSet<u32>) -> Option<u32> {
    if used.len() >= MAX_HTTP_PORTS as usize {
        return None;
    }
    // With a hash, a number that has become free is seldom taken again soon.
    let first = id(&at.to_string()) as u32 % DESTINATION_NUMBERS;
    (first..DESTINATION_NUMBERS).chain(0..first).find(|number| used.insert(*number))
}

fn key(network: &str, address: IpAddr) -> String {
    format!("{network}/{}", if address.is_ipv4() { 4 } else { 6 })
}

fn describe(service: &TableService, plan: &Plan<'_>) -> MeshService {
    // These are the same on all networks.
    let mut none = service_tasks(service, plan);
    let preferred = std::mem::take(&mut none.preferred);
    let canaries = std::mem::take(&mut none.canaries);
    let vips =
        service.vips.iter().flat_map(|vip| addresses(vip).map(|at| key(&vip.network_id, at)));
    let mut backends: BTreeMap<String, BTreeMap<String, IpAddr>> =
        vips.map(|key| (key, BTreeMap::new())).collect();
    for Backend { task, .. } in &plan.backends {
        for (at, address) in task.networks.iter().flat_map(|at| addresses(at).map(move |a| (at, a)))
        {
            let of_network = backends.entry(key(&at.network_id, address)).or_default();
            of_network.insert(task.id.clone(), address);
        }
    }
    let mut tasks: BTreeMap<String, ServiceTasks> = BTreeMap::new();
    for (key, addresses) in backends {
        set_backends(tasks.entry(key).or_insert(none.clone()), plan, addresses);
    }
    MeshService {
        name: service.name.clone(),
        labels: service.options.requests.clone(),
        destinations: Vec::new(),
        tasks,
        preferred: preferred.into_iter().collect(),
        has_affinity: none.has_affinity,
        canaries,
        access: match &plan.access {
            traffic::Access::Open | traffic::Access::Watched => None,
            traffic::Access::Listed { callers, .. } => Some(callers.iter().map(access).collect()),
        },
    }
}

fn access(permit: &Permit<'_>) -> Access {
    let from = permit.caller.id.clone();
    let Some(limit) = permit.limit else { return Access { from, ..Access::default() } };
    let prefixes = limit.prefixes.iter().filter(|prefix| *prefix != "/").cloned().collect();
    Access { from, port: limit.port, methods: limit.methods.clone(), prefixes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::tests::{attached_endpoint, node, table, task};
    use shoal_model::ServiceOptions;
    use shoal_routes::Share;

    fn labelled(table: &mut NodeTable, service: usize, labels: &[(&str, &str)]) {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        table.services[service].options = ServiceOptions::from_accepted_labels(&labels);
    }

    #[test]
    fn only_http_ports_go_to_the_proxy_and_they_keep_their_numbers() {
        let mut table = table(vec![task("a", "n1", true, 11), task("b", "n2", false, 12)]);
        let local = [("a".to_owned(), attached_endpoint())].into();
        let none = requests(&table, &node(), &local, &HttpPorts::new());
        assert!(none.mesh.is_empty() && none.ports.is_empty() && none.callers.is_empty());
        labelled(&mut table, 0, &[("shoal.http.ports", "80")]);
        let first = requests(&table, &node(), &local, &HttpPorts::new());
        let (service, at) = (&first.mesh["s"], *first.ports.keys().next().unwrap());
        let tasks = &service.tasks[&service.destinations[0].tasks];
        assert_eq!(tasks.serving, [("a".to_owned(), IpAddr::from([10, 0, 1, 11]))].into());
        assert!(tasks.is_changing && at.port() == 80);
        assert_eq!(
            Vec::from_iter(first.callers.iter().map(|c| (&*c.id, &*c.service))),
            [("a", "s")]
        );
        // Another port has the number that this one would get, and this one has another.
        let other = SocketAddr::new(at.ip(), 81);
        let taken = requests(&table, &node(), &local, &[(other, first.ports[&at])].into());
        assert!(taken.ports[&at] != first.ports[&at] && !taken.ports.contains_key(&other));
        assert_eq!(requests(&table, &node(), &local, &taken.ports).ports, taken.ports);
    }

    #[test]
    fn a_canary_and_a_policy_are_given_by_ids() {
        let mut table = table(vec![task("b", "n2", true, 12)]);
        let next =
            TableService { id: "n".into(), name: "next".into(), ..table.services[0].clone() };
        table.services.push(next);
        let policy = ("shoal.policy.allow-from", "outside,next:80 GET /a,gone");
        labelled(&mut table, 0, &[("shoal.http.ports", "80"), policy]);
        labelled(
            &mut table,
            1,
            &[("shoal.lb.canary-of", "web"), ("shoal.lb.canary-header", "a=b")],
        );
        let mesh = requests(&table, &node(), &Endpoints::new(), &HttpPorts::new()).mesh;
        let header = Some(("a".into(), "b".into()));
        assert_eq!(mesh["s"].canaries, [Share { service: "n".into(), weight: 0, header }]);
        let (methods, prefixes) = (vec!["GET".into()], vec!["/a".into()]);
        let access = Access { from: "n".into(), port: Some(80), methods, prefixes };
        assert_eq!(mesh["s"].access, Some(vec![access]));
        assert!(mesh["n"].destinations.is_empty() && mesh["n"].access.is_none());
    }
}
