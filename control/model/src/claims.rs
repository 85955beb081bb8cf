//! Indexes of what must be unique in a cluster: names, published ports, addresses.
use crate::{
    bugs::{self, Bug},
    dependency::{Dependency, DependencyKind, references},
    network_requests::requested_ports,
    objects::{NetAddresses, Network, Node, Service},
    task::{Task, TaskState},
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    net::Ipv4Addr,
};

/// A published port by IP protocol number and number.
pub type PortKey = (u8, u16);

/// Number of objects that hold an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AddressHolders {
    /// Services, tasks that may run, and single containers.
    pub living: u32,
    /// Ended tasks that are still in nodes' tables.
    pub ended: u32,
}

/// A service's claim on a port. The smallest claim gets the port: allocated ports come before
/// requested ones, then the older service wins.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Claim {
    only_requested: bool,
    created: Timestamp,
    service: String,
}

/// Depends on the objects alone, not on the order of their changes.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Claims {
    services: BTreeMap<String, String>,
    /// Names with capital letters, in small ones, with the service's id.
    capitalised: BTreeSet<(String, String)>,
    networks: BTreeMap<String, String>,
    /// Networks of the routing mesh; at most one.
    ingress: BTreeSet<String>,
    dependencies: BTreeMap<DependencyKind, BTreeMap<String, String>>,
    /// Services by the secrets and configs that they refer to.
    users: BTreeMap<(DependencyKind, String), BTreeSet<String>>,
    ports: BTreeMap<PortKey, BTreeSet<Claim>>,
    /// Addresses of services, tasks and single containers, by network.
    addresses: BTreeMap<String, BTreeMap<Ipv4Addr, AddressHolders>>,
    /// Addresses of nodes on the routing mesh's network.
    node_addresses: BTreeMap<Ipv4Addr, u32>,
    /// Nodes by their WireGuard key. Two nodes with one key are copies of one disk.
    wireguard_keys: BTreeMap<String, BTreeSet<String>>,
    /// Tasks without addresses.
    new_tasks: BTreeSet<String>,
    /// Ended tasks that still hold addresses, the oldest end first.
    ended_tasks: BTreeSet<(Timestamp, String)>,
    /// Nodes with the address of a manager.
    managers: BTreeSet<String>,
    /// Volumes, each with the nodes that claim it.
    volumes: BTreeSet<(String, String)>,
}

impl Claims {
    pub(crate) fn service_named(&self, name: &str) -> Option<&str> {
        self.services.get(name).map(String::as_str)
    }

    /// A service whose name differs from this one at most in the case of letters.
    pub(crate) fn service_with_dns_name(&self, name: &str) -> Option<&str> {
        let name = name.to_ascii_lowercase();
        let plain = self.services.get(&name).map(String::as_str);
        plain.or_else(|| {
            let (found, id) = self.capitalised.range((name.clone(), String::new())..).next()?;
            (*found == name).then_some(id.as_str())
        })
    }

    pub(crate) fn network_named(&self, name: &str) -> Option<&str> {
        self.networks.get(name).map(String::as_str)
    }

    pub(crate) fn ingress(&self) -> Option<&str> {
        self.ingress.first().map(String::as_str)
    }

    pub(crate) fn dependency_named(&self, kind: DependencyKind, name: &str) -> Option<&str> {
        self.dependencies.get(&kind)?.get(name).map(String::as_str)
    }

    pub(crate) fn users_of(&self, kind: DependencyKind, id: &str) -> Option<&BTreeSet<String>> {
        self.users.get(&(kind, id.to_owned()))
    }

    pub(crate) fn port_holder(&self, port: PortKey) -> Option<&str> {
        self.ports.get(&port)?.first().map(|claim| claim.service.as_str())
    }

    pub(crate) fn addresses(&self, network: &str) -> Option<&BTreeMap<Ipv4Addr, AddressHolders>> {
        self.addresses.get(network)
    }

    pub(crate) fn node_addresses(&self) -> &BTreeMap<Ipv4Addr, u32> {
        &self.node_addresses
    }

    pub(crate) fn nodes_with_key(&self, key: &str) -> Option<&BTreeSet<String>> {
        self.wireguard_keys.get(key)
    }

    /// Addresses in use by network, including networks that were removed.
    pub(crate) fn addresses_by_network(
        &self,
    ) -> &BTreeMap<String, BTreeMap<Ipv4Addr, AddressHolders>> {
        &self.addresses
    }

    fn update_manager(&mut self, old: Option<&Node>, new: Option<&Node>) {
        let manages = |node: &&Node| node.manager_addr.is_some();
        if let Some(old) = old.filter(manages) {
            self.managers.remove(&old.id);
        }
        if let Some(new) = new.filter(manages) {
            self.managers.insert(new.id.clone());
        }
    }

    pub(crate) fn new_tasks(&self) -> &BTreeSet<String> {
        &self.new_tasks
    }

    pub(crate) fn ended_tasks(&self) -> &BTreeSet<(Timestamp, String)> {
        &self.ended_tasks
    }

