//! Updates rows after changes of networks, nodes, services and tasks.
use super::{OwnRow, Tables, TaskEntry, decrement, versioned_rows::write};
use crate::assignment::{
    control_port, data_path_port, digest, drain_addr, host_names, is_announced, may_have_container,
    network, no_relay, other_endpoints, ports_and_options,
};
use crate::relays::{Reach, relays};
use crate::serving::is_backend;
use shoal_model::{
    ALL_NODES, ContainerAttachment, MemberRow, NetAddresses, NodeState, PeerRow, Row, RowKey,
    Service, ServiceRow, State, Task,
    bugs::{self, Bug},
    exits::Via,
    needs,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl Tables {
    pub(super) fn update_network(&mut self, state: &State, id: &str) {
        let present = state.network_of_tasks(id);
        let row = present.map(|of| Row::Network(network(state, of)));
        let known = self.networks.get(id).map(|n| &n.rows);
        let known = known.is_some_and(|s| s.version_of(&RowKey::Network(id.to_owned())).is_some());
        self.set_of_network(id, RowKey::Network(id.to_owned()), row.as_ref());
        if present.is_none() {
            let on_it = self.networks.get(id).into_iter().flat_map(|n| n.rows.all());
            let on_it: Vec<RowKey> = on_it.map(|(key, _)| key.clone()).collect();
            for key in on_it {
                self.set_of_network(id, key, None);
            }
        }
        self.remove_empty_network(id);
        self.update_published_services(state, id);
        if !known {
            return; // all its tasks are still to be processed
        }
        // Networks rarely change. Tasks that were not processed yet are skipped: a row made now
        // would stay if the task were removed before.
        let names_it = |task: &Task| {
            let mut attached = task.spec.networks.iter().flatten();
            attached.any(|attachment| attachment.target.as_deref() == Some(id))
        };
        let on_it = |task: &&Task| {
            (task.networks.iter().any(|at| at.network_id == id) || names_it(task))
                && self.tasks.contains_key(&task.id)
        };
        let on_it: Vec<&str> =
            state.tasks.values().filter(on_it).map(|task| task.id.as_str()).collect();
        for task in on_it {
            self.update_own_row(state, task);
        }
    }

    /// Updates the services with published ports on a network. Their rows contain the network's
    /// name. Services that were not processed yet are skipped.
    fn update_published_services(&mut self, state: &State, network: &str) {
        if self.services.is_empty() {
            return;
        }
        let is_here = |vip: &NetAddresses| vip.network_id == network;
        let publishes = |service: &&Service| {
            let endpoint = service.endpoint.as_ref();
            endpoint.is_some_and(|e| !e.ports.is_empty() && e.vips.iter().any(is_here))
        };
        for service in state.services.values().filter(publishes) {
            if self.services.contains_key(&service.id) {
                self.update_service_rows(state, &service.id);
            }
        }
    }

    /// The row of the routing mesh contains the subnets of all networks, and the trusted ones.
    pub(super) fn update_mesh_subnets(&mut self, state: &State) {
        let Some(mesh) = self.ingress.as_ref().and_then(|id| state.networks.get(id)) else {
            return;
        };
        let key = RowKey::Network(mesh.id.clone());
        if self.networks.get(&mesh.id).is_some_and(|n| n.rows.version_of(&key).is_some()) {
            self.set_of_network(&mesh.id, key, Some(&Row::Network(network(state, mesh))));
        }
    }

    /// Adds the node's tasks to `tasks` if they may have become backends, or ceased to be.
    pub(super) fn update_node(&mut self, state: &State, id: &str, tasks: &mut BTreeSet<String>) {
        let version = self.version;
        let present = state.nodes.get(id);
        let peer = present.and_then(|node| {
            Some(PeerRow {
                network_id: ALL_NODES.to_owned(),
                node_id: node.id.clone(),
                hostname: node.hostname().to_owned(),
                public_key: node.overlay.public_key.clone()?,
                endpoint: node.overlay.endpoint?,
                overlay: node.overlay.address?,
                accepts_aes: node.description.as_ref().is_some_and(|of_node| of_node.accepts_aes),
                drain_addr: drain_addr(node),
                other_endpoints: other_endpoints(state, node),
                control_port: control_port(node),
                no_relay: no_relay(node),
            })
        });
        if self.node(id).peer != peer {
            let of_node = self.node(id);
            of_node.peer = peer;
            let networks: Vec<String> = of_node.announced_on.keys().cloned().collect();
            self.update_peer_row(ALL_NODES, id);
            networks.iter().for_each(|network| self.update_peer_row(network, id));
        }
        let reach = present.and_then(Reach::of);
        if let Some(before) = std::mem::replace(&mut self.node(id).reach, reach) {
            decrement(&mut self.reaches, &before);
        }
        if let Some(reach) = reach {
            *self.reaches.entry(reach).or_default() += 1;
        }
        // The node's role or state may have changed.
        self.mark_node_affected(id);
        let row = present.map(|node| Row::Node {
            overlay: node.overlay.address,
            data_path_port: data_path_port(state, node),
            no_relay: no_relay(node),
        });
        let own = self.node(id);
        // A node without a key never had a session, and has no data plane.
        own.down = present.is_none_or(|node| {
            !crate::liveness::applies_tables(node) || node.overlay.public_key.is_none()
        });
        own.rows.put(version, RowKey::Node, row.as_ref().map(write));
        let silence = present.filter(|node| node.status.state == NodeState::Down).map(|n| n.grace);
        if std::mem::replace(&mut own.silence, silence) != silence {
            // Other tasks are still to be processed.
            let known = state.tasks_of_node(id).filter(|task| self.tasks.contains_key(&task.id));
            tasks.extend(known.map(|task| task.id.clone()));
        }
        let containers = present.map(|node| node.attachments.as_slice()).unwrap_or_default();
        self.update_containers(id, containers);
        self.remove_empty_node(id);
    }

    /// Call this after nodes were updated.
    pub(super) fn update_relays(&mut self, state: &State) {
        let now = relays(state, &self.reaches.keys().copied().collect());
        let before = std::mem::replace(&mut self.relays, now.clone());
        for id in before.union(&now) {
            let is_relay = now.contains(id);
            if let Some(own) = self.nodes.get_mut(id)
                && own.is_relay != is_relay
            {
                own.is_relay = is_relay;
                own.membership_version = self.version;
                self.mark_node_affected(id);
            }
            if let Some(ingress) = self.ingress.clone() {
                self.update_peer_row(&ingress, id);
            }
        }
    }

    /// Updates the rows of a node's single containers. Each has a service of its own, which makes
    /// its name known.
    fn update_containers(&mut self, node: &str, now: &[ContainerAttachment]) {
        if self.node(node).attachments == now {
            return;
        }
        let before = std::mem::replace(&mut self.node(node).attachments, now.to_vec());
        let by_id = |all: &[ContainerAttachment]| -> BTreeMap<String, ContainerAttachment> {
            all.iter().map(|container| (container.container.clone(), container.clone())).collect()
        };
        let (before, now) = (by_id(&before), by_id(now));
        let ids: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
        for id in ids {
            let (before, now) = (before.get(id), now.get(id));
            if before == now {
                continue;
            }
            let entry = |container: Option<&ContainerAttachment>| -> TaskEntry {
                let on = container.into_iter().flat_map(|container| &container.networks);
                let on: BTreeSet<String> = on.map(|at| at.network_id.clone()).collect();
                let on: Vec<String> = on.into_iter().collect();
                let reached = container.into_iter().flat_map(|proxy| &proxy.reaches);
                let joined: BTreeSet<&String> = on.iter().chain(reached).collect();
                let joined = joined.into_iter().cloned().collect();
                let node = container.map(|_| node.to_owned());
                TaskEntry { node, announced: on, joined, ..TaskEntry::default() }
            };
            let (old, new) = (entry(before), entry(now));
            let networks: BTreeSet<&String> = old.announced.iter().chain(&new.announced).collect();
            for network in networks {
                let at = now.and_then(|container| {
                    let at = container.networks.iter().find(|at| at.network_id == *network)?;
                    Some((container, at))
                });
                self.set_container(node, id, network, at);
            }
            self.count_announcements(&old, &new);
            self.count_joined(&old, &new);
        }
    }

    /// Sets or removes the rows of a single container on a network.
    fn set_container(
        &mut self,
        node: &str,
        id: &str,
        network: &str,
        at: Option<(&ContainerAttachment, &NetAddresses)>,
    ) {
        let service = at.map(|(container, _)| {
            Row::Service(ServiceRow {
                network_id: network.to_owned(),
                id: id.to_owned(),
                name: container.name.clone(),
                ports: Vec::new(),
                vip: None,
                options: container.options(),
            })
        });
        let member = at.map(|(container, at)| {
            Row::Member(MemberRow {
                service_id: id.to_owned(),
                id: id.to_owned(),
                name: container.name.clone(),
                host_names: Vec::new(),
                slot: 0,
                node_id: node.to_owned(),
                serving: true,
                ended: false,
                at: at.clone(),
            })
        });
        let key = RowKey::Service { network: network.to_owned(), service: id.to_owned() };
        self.set_on_network(network, key, service.as_ref());
        let key = RowKey::Member { network: network.to_owned(), task: id.to_owned() };
        self.set_on_network(network, key, member.as_ref());
        self.remove_empty_network(network);
    }

    /// Updates a node's row as a peer, on a network or among all nodes.
    fn update_peer_row(&mut self, network: &str, node: &str) {
        let of_all = network == ALL_NODES;
        let of_node = self.nodes.get(node);
        let is_ingress = self.ingress.as_deref() == Some(network);
        let of_node = of_node
            .filter(|n| of_all || is_ingress && n.is_relay || n.announced_on.contains_key(network));
        let peer = of_node.and_then(|n| n.peer.as_ref());
        let row = peer.map(|p| Row::Peer(PeerRow { network_id: network.to_owned(), ..p.clone() }));
        let key = RowKey::Peer { network: network.to_owned(), node: node.to_owned() };
        match of_all {
            true => self.set_of_network(network, key, row.as_ref()),
            false => self.set_on_network(network, key, row.as_ref()),
        }
        self.remove_empty_network(network);
    }

    pub(super) fn update_service(&mut self, state: &State, id: &str, tasks: &mut BTreeSet<String>) {
        let present = state.services.get(id);
        let of_tasks = present.map(|s| {
            let labels = s.spec.labels.clone().unwrap_or_default();
            (s.name().to_owned(), labels.into_iter().collect(), s.is_single())
        });
        if present.is_some_and(|service| Via::of(&service.spec).is_some()) {
            self.with_exit.insert(id.to_owned());
        } else {
            self.with_exit.remove(id);
        }
        let known = self.services.entry(id.to_owned()).or_default();
        if of_tasks.as_ref() != Some(&known.of_tasks) {
            known.of_tasks = of_tasks.unwrap_or_default();
            // Other tasks are still to be processed.
            let known = state.tasks_of_service(id).filter(|task| self.tasks.contains_key(&task.id));
            tasks.extend(known.map(|task| task.id.clone()));
        }
        self.update_service_rows(state, id);
    }

    /// Call this after nodes or floating IPs have changed.
    pub(super) fn update_exits(&mut self, state: &State) {
        for service in self.with_exit.clone() {
            self.update_service_rows(state, &service);
        }
    }

    /// Updates the rows of a service on all its networks.
    fn update_service_rows(&mut self, state: &State, id: &str) {
        let Some(known) = self.services.get(id) else { return };
        let present = state.services.get(id);
        let endpoint = present.and_then(|s| s.endpoint.as_ref());
        let vips = endpoint.map(|e| e.vips.as_slice()).unwrap_or_default();
        let ports = endpoint.map(|e| e.ports.as_slice()).unwrap_or_default();
        let mut on: BTreeSet<String> = BTreeSet::new();
        if present.is_some() {
            on.extend(vips.iter().map(|vip| vip.network_id.clone()));
            on.extend(known.members.keys().cloned());
            on.extend(self.ingress.clone().filter(|_| !ports.is_empty()));
        }
        let before = known.networks.clone();
        for network in before.union(&on) {
            let row = present.filter(|_| on.contains(network)).map(|service| {
                let (ports, options) = ports_and_options(state, service);
                Row::Service(ServiceRow {
                    network_id: network.clone(),
                    id: id.to_owned(),
                    name: service.name().to_owned(),
                    ports,
                    vip: vips.iter().find(|vip| vip.network_id == *network).cloned(),
                    options,
                })
            });
            let key = RowKey::Service { network: network.clone(), service: id.to_owned() };
            self.set_on_network(network, key, row.as_ref());
            self.remove_empty_network(network);
        }
        match self.services.get_mut(id) {
            Some(known) if present.is_some() || !known.members.is_empty() => known.networks = on,
            _ => drop(self.services.remove(id)),
        }
    }

    pub(super) fn update_task(&mut self, state: &State, id: &str) {
        let present = state.tasks.get(id);
        let before = self.tasks.get(id).cloned().unwrap_or_default();
        let now = present.map(task_entry).unwrap_or_default();
        self.update_member_rows(state, id, &before, &now);
        self.count_members(state, &before, &now);
        self.count_announcements(&before, &now);
        self.count_joined(&before, &now);
        self.count_needed(state, &before, &now);
        if before.node != now.node
            && let Some(node) = &before.node
        {
            let version = self.version;
            self.node(node).own_rows.set(version, RowKey::Task(id.to_owned()), None);
            self.mark_node_affected(node);
        }
        match present {
            Some(_) => drop(self.tasks.insert(id.to_owned(), now)),
            None => drop(self.tasks.remove(id)),
        }
        self.update_own_row(state, id);
        before.node.iter().for_each(|node| self.remove_empty_node(node));
    }

    fn update_member_rows(&mut self, state: &State, id: &str, before: &TaskEntry, now: &TaskEntry) {
        let present = state.tasks.get(id);
        let networks: BTreeSet<&String> = before.announced.iter().chain(&now.announced).collect();
        for network in networks {
            let at = present
                .filter(|_| now.announced.contains(network))
                .and_then(|task| task.addresses().find(|at| at.network_id == *network));
            let row = present.zip(at).map(|(task, at)| {
                Row::Member(MemberRow {
                    service_id: task.service_id.clone(),
                    id: task.id.clone(),
                    name: task.name.clone(),
                    host_names: host_names(task),
                    slot: task.slot,
                    node_id: task.node_id.clone().unwrap_or_default(),
                    serving: is_backend(state, task),
                    ended: task.status.state.is_terminal(),
                    at: at.clone(),
                })
            });
            let key = RowKey::Member { network: network.clone(), task: id.to_owned() };
            self.set_on_network(network, key, row.as_ref());
            self.remove_empty_network(network);
        }
    }

    /// Updates the number of a service's tasks on each network, and its rows if a network is added
    /// or removed.
    fn count_members(&mut self, state: &State, before: &TaskEntry, now: &TaskEntry) {
        let mut changed: BTreeSet<&String> = BTreeSet::new();
        for network in &now.announced {
            let service = self.services.entry(now.service.clone()).or_default();
            let count = service.members.entry(network.clone()).or_default();
            *count += 1;
            if *count == 1 {
                changed.insert(&now.service);
            }
        }
        for network in &before.announced {
            let Some(service) = self.services.get_mut(&before.service) else { continue };
            if decrement(&mut service.members, network) {
                changed.insert(&before.service);
            }
        }
        for service in changed {
            self.update_service_rows(state, service);
        }
    }

    /// Updates the number of a node's announced tasks on each network.
    fn count_announcements(&mut self, before: &TaskEntry, now: &TaskEntry) {
        if (&before.node, &before.announced) == (&now.node, &now.announced) {
            return;
        }
        // Additions come first, so that a peer is not removed in between.
        for (node, network) in
            now.node.iter().flat_map(|n| now.announced.iter().map(move |h| (n, h)))
        {
            let count = self.node(node).announced_on.entry(network.clone()).or_default();
            *count += 1;
            if *count == 1 {
                self.update_peer_row(network, node);
            }
        }
        let before = before.node.iter().flat_map(|n| before.announced.iter().map(move |h| (n, h)));
        for (node, network) in before {
            let announced_on = &mut self.node(node).announced_on;
            if decrement(announced_on, network) {
                self.update_peer_row(network, node);
            } else if bugs::active(Bug::RemoveSharedPeer) {
                let key = RowKey::Peer { network: network.clone(), node: node.clone() };
                self.set_on_network(network, key, None);
            }
        }
    }

    /// Updates the set of networks of a node.
    fn count_joined(&mut self, before: &TaskEntry, now: &TaskEntry) {
        let version = self.version;
        if let Some(node) = &now.node {
            for network in &now.joined {
                *self.node(node).joined.entry(network.clone()).or_default() += 1;
                if self.network(network).nodes.insert(node.clone()) {
                    self.node(node).membership_version = version;
                    self.mark_node_affected(node);
                }
            }
        }
        if let Some(node) = &before.node {
            for network in &before.joined {
                if decrement(&mut self.node(node).joined, network) {
                    self.node(node).membership_version = version;
                    self.network(network).nodes.remove(node);
                    self.mark_node_affected(node);
                    self.remove_empty_network(network);
                }
            }
        }
    }

    /// Updates the row that a task's own node gets.
    pub(super) fn update_own_row(&mut self, state: &State, id: &str) {
        let Some(task) = state.tasks.get(id).filter(|task| task.is_assigned()) else { return };
        let Some(node) = &task.node_id else { return };
        let row = OwnRow::Task { digest: digest(state, task), spec: Arc::clone(&task.spec) };
        let version = self.version;
        if self.node(node).own_rows.set(version, RowKey::Task(id.to_owned()), Some(row)) {
            self.mark_node_affected(node);
        }
    }
}

fn task_entry(task: &Task) -> TaskEntry {
    let networks = |really| -> Vec<String> {
        let all: BTreeSet<&String> =
            task.addresses().filter(|_| really).map(|at| &at.network_id).collect();
        all.into_iter().cloned().collect()
    };
    TaskEntry {
        service: task.service_id.clone(),
        node: task.node_id.clone().filter(|_| task.is_assigned()),
        announced: networks(is_announced(task)),
        joined: networks(may_have_container(task)),
        needs: needs(task).map(|(kind, id)| (kind, id.to_owned())).collect(),
    }
}
