//! Cuts out the part of a node's table that a change concerns. The tables of that part, before and
//! after, differ as the whole tables do, and are built by the same functions. Pure.
mod index;
#[cfg(test)]
mod tests;

pub(crate) use index::Index;

use crate::{
    input::Input,
    names::service_parts,
    tables::{Endpoints, LocalEndpoint, NodeLinks, lb_table, links, segments, with_own_networks},
};
use index::{Key, keys};
use shoal_decisions::traffic::GroupId;
use shoal_lb::LbTable;
use shoal_model::{NodeTable, ServiceOptions, TablePeer, TableService, TableTask};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Up to this number of services, a part is quickly built even if it is most of the table.
const FEW: usize = 100;

type Ids<'a> = BTreeSet<&'a str>;

/// The changed services, with those that share an entry with them.
pub(crate) struct Part {
    pub(crate) before: Input,
    pub(crate) after: Input,
    /// Whether only tasks have changed. Otherwise the part is enough only for the load balancer.
    pub(crate) is_of_tasks: bool,
    /// The load balancer's tables, before and after.
    pub(crate) lb: [LbTable; 2],
    /// The proxies' table after the change. It has stand-ins for services that are only named.
    pub(crate) balanced: NodeTable,
}

impl Part {
    /// `None` if the whole table is needed.
    pub(crate) fn between(old: &Input, new: &Input, index: &mut Index) -> Option<Part> {
        index.update(&new.table.services);
        let change = Change { old, new, index };
        if !change.has_same_node() {
            return None;
        }
        let containers = changed_keys(&old.local, &new.local);
        let peers = old.table.peers.changed(&new.table.peers);
        let mut ids = change.changed_services(&containers, &peers)?;
        let is_of_tasks = ids.iter().all(|id| change.differs_only_in_tasks(id))
            && change.endpoints(&containers).all(|endpoint| endpoint.container.is_none());
        change.add_namesakes(&mut ids);
        change.add_canaries_and_groups(&mut ids);
        if ids.len() > FEW.max(new.table.services.len() / 2) {
            return None;
        }
        // Both sides get the nodes and containers of the tasks of either. A node without a task is
        // still a peer, and a container may still run after its task was removed from the service.
        let tasks = || change.services(&ids).flat_map(|service| &service.tasks);
        let peers: Ids<'_> = tasks().map(|task| &*task.node_id).chain(peers).collect();
        let containers: Ids<'_> = tasks().map(|task| &*task.id).chain(containers).collect();
        let (networks, stand_ins) = (change.networks(&ids), change.stand_ins(&ids));
        let node = NodeLinks { masquerade: None, ..NodeLinks::clone(&new.node) };
        let [(before, lb_before, _), (after, lb_after, balanced)] = [old, new].map(|whole| {
            let mut table = NodeTable {
                networks: whole.table.networks.select(networks.iter().copied()),
                peers: whole.table.peers.select(peers.iter().copied()),
                services: whole.table.services.select(ids.iter().copied()),
                ..*whole.table
            };
            table.networks.iter_mut().for_each(|network| network.overlays.clear());
            // Multicast goes to the nodes of all services on its network.
            let has_multicast = table.networks.iter().any(|network| network.multicast_rate > 0);
            let part = Input { table: Arc::new(table), ..whole.clone() };
            let of_segments = match has_multicast {
                true => whole.balanced(),
                false => with_own_networks(&part.table, &whole.local),
            };
            let mut balanced = NodeTable::clone(&part.balanced());
            balanced.services.extend(stand_ins.iter().cloned());
            let local = whole.local.iter().filter(|(task, _)| containers.contains(task.as_str()));
            let local = local.map(|(task, endpoint)| (task.clone(), endpoint.clone())).collect();
            // A segment has containers of many services, so both tables get all segments.
            let segments = segments(&of_segments, &node, &whole.local);
            let lb = lb_table(&balanced, &node, &local);
            (part, LbTable { segments, ..lb }, balanced)
        });
        Some(Part { before, after, is_of_tasks, lb: [lb_before, lb_after], balanced })
    }