    pub(crate) fn managers(&self) -> &BTreeSet<String> {
        &self.managers
    }

    pub(crate) fn nodes_with_volume(&self, volume: &str) -> impl Iterator<Item = &str> + use<'_> {
        let first = (volume.to_owned(), String::new());
        let rest = self.volumes.range(&first..);
        rest.take_while(move |(name, _)| *name == first.0).map(|(_, node)| node.as_str())
    }

    pub(crate) fn volumes_with_prefix(&self, prefix: &str) -> impl Iterator<Item = &str> + use<'_> {
        let first = (prefix.to_owned(), String::new());
        let names = self.volumes.range(&first..).map(|(name, _)| name.as_str());
        names.take_while(move |name| name.starts_with(&first.0))
    }

    fn update_volumes(&mut self, old: Option<&Node>, new: Option<&Node>) {
        if old.map(|node| &node.volume_claims) == new.map(|node| &node.volume_claims) {
            return;
        }
        let keys = |node: &Node| -> Vec<(String, String)> {
            node.volume_claims.iter().map(|c| (c.volume.clone(), node.id.clone())).collect()
        };
        for key in old.into_iter().flat_map(keys) {
            self.volumes.remove(&key);
        }
        self.volumes.extend(new.into_iter().flat_map(keys));
    }

    pub(crate) fn update_node(&mut self, old: Option<&Node>, new: Option<&Node>) {
        self.update_volumes(old, new);
        self.update_key(old, new);
        self.update_manager(old, new);
        let (before, after) = (attached(old), attached(new));
        if before != after {
            before.iter().for_each(|address| self.release_address(address, false));
            after.iter().for_each(|address| self.take_address(address, false));
        }
        let address = |node: Option<&Node>| node.and_then(|n| n.overlay.address);
        let (old, new) = (address(old), address(new));
        if old == new {
            return;
        }
        if let Some(address) = old
            && let Entry::Occupied(mut held) = self.node_addresses.entry(address)
        {
            *held.get_mut() -= 1;
            if *held.get() == 0 {
                held.remove();
            }
        }
        if let Some(address) = new {
            *self.node_addresses.entry(address).or_default() += 1;
        }
    }

    fn update_key(&mut self, old: Option<&Node>, new: Option<&Node>) {
        let key = |node: Option<&Node>| {
            node.and_then(|n| Some((n.overlay.public_key.clone()?, n.id.clone())))
        };
        let (old, new) = (key(old), key(new));
        if old == new {
            return;
        }
        if let Some((key, id)) = old
            && let Entry::Occupied(mut nodes) = self.wireguard_keys.entry(key)
        {
            nodes.get_mut().remove(&id);
            if nodes.get().is_empty() {
                nodes.remove();
            }
        }
        if let Some((key, id)) = new {
            self.wireguard_keys.entry(key).or_default().insert(id);
        }
    }

    pub(crate) fn update_network(&mut self, old: Option<&Network>, new: Option<&Network>) {
        rename(&mut self.networks, old.map(|n| (n.name(), &n.id)), new.map(|n| (n.name(), &n.id)));
        if let Some(old) = old.filter(|n| n.ingress) {
            self.ingress.remove(&old.id);
        }
        if let Some(new) = new.filter(|n| n.ingress) {
            self.ingress.insert(new.id.clone());
        }
    }

    pub(crate) fn update_dependency(
        &mut self,
        kind: DependencyKind,
        old: Option<&Dependency>,
        new: Option<&Dependency>,
    ) {
        let names = self.dependencies.entry(kind).or_default();
        rename(names, old.map(|o| (o.name.as_str(), &o.id)), new.map(|o| (o.name.as_str(), &o.id)));
        // An empty map would make equal states differ.
        if names.is_empty() {
            self.dependencies.remove(&kind);
        }
    }

    fn update_users(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let (before, after) = (dependencies(old), dependencies(new));
        if let Some(service) = old {
            for key in before.difference(&after) {
                if let Entry::Occupied(mut users) = self.users.entry(key.clone()) {
                    users.get_mut().remove(&service.id);
                    if users.get().is_empty() {
                        users.remove();
                    }
                }
            }
        }
        if let Some(service) = new {
            for key in after.difference(&before) {
                self.users.entry(key.clone()).or_default().insert(service.id.clone());
            }
        }
    }

    pub(crate) fn update_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        rename(&mut self.services, old.map(|s| (s.name(), &s.id)), new.map(|s| (s.name(), &s.id)));
        let (before, after) = (capitalised(old), capitalised(new));
        if before != after {
            if let Some(name) = before {
                self.capitalised.remove(&name);
            }
            self.capitalised.extend(after);
        }
        self.update_users(old, new);
        let (before, after) = (port_claims(old), port_claims(new));
        if before != after {
            for (port, claim) in before {
                if let Entry::Occupied(mut claims) = self.ports.entry(port) {
                    claims.get_mut().remove(&claim);
                    if claims.get().is_empty() {
                        claims.remove();
                    }
                }
            }
            for (port, claim) in after {
                self.ports.entry(port).or_default().insert(claim);
            }
        }
        let (before, after) = (vips(old), vips(new));
        if before != after {
            before.iter().for_each(|vip| self.release_address(vip, false));
            after.iter().for_each(|vip| self.take_address(vip, false));
        }
    }

    pub(crate) fn update_task(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let is_new = |t: Option<&Task>| {
            t.is_some_and(|task| task.awaits_addresses() && task.desired <= TaskState::Running)
        };
        match (is_new(old), is_new(new), old.or(new)) {
            (true, false, Some(task)) => drop(self.new_tasks.remove(&task.id)),
            (false, true, Some(task)) => drop(self.new_tasks.insert(task.id.clone())),
            _ => {}
        }
        let ended =
            |t: Option<&Task>| t.and_then(|t| Some((t.ended_with_addresses()?, t.id.clone())));
        let (before, after) = (ended(old), ended(new));
        if before != after {
            if let Some(task) = before {
                self.ended_tasks.remove(&task);
            }
            self.ended_tasks.extend(after);
        }
        let (before, after) = (addresses_of(old), addresses_of(new));
        if before != after {
            before.0.iter().for_each(|address| self.release_address(address, before.1));
            after.0.iter().for_each(|address| self.take_address(address, after.1));
        }
    }

    fn take_address(&mut self, address: &NetAddresses, ended: bool) {
        let network = match self.addresses.get_mut(&address.network_id) {
            Some(network) => network,
            None => self.addresses.entry(address.network_id.clone()).or_default(),
        };
        let holders = network.entry(address.v4).or_default();
        *(if ended { &mut holders.ended } else { &mut holders.living }) += 1;
    }

    fn release_address(&mut self, address: &NetAddresses, ended: bool) {
        let Some(network) = self.addresses.get_mut(&address.network_id) else { return };
        let Some(holders) = network.get_mut(&address.v4) else { return };
        *(if ended { &mut holders.ended } else { &mut holders.living }) -= 1;
        if *holders == AddressHolders::default() {
            network.remove(&address.v4);
            if network.is_empty() {
                self.addresses.remove(&address.network_id);
            }
        }
    }
}

