//! A removed service leaves the leader's table at once, but its tasks take their time to stop. Pure.
//!
//! Each node keeps such a service in its own table, so that the tasks keep their connections, reach
//! other services and stay protected by their policy. The tasks get no new connections.
use shoal_model::{
    NodeAssignment, NodeTable, PortKey, PublishedPort, ServiceOptions, TableService, TableTask,
};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

/// The assignment with the services that only the table `before` has, as long as they have tasks.
/// `runs` tells whether a task has a running container on this node.
pub(crate) fn with_removed_services(
    before: &NodeTable,
    mut assignment: Arc<NodeAssignment>,
    runs: impl Fn(&str) -> bool,
) -> Arc<NodeAssignment> {
    let present = assignment.table.services.clone();
    let gone = before.services.changed(&present).into_iter().filter(|id| present.get(id).is_none());
    let gone = gone.filter_map(|id| before.services.get(id));
    let gone = Vec::from_iter(gone.filter(|service| !service.is_container()));
    if gone.is_empty() {
        return assignment;
    }
    let mut taken = Taken::of(&assignment);
    for service in gone {
        let tasks = service.tasks.iter().filter_map(|task| stopping(task, &assignment, &runs));
        let tasks = Vec::from_iter(tasks.filter_map(|task| taken.leave_to(task, &assignment)));
        if tasks.is_empty() {
            tracing::debug!(
                service = service.name,
                "a service and all its tasks have left the table"
            );
            continue;
        }
        if !service.options.is_removed {
            tracing::debug!(
                service = service.name,
                "keeping a removed service until its tasks stop"
            );
        }
        let kept = taken.remains_of(service, tasks);
        Arc::make_mut(&mut assignment).table.services.set(&service.id, Some(kept));
    }
    assignment
}

/// The task as one that does not serve, with the addresses that it still has. `None`: it is gone.
fn stopping(
    task: &TableTask,
    assignment: &NodeAssignment,
    runs: impl Fn(&str) -> bool,
) -> Option<TableTask> {
    let table = &assignment.table;
    let mut task = TableTask { serving: false, host_names: Vec::new(), ..task.clone() };
    task.networks.retain(|at| table.networks.get(&at.network_id).is_some());
    task.networks.iter_mut().for_each(|at| at.aliases.clear());
    if let Some(peer) = table.peers.get(&task.node_id) {
        // The leader lists an address with its node until the task has released it.
        let is_listed =
            |address: Ipv4Addr| peer.allowed_ips.iter().any(|net| net.ip() == IpAddr::V4(address));
        task.networks.retain(|at| is_listed(at.v4));
    } else if !runs(&task.id) {
        // The last segments of an ended task still have to pass the routing mesh.
        let assigned = assignment.tasks.iter().find(|assigned| assigned.task.id == task.id)?;
        task.ended = assigned.task.status.state.is_terminal();
    }
    Some(task)
}

/// What others have by now. It always goes before the claim of a removed service.
struct Taken {
    names: BTreeSet<String>,
    addresses: BTreeSet<Ipv4Addr>,
    ports: BTreeSet<PortKey>,
}

impl Taken {
    fn of(assignment: &NodeAssignment) -> Taken {
        let table = &assignment.table;
        let services = || table.services.iter();
        let of_tasks =
            services().flat_map(|service| &service.tasks).flat_map(|task| &task.networks);
        let of_services = services().flat_map(TableService::all_vips).chain(of_tasks);
        let of_nodes = table.peers.iter().map(|peer| peer.overlay).chain(table.overlay);
        let wanted = assignment.tasks.iter().filter(|assigned| assigned.task.is_wanted());
        let host_ports = wanted.flat_map(|assigned| &assigned.task.host_ports);
        let ports = services().flat_map(TableService::all_ports).chain(host_ports);
        Taken {
            names: services().map(|service| service.name.to_ascii_lowercase()).collect(),
            addresses: of_services.map(|at| at.v4).chain(of_nodes).collect(),
            ports: ports.map(|port| (port.protocol, port.published)).collect(),
        }
    }

    /// Leaves a task the addresses that nobody else has. A local task needs its policy even without any.
    fn leave_to(&mut self, mut task: TableTask, assignment: &NodeAssignment) -> Option<TableTask> {
        task.networks.retain(|at| self.addresses.insert(at.v4));
        let is_local = assignment.table.peers.get(&task.node_id).is_none();
        (is_local || !task.networks.is_empty()).then_some(task)
    }

