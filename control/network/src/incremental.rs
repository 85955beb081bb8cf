//! Finds the services that a new table changes, so that only their entries are computed and
//! written. Pure.
use crate::{
    services::Names,
    tables::{Endpoints, LocalEndpoint, NodeLinks, lb_table, segments},
};
use shoal_lb::LbTable;
use shoal_model::{NodeTable, TablePeer, TableService, Transport};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The input from which the load balancer's table is built.
#[derive(Clone, Debug)]
pub(crate) struct LbInput {
    pub(crate) table: Arc<NodeTable>,
    pub(crate) node: NodeLinks,
    pub(crate) local: Endpoints,
}

impl LbInput {
    /// The complete table.
    pub(crate) fn lb_table(&self) -> LbTable {
        lb_table(&self.table, &self.node, &self.local)
    }

    /// Returns two tables of only the changed services, before and after the change. Returns `None`
    /// if the complete table is needed, because something else has changed as well.
    pub(crate) fn difference(&self, next: &LbInput) -> Option<(LbTable, LbTable)> {
        let (old, new) = (&*self.table, &*next.table);
        if self.node != next.node
            || (old.overlay, old.data_path_port) != (new.overlay, new.data_path_port)
            || old.networks != new.networks
            || !same_peers(&old.peers, &new.peers)
        {
            return None;
        }
        let (before, after) = (by_id(old), by_id(new));
        let mut changed = changed_keys(&before, &after);
        let tasks = changed_keys(&by_task(&self.local), &by_task(&next.local));
        if !tasks.is_empty() {
            let all = old.services.iter().chain(&new.services);
            let of = |service: &&TableService| service.tasks.iter().any(|t| tasks.contains(&*t.id));
            let found: Vec<&TableService> = all.filter(of).collect();
            let known = |id: &&str| found.iter().any(|s| s.tasks.iter().any(|t| t.id == **id));
            if !tasks.iter().all(known) {
                return None;
            }
            changed.extend(found.iter().map(|service| service.id.as_str()));
        }
        let all = || old.services.iter().chain(&new.services);
        // Both name other services, so only changes of tasks leave the rest as it is.
        if all().any(|service| has_policy(&service) || service.options.canary.is_some()) {
            let pair = |id: &&str| before.get(*id).zip(after.get(*id));
            let is_named_alike = |(a, b): (&&TableService, &&TableService)| {
                a.name == b.name && a.options == b.options
            };
            if !changed.iter().all(|id| pair(id).is_some_and(is_named_alike)) {
                return None;
            }
            next.add_related(&mut changed);
        }
        // If most services have changed, the complete table costs less.
        if changed.len() * 2 > new.services.len()
            || all().any(|service| service.options.transport == Transport::Direct)
        {
            return None;
        }
        // Both tables get the nodes and containers of the tasks in either version. A node without a
        // task is still a peer, and a container may still run after its task was removed from the
        // service.
        let all = all().filter(|s| changed.contains(&*s.id));
        let tasks: BTreeMap<&str, &str> = all
            .flat_map(|service| &service.tasks)
            .map(|task| (task.id.as_str(), task.node_id.as_str()))
            .collect();
        // A segment has containers of many services, so both tables get all segments.
        let table = |input: &LbInput| LbTable {
            segments: segments(&input.table, &input.node, &input.local),
            ..input.restricted_to(&changed, &tasks).lb_table()
        };
        Some((table(self), table(next)))
    }

