//! Services that are balanced as one, because a database has a service for each member. Pure.
//!
//! Every VIP and published port of a member leads to the ready tasks of the whole group. So the
//! group's name can resolve to all of its VIPs, and no DNS answer changes with the primary.
use crate::{checks::checked, services::admits_outside};
use shoal_lb::{BackendEntry, LbTable, VipEntry};
use shoal_model::{ClientPolicy, NodeTable, TableService, TableTask};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Includes the stack, so that no service can take the traffic of another stack's group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct GroupId<'a> {
    stack: Option<&'a str>,
    name: &'a str,
}

impl<'a> GroupId<'a> {
    pub(crate) fn of(service: &'a TableService) -> Option<GroupId<'a>> {
        Some(GroupId { stack: service.options.stack.as_deref(), name: service.options.group()? })
    }
}

/// The services of a group, or one checked service that is in no group.
#[derive(Default)]
pub(crate) struct Pool<'a> {
    pub(crate) members: Vec<&'a TableService>,
}

impl<'a> Pool<'a> {
    /// The pools of all services with a readiness check.
    pub(crate) fn all(table: &'a NodeTable) -> Vec<Pool<'a>> {
        let alone = checked(table).filter(|service| service.options.group().is_none());
        let alone = alone.map(|service| Pool { members: vec![service] });
        alone.chain(groups(table).into_values()).collect()
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = &'a TableTask> {
        self.members.iter().flat_map(|service| &service.tasks)
    }

    /// Whether only one task may pass. The strictest member decides.
    pub(crate) fn is_single(&self) -> bool {
        self.members.iter().flat_map(|service| &service.options.checks).any(|it| it.is_single)
    }
}

pub(crate) fn groups(table: &NodeTable) -> BTreeMap<GroupId<'_>, Pool<'_>> {
    let mut groups = BTreeMap::<GroupId<'_>, Pool<'_>>::new();
    for service in &table.services {
        if let Some(group) = GroupId::of(service) {
            groups.entry(group).or_default().members.push(service);
        }
    }
    groups
}

/// IDs of the checked services whose pool has such a task.
pub(crate) fn pooled_with(
    table: &NodeTable,
    is_wanted: impl Fn(&TableTask) -> bool,
) -> BTreeSet<String> {
    let pools = Pool::all(table).into_iter().filter(|pool| pool.tasks().any(&is_wanted));
    pools.flat_map(|pool| pool.members).map(|service| service.id.clone()).collect()
}

/// Gives each member the backends of its whole group. `ingress_tasks` has the keys of each
/// service's ready tasks.
pub(crate) fn share_backends(
    lb: &mut LbTable,
    table: &NodeTable,
    ingress_tasks: &BTreeMap<&str, Vec<u32>>,
) {
    // Each service has its own network in place of this one.
    let ingress = table.networks.iter().find(|network| network.ingress).map(|it| &it.id);
    for pool in groups(table).values() {
        let members = BTreeMap::from_iter(pool.members.iter().map(|it| (it.id.as_str(), *it)));
        let member = |vip: &VipEntry| {
            members.get(vip.service.as_str()).filter(|_| Some(&vip.network) != ingress)
        };
        share_by_name(&mut lb.vips, |vip| member(vip)?.options.group());
        share_by_name(&mut lb.second_vips, |vip| member(vip)?.options.second_name());
        let mut keys = BTreeMap::<&str, Arc<[u32]>>::new();
        for owner in &pool.members {
            let open = pool.members.iter().filter(|member| takes_clients_of(member, owner));
            let tasks = open.filter_map(|member| ingress_tasks.get(member.id.as_str()));
            keys.insert(&owner.id, tasks.flatten().copied().collect());
        }
        for port in &mut lb.ports {
            if let Some(keys) = keys.get(port.service.as_str()) {
                port.tasks = Arc::clone(keys);
            }
        }
    }
}

/// A published port enforces only its owner's rules, so a member must have no others.
fn takes_clients_of(member: &TableService, owner: &TableService) -> bool {
    let clients = &member.options.clients;
    admits_outside(member)
        && (*clients == ClientPolicy::default() || *clients == owner.options.clients)
}

/// What the VIPs in one DNS answer have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Answer<'a> {
    name: &'a str,
    network: String,
    is_ipv4: bool,
}

fn share_by_name<'a>(vips: &mut [VipEntry], name_of: impl Fn(&VipEntry) -> Option<&'a str>) {
    let mut answers = BTreeMap::<Answer<'_>, Vec<&mut VipEntry>>::new();
    for vip in vips {
        let Some(name) = name_of(vip) else { continue };
        let answer = Answer { name, network: vip.network.clone(), is_ipv4: vip.address.is_ipv4() };
        answers.entry(answer).or_default().push(vip);
    }
    for vips in answers.into_values() {
        let all: Vec<BackendEntry> = vips.iter().flat_map(|vip| &vip.backends).cloned().collect();
        vips.into_iter().for_each(|vip| vip.backends.clone_from(&all));
    }
}