    fn remains_of(&mut self, service: &TableService, tasks: Vec<TableTask>) -> TableService {
        // Other services' policies admit the tasks by this name.
        let is_name_free = self.names.insert(service.name.to_ascii_lowercase());
        let name = if is_name_free { &service.name } else { &service.id };
        // Open connections at a published port need the port.
        let mut is_free = |port: &PublishedPort| self.ports.insert((port.protocol, port.published));
        let mut ports = service.ports.clone();
        ports.retain(&mut is_free);
        let mut bound = service.options.bound.clone();
        bound.iter_mut().for_each(|bound| bound.ports.retain(&mut is_free));
        let before = service.options.clone();
        let options = ServiceOptions {
            is_removed: true,
            allow_from: before.allow_from,
            limited: before.limited,
            run_of: before.run_of,
            clients: before.clients,
            transport: before.transport,
            exit: before.exit,
            stack: before.stack,
            bound,
            ..ServiceOptions::default()
        };
        TableService {
            id: service.id.clone(),
            name: name.clone(),
            vips: Vec::new(),
            ports,
            options,
            tasks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::tests::assigned;
    use serde_json::json;
    use shoal_model::{NetAddresses, TableNetwork, TablePeer, TaskState};

    const PORT: PublishedPort = PublishedPort { protocol: 6, published: 7000, target: 70 };
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 5);

    fn at(v4: Ipv4Addr) -> NetAddresses {
        NetAddresses { network_id: "app".into(), v4, v6: None, aliases: Vec::new() }
    }

    /// A service `db` with a published port, whose task has the service's id.
    fn db(id: &str, node: &str) -> TableService {
        let task = json!({"id": id, "name": "db.1.t", "slot": 1, "node_id": node, "serving": true, "networks": [at(ADDRESS)]});
        let vip = at(Ipv4Addr::new(10, 0, 1, 2));
        let service = json!({"id": id, "name": "db", "vips": [vip], "ports": [], "tasks": [task]});
        TableService { ports: vec![PORT], ..serde_json::from_value(service).unwrap() }
    }

    /// An assignment in which the node `there` has these addresses of tasks.
    fn assignment(services: Vec<TableService>, there: &[Ipv4Addr]) -> NodeAssignment {
        let network = TableNetwork {
            id: "app".into(),
            name: "app".into(),
            ingress: false,
            internal: false,
            subnet: "10.0.1.0/24".parse().unwrap(),
            subnet6: None,
            overlays: Vec::new(),
            multicast_rate: 0,
            trust: None,
        };
        let peer = TablePeer {
            node_id: "there".into(),
            hostname: "there".into(),
            public_key: "key".into(),
            endpoint: "192.0.2.12:51820".parse().unwrap(),
            overlay: Ipv4Addr::new(10, 0, 0, 3),
            accepts_aes: false,
            drain_addr: None,
            other_endpoints: Vec::new(),
            control_port: None,
            no_relay: false,
            allowed_ips: there.iter().map(|address| IpAddr::V4(*address).into()).collect(),
        };
        let table = NodeTable {
            networks: vec![network].into(),
            peers: vec![peer].into(),
            services: services.into(),
            ..NodeTable::default()
        };
        NodeAssignment { table, ..NodeAssignment::default() }
    }

    fn kept(before: &TableService, next: NodeAssignment, runs: bool) -> Option<TableService> {
        let before = assignment(vec![before.clone()], &[ADDRESS]).table;
        with_removed_services(&before, Arc::new(next), |_| runs).table.services.get("old").cloned()
    }

    #[test]
    fn a_policy_stays_as_long_as_a_task_of_its_service_runs() {
        let mut service = db("old", "here");
        service.options.allow_from = Some(vec!["web".into()]);
        let expected = ServiceOptions { is_removed: true, ..service.options.clone() };
        for _ in 0..2 {
            service = kept(&service, NodeAssignment::default(), true).unwrap();
            assert_eq!(service.options, expected);
            assert!(!service.tasks[0].serving);
        }
        assert_eq!(kept(&service, NodeAssignment::default(), false), None);
    }

    #[test]
    fn another_nodes_task_keeps_its_address_and_port_until_the_leader_releases_the_address() {
        let mut service = db("old", "there");
        for _ in 0..2 {
            service = kept(&service, assignment(Vec::new(), &[ADDRESS]), false).unwrap();
            assert_eq!(service.name, "db");
            assert_eq!(service.ports, [PORT]);
            assert_eq!(service.tasks[0].networks, [at(ADDRESS)]);
            assert!(service.vips.is_empty() && !service.tasks[0].serving);
        }
        assert_eq!(kept(&service, assignment(Vec::new(), &[]), false), None);
    }

    #[test]
    fn a_new_service_takes_the_name_the_port_and_the_address() {
        let next = || assignment(vec![db("new", "there")], &[ADDRESS]);
        assert_eq!(kept(&db("old", "there"), next(), false), None);
        let local = kept(&db("old", "here"), next(), true).unwrap();
        assert_ne!(local.name, "db");
        assert!(local.ports.is_empty() && local.tasks[0].networks.is_empty());
    }

    #[test]
    fn a_new_task_takes_the_port_in_host_mode() {
        let mut next = assignment(Vec::new(), &[ADDRESS]);
        next.tasks.push(assigned("new", TaskState::Assigned, TaskState::Running));
        next.tasks[0].task.host_ports = vec![PORT];
        assert!(!kept(&db("old", "there"), next, false).unwrap().has_ports());
    }

    #[test]
    fn an_ended_local_task_stays_while_it_is_assigned() {
        let mut next = assignment(Vec::new(), &[]);
        next.tasks.push(assigned("old", TaskState::Shutdown, TaskState::Remove));
        assert!(kept(&db("old", "here"), next, false).unwrap().tasks[0].ended);
    }
}