    /// Adds the services without which the entries of these would differ from the complete table's.
    fn add_related<'a>(&'a self, ids: &mut BTreeSet<&'a str>) {
        let services = &self.table.services;
        // Any policy makes all endpoints name their services, also the segments' members.
        if let Some(guarded) = services.iter().filter(has_policy).min_by_key(|s| s.tasks.len()) {
            let is_here =
                |s: &&TableService| s.tasks.iter().any(|t| self.local.contains_key(&t.id));
            ids.extend(services.iter().filter(is_here).chain([guarded]).map(|s| s.id.as_str()));
        }
        // A canary's tasks are backends of another service, which may have further canaries.
        let names = Names::new(&self.table);
        let pairs = services.iter().filter_map(|service| {
            let of = names.find(service, &service.options.canary.as_ref()?.of)?;
            Some([service.id.as_str(), of.id.as_str()])
        });
        let (pairs, mut known): (Vec<_>, _) = (pairs.collect(), 0);
        while known < ids.len() {
            known = ids.len();
            for pair in &pairs {
                if pair.iter().any(|id| ids.contains(id)) {
                    ids.extend(pair);
                }
            }
        }
    }

    /// The input for some services, with only the nodes and containers of `tasks` (node id by task
    /// id).
    fn restricted_to(&self, services: &BTreeSet<&str>, tasks: &BTreeMap<&str, &str>) -> LbInput {
        let table = &*self.table;
        let services: Vec<TableService> =
            table.services.iter().filter(|s| services.contains(&*s.id)).cloned().collect();
        let nodes: BTreeSet<&str> = tasks.values().copied().collect();
        let peers = table.peers.iter().filter(|peer| nodes.contains(&*peer.node_id));
        let local = self.local.iter().filter(|(task, _)| tasks.contains_key(task.as_str()));
        LbInput {
            node: NodeLinks { addresses: vec![], masquerade: None, ..self.node.clone() },
            local: local.map(|(task, endpoint)| (task.clone(), endpoint.clone())).collect(),
            table: Arc::new(NodeTable {
                overlay: table.overlay,
                data_path_port: table.data_path_port,
                networks: table.networks.clone(),
                peers: peers.cloned().collect(),
                services,
            }),
        }
    }
}

fn has_policy(service: &&TableService) -> bool {
    service.options.allow_from.is_some()
}

/// Whether the peers are the same for the load balancer, which does not use their allowed IPs.
fn same_peers(a: &[TablePeer], b: &[TablePeer]) -> bool {
    let known = |peer: &TablePeer| (peer.node_id.clone(), peer.endpoint, peer.overlay);
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| known(a) == known(b))
}

fn by_id(table: &NodeTable) -> BTreeMap<&str, &TableService> {
    table.services.iter().map(|service| (service.id.as_str(), service)).collect()
}

fn by_task(local: &Endpoints) -> BTreeMap<&str, &LocalEndpoint> {
    local.iter().map(|(task, endpoint)| (task.as_str(), endpoint)).collect()
}

