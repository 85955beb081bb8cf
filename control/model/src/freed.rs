//! Addresses and subnets that are free again, with their last owners.
//!
//! Clients cache addresses, so the allocator returns a VIP to its service, and keeps other freed
//! addresses from other services for a while. Each manager derives this table from the transactions
//! that it applies. No transaction is refused because of it, so a manager without it still agrees
//! with the others on every object.
use crate::{
    objects::{NetAddresses, Network, Node, Service},
    task::Task,
    time::Timestamp,
};
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

/// How long a client may still use a freed address: a TTL of at most 10 s, and 5 s for the change to
/// reach every node's name server.
pub const ADDRESS_CACHE_TIME: Duration = Duration::from_secs(15);

/// Remembered VIPs, and also remembered addresses of containers. Beyond that the oldest quarter is
/// forgotten, but never an address that may be cached.
const MAX_ADDRESSES: usize = 8_192;

/// Remembered subnets. Beyond that the oldest is forgotten. Other networks avoid these subnets, so a
/// larger number would spread networks over more of the pool.
const MAX_SUBNETS: usize = 128;

/// What an address leads to. Names are in lower case, as in DNS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AddressOwner {
    /// The VIP of the service with this name.
    Vip(String),
    /// The VIP of that service's second name.
    SecondVip(String),
    /// The VIP that this service has for its group.
    GroupVip(String),
    /// Any task of that service.
    Task(String),
    /// The standalone container with this name.
    Container(String),
    /// A node. No name leads to its address.
    Node,
}

impl AddressOwner {
    /// The owner of a service's own VIPs.
    pub fn vip(service: &Service) -> AddressOwner {
        AddressOwner::Vip(service.name().to_ascii_lowercase())
    }

    /// The owner of the VIPs of a service's second name.
    pub fn second_vip(service: &Service) -> AddressOwner {
        AddressOwner::SecondVip(service.name().to_ascii_lowercase())
    }

    /// The owner of the VIPs that a member has for its group.
    pub fn group_vip(service: &Service) -> AddressOwner {
        AddressOwner::GroupVip(service.name().to_ascii_lowercase())
    }

    /// The owner of a task's addresses. Its service may be gone, so this reads `SERVICE.SLOT.ID`.
    pub fn task(task: &Task) -> AddressOwner {
        let service = task.name.rsplitn(3, '.').last().unwrap_or(&task.name);
        AddressOwner::Task(service.to_ascii_lowercase())
    }

    /// The owner of a standalone container's addresses.
    pub fn container(name: &str) -> AddressOwner {
        AddressOwner::Container(name.to_ascii_lowercase())
    }

    /// Whether the address is a virtual one.
    pub fn is_vip(&self) -> bool {
        matches!(self, Self::Vip(_) | Self::SecondVip(_) | Self::GroupVip(_))
    }
}

/// An address that nothing has taken since it was freed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FreedAddress {
    /// Its last owner.
    pub owner: AddressOwner,
    /// When it was freed.
    pub at: Timestamp,
}

impl FreedAddress {
    /// From this time on, no client that respects the TTL uses the address.
    pub fn cached_until(&self) -> Timestamp {
        self.at.after(ADDRESS_CACHE_TIME)
    }
}

/// The subnets of a removed network that had VIPs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FreedSubnets {
    /// Its IPv4 subnet.
    pub v4: Ipv4Network,
    /// Its IPv6 subnet, if it had one.
    pub v6: Option<Ipv6Network>,
    at: Timestamp,
}

type Addresses = BTreeMap<IpAddr, FreedAddress>;

/// Freed addresses and subnets.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Freed {
    /// Separate, so that restarting tasks do not displace them.
    vips: Addresses,
    containers: Addresses,
    /// By the network's name in lower case.
    subnets: BTreeMap<String, FreedSubnets>,
}

/// An address that an object holds.
#[derive(PartialEq)]
struct Held<'a> {
    at: &'a NetAddresses,
    owner: AddressOwner,
}