    /// Of the services with these networks, those that are in the part.
    pub(crate) fn routed(&self, networks: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let services = self.after.table.services.iter();
        services.filter_map(|s| Some((s.id.clone(), networks.get(&s.id)?.clone()))).collect()
    }
}

#[derive(Clone, Copy)]
struct Change<'a> {
    old: &'a Input,
    new: &'a Input,
    /// Of the new table.
    index: &'a Index,
}

impl<'a> Change<'a> {
    fn has_same_node(self) -> bool {
        let of = |Input { generation, table, node, address, exit_users, .. }: &'a Input| {
            let own = (table.overlay, table.data_path_port, table.no_relay, &table.networks);
            (*generation == 0, own, node, address, exit_users)
        };
        of(self.old) == of(self.new)
    }

    fn versions(self, id: &str) -> [Option<&'a TableService>; 2] {
        [self.old, self.new].map(|input| input.table.services.get(id))
    }

    /// Both versions of each.
    fn services(self, ids: &Ids<'a>) -> impl Iterator<Item = &'a TableService> {
        ids.iter().flat_map(move |id| self.versions(id)).flatten()
    }

    /// Both versions of each.
    fn endpoints(self, ids: &Ids<'a>) -> impl Iterator<Item = &'a LocalEndpoint> {
        ids.iter().flat_map(|id| [self.old.local.get(*id), self.new.local.get(*id)]).flatten()
    }

    fn differs_only_in_tasks(self, id: &str) -> bool {
        let rest = |s: &'a TableService| (&s.name, &s.options, &s.vips, &s.ports);
        let [old, new] = self.versions(id);
        old.map(rest) == new.map(rest)
    }

    /// The services that differ, or whose containers or nodes do. `None`: that may concern any other.
    fn changed_services(self, containers: &Ids<'a>, peers: &[&str]) -> Option<Ids<'a>> {
        let Change { old, new, index } = self;
        let mut ids = Ids::from_iter(old.table.services.changed(&new.table.services));
        let names_others =
            |s: &TableService| s.options.checks_callers() || s.options.canary.is_some();
        if !ids.iter().all(|id| self.differs_only_in_tasks(id))
            && (index.has(Key::HasPolicy)
                || index.has(Key::IsCanary)
                || self.services(&ids).any(names_others))
        {
            return None;
        }
        // Containers outside the table may bring networks, or compete for ports.
        let unknown = containers.iter().copied().filter(|id| !index.has(Key::Task(id))).collect();
        if self.endpoints(&unknown).any(|e| e.container.is_some() || !e.ports.is_empty()) {
            return None;
        }
        ids.extend(containers.iter().flat_map(|id| index.find(Key::Task(id))));
        let identity = |peer: &'a TablePeer| (&peer.public_key, peer.endpoint, peer.overlay);
        for id in peers {
            if old.table.peers.get(id).map(identity) != new.table.peers.get(id).map(identity) {
                if index.has(Key::IsDirect) {
                    return None;
                }
                ids.extend(index.find(Key::Node(id)));
            }
        }
        Some(ids)
    }

    /// Adds the services that share a name in DNS with these, or with a container's link. Their other
    /// names may be incomplete, but are the same on both sides.
    fn add_namesakes(self, ids: &mut Ids<'a>) {
        let has_names =
            |id| self.new.table.networks.get(id).is_some_and(|network| !network.ingress);
        let own = self.services(ids).flat_map(keys);
        let mut names =
            Vec::from_iter(own.filter(|key| matches!(key, Key::Dns(on, _) if has_names(*on))));
        for (network, link) in self.new.local.values().flat_map(links) {
            names.extend([&link.container, &link.alias].map(|name| Key::dns(network, name)));
        }
        for name in names {
            if let Key::Dns(_, name) = &name {
                for owner in service_parts(name) {
                    ids.extend(self.index.find(Key::Owns(owner)));
                }
            }
            ids.extend(self.index.find(name));
        }
    }

    /// The tasks of a canary or of a group's member are backends of other services, which may have
    /// further canaries.
    fn add_canaries_and_groups(self, ids: &mut Ids<'a>) {
        let mut open = Vec::from_iter(ids.iter().copied());
        while let Some(id) = open.pop() {
            let groups = self.versions(id).into_iter().flatten().filter_map(GroupId::of);
            let members = groups.flat_map(|group| self.index.find(Key::Group(group)));
            open.extend(members.filter(|id| ids.insert(id)));
            let Some(service) = self.new.table.services.get(id) else { continue };
            let of =
                service.options.canary.iter().flat_map(|canary| self.named(service, &canary.of));
            let canaries = self.index.find(Key::CanaryOf(service.name.clone()));
            open.extend(of.chain(canaries).filter(|id| ids.insert(id)));
        }
    }

    /// The services that a label of `by` may mean.
    fn named(self, by: &TableService, name: &str) -> Vec<&'a str> {
        by.options.candidates(name).flat_map(|name| self.index.find(Key::Name(&name))).collect()
    }

    /// The networks of these services, of the node's containers and of the routing mesh.
    fn networks(self, ids: &Ids<'a>) -> Ids<'a> {
        let of_service =
            |s: &'a TableService| s.tasks.iter().flat_map(|t| &t.networks).chain(&s.vips);
        let of_container =
            |e: &'a LocalEndpoint| e.children().iter().map(|c| &c.at).chain(&e.networks);
        let local = self.old.local.values().chain(self.new.local.values()).flat_map(of_container);
        let all = self.services(ids).flat_map(of_service).chain(local).map(|at| &*at.network_id);
        let ingress = self.new.table.networks.iter().find(|network| network.ingress);
        all.chain(ingress.map(|network| &*network.id)).collect()
    }

    /// Other services that the entries of these name: those in their policies, and those of the
    /// node's containers. One with a policy is among them, since any policy changes all entries. They
    /// have no addresses, and so no entries of their own.
    fn stand_ins(self, ids: &Ids<'a>) -> Vec<TableService> {
        let Change { new, index, .. } = self;
        let mut named = Ids::from_iter(index.find(Key::HasPolicy).next());
        named.extend(new.local.keys().flat_map(|task| index.find(Key::Task(task))));
        named.extend(index.find(Key::IsRun));
        for service in self.services(ids) {
            let limited = service.options.limited.iter().map(|entry| &entry.from);
            let admitted = service.options.allow_from.iter().flatten().chain(limited);
            for name in admitted {
                named.extend(self.named(service, name));
                let group = name.to_ascii_lowercase();
                named.extend(index.find(Key::Group(GroupId::named(service, &group))));
            }
        }
        let stand_in = |service: &TableService| {
            let here = service.tasks.iter().filter(|task| new.local.contains_key(&task.id));
            let allow_from = service.options.allow_from.as_ref().map(|_| Vec::new());
            TableService {
                id: service.id.clone(),
                name: service.name.clone(),
                vips: Vec::new(),
                ports: Vec::new(),
                options: ServiceOptions {
                    allow_from,
                    watches_callers: service.options.watches_callers,
                    // A policy may name it by its group.
                    checks: service.options.checks.clone(),
                    stack: service.options.stack.clone(),
                    run_of: service.options.run_of.clone(),
                    ..ServiceOptions::default()
                },
                tasks: here
                    .map(|task| TableTask { networks: Vec::new(), ..task.clone() })
                    .collect(),
            }
        };
        named.difference(ids).filter_map(|id| new.table.services.get(id)).map(stand_in).collect()
    }
}

/// Keys that only one map has, or whose values differ.
fn changed_keys<'a>(old: &'a Endpoints, new: &'a Endpoints) -> Ids<'a> {
    let changed = new.iter().filter(|(id, value)| old.get(*id) != Some(*value));
    let gone = old.iter().filter(|(id, _)| !new.contains_key(*id));
    changed.chain(gone).map(|(id, _)| id.as_str()).collect()
}