/// Keys that only one map has, or whose values differ.
fn changed_keys<'a, T: PartialEq>(
    old: &BTreeMap<&'a str, &T>,
    new: &BTreeMap<&'a str, &T>,
) -> BTreeSet<&'a str> {
    let changed = new.iter().filter(|(id, value)| old.get(*id) != Some(*value));
    let gone = old.iter().filter(|(id, _)| !new.contains_key(*id));
    changed.chain(gone).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_lb::{Change, Contents, contents, incremental, plan};
    use shoal_model::{Canary, NetAddresses, ServiceOptions, TableNetwork, TableTask};

    fn at(network: &str, third: u8, host: u8) -> NetAddresses {
        let v4 = [10, 0, third, host].into();
        NetAddresses { network_id: network.into(), v4, v6: None, aliases: vec![] }
    }

    fn service(number: u8, tasks: u8) -> TableService {
        let task = |slot: u8| TableTask {
            id: format!("t{number}.{slot}"),
            name: format!("s{number}.{slot}"),
            host_names: Vec::new(),
            slot: slot.into(),
            node_id: "other".into(),
            serving: true,
            ended: false,
            networks: vec![at("app", 1, number * 16 + slot)],
        };
        TableService {
            id: format!("s{number}"),
            name: format!("s{number}"),
            vips: vec![at("app", 1, number * 16 + 15)],
            ports: vec![],
            options: ServiceOptions::default(),
            tasks: (0..tasks).map(task).collect(),
        }
    }

    fn input(services: Vec<TableService>) -> LbInput {
        let network = TableNetwork {
            id: "app".into(),
            name: "app".into(),
            ingress: false,
            internal: false,
            subnet: "10.0.1.0/24".parse().unwrap(),
            subnet6: None,
            overlays: vec![],
            multicast_rate: 0,
        };
        let table = NodeTable { networks: vec![network], services, ..NodeTable::default() };
        LbInput { table: Arc::new(table), node: NodeLinks::default(), local: Endpoints::new() }
    }

    #[test]
    fn only_the_services_that_differ_are_written_and_that_is_enough() {
        let old = input((0..6).map(|number| service(number, 3)).collect());
        let new = input((0..6).map(|n| service(n, if n == 4 { 5 } else { 3 })).collect());
        let (before, after) = old.difference(&new).unwrap();
        let vips: Vec<&str> = after.vips.iter().map(|vip| vip.service.as_str()).collect();
        assert_eq!(vips, ["s4"]);
        let present = contents(&old.lb_table(), &Contents::default()).unwrap();
        let partial =
            plan(&contents(&before, &present).unwrap(), &contents(&after, &present).unwrap());
        assert_eq!(partial, plan(&present, &contents(&new.lb_table(), &present).unwrap()));
    }

    fn peer(id: &str, host: u8) -> TablePeer {
        TablePeer {
            node_id: id.into(),
            hostname: id.into(),
            public_key: id.into(),
            endpoint: ([192, 0, 2, host], 51_820).into(),
            overlay: [10, 0, 0, host].into(),
            accepts_aes: true,
            allowed_ips: vec![],
        }
    }

    fn endpoint(at: NetAddresses) -> LocalEndpoint {
        LocalEndpoint {
            mtu: 1_420,
            max_mtu: None,
            netns: "/run/netns/t".into(),
            netns_cookie: 7,
            host_ifname: "shv-t".into(),
            ifindex: 7,
            mac: [2; 6],
            host_mac: [4; 6],
            networks: vec![at],
            ports: vec![],
            resolvers: vec![],
            outside: vec![],
            serving: false,
            container: None,
            children: vec![],
        }
    }

    /// The changes by the partial tables, and those by the complete ones.
    fn changes(old: &LbInput, new: &LbInput) -> [Vec<Change>; 2] {
        let (before, after) = old.difference(new).unwrap();
        let present = contents(&old.lb_table(), &Contents::default()).unwrap();
        let partial =
            plan(&contents(&before, &present).unwrap(), &contents(&after, &present).unwrap());
        [partial, plan(&present, &contents(&new.lb_table(), &present).unwrap())]
    }

    #[test]
    fn a_node_without_tasks_is_still_there_and_so_is_a_container_that_is_being_stopped() {
        let mut old = input((0..6).map(|number| service(number, 3)).collect());
        let table = Arc::make_mut(&mut old.table);
        table.networks[0].ingress = true;
        table.services[4].tasks[2].node_id = "third".into();
        table.peers = [("other", 2), ("third", 3)].map(|(id, host)| peer(id, host)).to_vec();
        old.local.insert("t4.1".into(), endpoint(at("app", 1, 65)));
        let mut new = old.clone();
        // The task on the third node is gone. So is the local one, whose container still runs.
        Arc::make_mut(&mut new.table).services[4].tasks.truncate(1);
        let [partial, full] = changes(&old, &new);
        assert!(!partial.is_empty());
        assert_eq!(partial, full);
    }

    #[test]
    fn tasks_come_and_go_beside_policies_and_canaries_without_the_complete_table() {
        let mut services: Vec<_> = (0..15).map(|number| service(number, 2)).collect();
        for (guarded, from) in [(1, "s2"), (3, "s9"), (5, "outside")] {
            services[guarded].options.allow_from = Some(vec![from.into()]);
        }
        for (canary, of) in [(4, "s3"), (5, "s3"), (6, "s5"), (7, "missing")] {
            services[canary].options.canary =
                Some(Canary { of: of.into(), weight: 10, header: None });
        }
        services[8].options.affinity = Some(60);
        let mut old = input(services);
        old.local.insert("t9.1".into(), endpoint(at("app", 1, 145)));
        let present = contents(&old.lb_table(), &Contents::default()).unwrap();
        for (number, tasks) in (0..15).flat_map(|number| [(number, 0), (number, 3)]) {
            let mut new = old.clone();
            Arc::make_mut(&mut new.table).services[usize::from(number)].tasks =
                service(number, tasks).tasks;
            let (before, after) = old.difference(&new).unwrap();
            let (before, after) = incremental(&present, &before, &after).expect("it is enough");
            let full = plan(&present, &contents(&new.lb_table(), &present).unwrap());
            assert_eq!(plan(&before, &after), full, "{tasks} tasks of s{number}");
        }
        let mut renamed = old.clone();
        Arc::make_mut(&mut renamed.table).services[2].name = "other".into();
        assert!(old.difference(&renamed).is_none(), "a policy names it");
    }

    #[test]
    fn what_concerns_all_or_others_is_written_whole() {
        let old = input((0..6).map(|number| service(number, 3)).collect());
        let mut new = old.clone();
        new.node.overlay_mtu = 1_300;
        assert!(old.difference(&new).is_none(), "the node itself");
        let mut services = old.table.services.clone();
        services[1].options.allow_from = Some(vec!["s2".into()]);
        assert!(old.difference(&input(services)).is_none(), "a policy");
        assert!(old.difference(&input((0..6).map(|n| service(n, 1)).collect())).is_none(), "most");
    }
}