impl Freed {
    /// `None` if the address is in use, was never used, or is forgotten.
    pub fn address(&self, address: IpAddr) -> Option<&FreedAddress> {
        self.vips.get(&address).or_else(|| self.containers.get(&address))
    }

    /// The former VIPs in a subnet.
    pub fn vips_in(&self, subnet: IpNetwork) -> impl Iterator<Item = (&IpAddr, &FreedAddress)> {
        self.vips.range(subnet.network()..=subnet.broadcast())
    }

    /// The subnets that a network with this name had.
    pub fn subnets_of(&self, network: &str) -> Option<&FreedSubnets> {
        self.subnets.get(&network.to_ascii_lowercase())
    }

    /// The subnets of all remembered networks.
    pub fn subnets(&self) -> impl Iterator<Item = &FreedSubnets> {
        self.subnets.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.vips.is_empty() && self.containers.is_empty() && self.subnets.is_empty()
    }

    pub(crate) fn update_service(
        &mut self,
        old: Option<&Service>,
        new: Option<&Service>,
        now: Timestamp,
    ) {
        self.replace(of_service(old), of_service(new), now);
    }

    pub(crate) fn update_node(&mut self, old: Option<&Node>, new: Option<&Node>, now: Timestamp) {
        if old.map(|node| &node.attachments) != new.map(|node| &node.attachments) {
            self.replace(of_containers(old), of_containers(new), now);
        }
    }

    pub(crate) fn update_task(&mut self, old: Option<&Task>, new: Option<&Task>, now: Timestamp) {
        // Most changes of a task concern its status.
        if unreleased(old) != unreleased(new) {
            self.replace(of_task(old), of_task(new), now);
        }
    }

    /// Forgets the network's former subnets, and those that it has taken from others.
    pub(crate) fn add_network(&mut self, network: &Network) {
        self.subnets.remove(&network.name().to_ascii_lowercase());
        self.subnets.retain(|_, former| !former.v4.overlaps(network.subnet));
    }

    pub(crate) fn remove_network(&mut self, network: &Network, now: Timestamp) {
        if network.ingress || self.vips_in(network.subnet.into()).next().is_none() {
            return;
        }
        let subnets = FreedSubnets { v4: network.subnet, v6: network.subnet6, at: now };
        self.subnets.insert(network.name().to_ascii_lowercase(), subnets);
        if self.subnets.len() > MAX_SUBNETS
            && let Some((oldest, _)) = self.subnets.iter().min_by_key(|(_, former)| former.at)
        {
            self.subnets.remove(&oldest.clone());
        }
    }

    /// Call this once for each transaction.
    pub(crate) fn forget_oldest(&mut self, now: Timestamp) {
        forget_oldest(&mut self.vips, now);
        forget_oldest(&mut self.containers, now);
    }

    fn replace(&mut self, before: Vec<Held<'_>>, after: Vec<Held<'_>>, now: Timestamp) {
        if before == after {
            return;
        }
        for Held { at, owner } in before {
            let table = if owner.is_vip() { &mut self.vips } else { &mut self.containers };
            for address in both_families(at) {
                table.insert(address, FreedAddress { owner: owner.clone(), at: now });
            }
        }
        for address in after.iter().flat_map(|held| both_families(held.at)) {
            self.vips.remove(&address);
            self.containers.remove(&address);
        }
    }
}

fn forget_oldest(addresses: &mut Addresses, now: Timestamp) {
    if addresses.len() <= MAX_ADDRESSES {
        return;
    }
    let excess = addresses.len() - MAX_ADDRESSES / 4 * 3;
    let uncached = addresses.iter().filter(|(_, freed)| freed.cached_until() <= now);
    let mut oldest = Vec::from_iter(uncached.map(|(address, freed)| (freed.at, *address)));
    oldest.sort_unstable();
    for (_, address) in oldest.into_iter().take(excess) {
        addresses.remove(&address);
    }
}