/// The entry of a service in [`Claims::capitalised`].
fn capitalised(service: Option<&Service>) -> Option<(String, String)> {
    let service = service.filter(|s| s.name().contains(|c: char| c.is_ascii_uppercase()))?;
    Some((service.name().to_ascii_lowercase(), service.id.clone()))
}

fn rename(
    names: &mut BTreeMap<String, String>,
    old: Option<(&str, &String)>,
    new: Option<(&str, &String)>,
) {
    if old == new {
        return;
    }
    if let Some((name, id)) = old
        && names.get(name) == Some(id)
    {
        names.remove(name);
    }
    if let Some((name, id)) = new {
        names.insert(name.to_owned(), id.clone());
    }
}

fn vips(service: Option<&Service>) -> Vec<&NetAddresses> {
    let endpoint = service.into_iter().flat_map(|service| &service.endpoint);
    endpoint.flat_map(|endpoint| endpoint.all_vips()).collect()
}

/// Addresses of a node's single containers.
fn attached(node: Option<&Node>) -> Vec<&NetAddresses> {
    let attachments = node.into_iter().flat_map(|node| &node.attachments);
    attachments.flat_map(|attachment| &attachment.networks).collect()
}

/// Addresses that a task holds, and whether it has ended.
fn addresses_of(task: Option<&Task>) -> (&[NetAddresses], bool) {
    let Some(task) = task else { return (&[], false) };
    let ended = task.status.state.is_terminal();
    if task.times.released.is_some()
        || bugs::active(Bug::ReuseAddress) && task.desired > TaskState::Running
        || bugs::active(Bug::ReuseBeforeRelease) && ended
    {
        return (&[], false);
    }
    (&task.networks, ended)
}

/// Secrets and configs that a service refers to.
fn dependencies(service: Option<&Service>) -> BTreeSet<(DependencyKind, String)> {
    let template = service.and_then(|s| s.spec.task_template.as_ref());
    let all = template.into_iter().flat_map(references);
    all.map(|(kind, id)| (kind, id.to_owned())).collect()
}

/// Allocated and requested ports. Requested ones count because a new service has no allocated ones
/// yet.
fn port_claims(service: Option<&Service>) -> BTreeMap<PortKey, Claim> {
    let Some(service) = service else { return BTreeMap::new() };
    let claim = |only_requested| Claim {
        only_requested,
        created: service.meta.created,
        service: service.id.clone(),
    };
    let asked = requested_ports(&service.spec).into_iter();
    let asked = asked.map(|w| ((w.protocol, w.published), claim(true)));
    let given = service.endpoint.iter().flat_map(|e| &e.ports);
    let given = given.map(|p| ((p.protocol, p.published), claim(false)));
    // For a port that is both, the later entry wins: allocated.
    asked.chain(given).filter(|((_, port), _)| *port != 0).collect()
}