fn both_families(at: &NetAddresses) -> impl Iterator<Item = IpAddr> + use<> {
    std::iter::once(IpAddr::V4(at.v4)).chain(at.v6.map(IpAddr::V6))
}

fn of_service(service: Option<&Service>) -> Vec<Held<'_>> {
    let Some(service) = service else { return Vec::new() };
    let Some(endpoint) = &service.endpoint else { return Vec::new() };
    let own = held(&endpoint.vips, AddressOwner::vip(service));
    let second = held(&endpoint.second_vips, AddressOwner::second_vip(service));
    let group = held(&endpoint.group_vips, AddressOwner::group_vip(service));
    own.chain(second).chain(group).collect()
}

fn of_containers(node: Option<&Node>) -> Vec<Held<'_>> {
    let containers = node.into_iter().flat_map(|node| &node.attachments);
    containers
        .flat_map(|container| held(&container.networks, AddressOwner::container(&container.name)))
        .collect()
}

fn of_task(task: Option<&Task>) -> Vec<Held<'_>> {
    let Some(task) = task else { return Vec::new() };
    held(unreleased(Some(task)), AddressOwner::task(task)).collect()
}

fn unreleased(task: Option<&Task>) -> &[NetAddresses] {
    match task {
        Some(task) if task.times.released.is_none() => &task.networks,
        _ => &[],
    }
}

fn held(addresses: &[NetAddresses], owner: AddressOwner) -> impl Iterator<Item = Held<'_>> {
    addresses.iter().map(move |at| Held { at, owner: owner.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docker::NetworkCreateRequest;
    use std::net::Ipv4Addr;

    fn address(number: usize) -> Ipv4Addr {
        Ipv4Addr::from_bits(0x0a00_0000 + u32::try_from(number).unwrap())
    }

    fn free(freed: &mut Freed, v4: Ipv4Addr, owner: AddressOwner, now: Timestamp) {
        let at = NetAddresses { network_id: "app".into(), v4, v6: None, aliases: Vec::new() };
        freed.replace(vec![Held { at: &at, owner }], Vec::new(), now);
    }

    #[test]
    fn a_full_table_forgets_the_oldest_addresses_of_tasks_but_no_cached_one_and_no_vip() {
        let mut freed = Freed::default();
        free(&mut freed, address(0), AddressOwner::Vip("web".into()), Timestamp(0));
        let last = MAX_ADDRESSES + 1;
        for number in 1..=last {
            let now = Timestamp(i64::try_from(number).unwrap());
            free(&mut freed, address(number), AddressOwner::Task("job".into()), now);
        }
        freed.forget_oldest(Timestamp(0).after(ADDRESS_CACHE_TIME));
        assert_eq!(freed.containers.len(), last);
        freed.forget_oldest(Timestamp(0).after(ADDRESS_CACHE_TIME * 2));
        assert!(freed.containers.len() < MAX_ADDRESSES);
        let is_known = |number| freed.address(address(number).into()).is_some();
        assert_eq!([0, 1, last].map(is_known), [true, false, true]);
    }

    #[test]
    fn only_the_newest_subnets_are_remembered() {
        let mut freed = Freed::default();
        for number in 0..=MAX_SUBNETS {
            let now = Timestamp(i64::try_from(number).unwrap());
            free(&mut freed, address(number * 256 + 2), AddressOwner::Vip("web".into()), now);
            let network = Network {
                id: number.to_string(),
                meta: Default::default(),
                spec: NetworkCreateRequest { name: format!("net{number}"), ..Default::default() },
                ingress: false,
                subnet: Ipv4Network::new(address(number * 256), 24).unwrap(),
                subnet6: None,
            };
            freed.remove_network(&network, now);
        }
        assert_eq!(freed.subnets().count(), MAX_SUBNETS);
        assert_eq!(freed.subnets_of("net0"), None);
        assert_eq!(freed.subnets_of("NET1").unwrap().v4.network(), address(256));
    }
}
