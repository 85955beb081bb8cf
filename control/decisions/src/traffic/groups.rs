//! Services that are balanced as one, because a database has a service for each member.
use shoal_model::{NodeTable, TableService, TableTask};
use std::collections::{BTreeMap, BTreeSet};

/// Includes the stack, so that no service can take the traffic of another stack's group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId<'a> {
    stack: Option<&'a str>,
    name: &'a str,
}

impl<'a> GroupId<'a> {
    /// The group of a member.
    pub fn of(service: &'a TableService) -> Option<GroupId<'a>> {
        Some(GroupId { stack: service.options.stack.as_deref(), name: service.options.group()? })
    }

    /// The group that a label of `by` means. `name` is in lower case.
    pub fn named(by: &'a TableService, name: &'a str) -> GroupId<'a> {
        GroupId { stack: by.options.stack.as_deref(), name }
    }

    pub(super) fn is_named_by(self, by: &TableService, name: &str) -> bool {
        self.stack == by.options.stack.as_deref() && self.name.eq_ignore_ascii_case(name)
    }
}

/// The services of a group, or one checked service that is in no group.
#[derive(Default)]
pub struct Pool<'a> {
    /// In the table's order.
    pub members: Vec<&'a TableService>,
}

impl<'a> Pool<'a> {
    /// The pools of all services with a readiness check.
    pub fn all(table: &'a NodeTable) -> Vec<Pool<'a>> {
        let checked = table.services.iter().filter(|service| service.options.is_checked);
        let alone = checked.filter(|service| service.options.group().is_none());
        let alone = alone.map(|service| Pool { members: vec![service] });
        alone.chain(groups(table).into_values()).collect()
    }

    /// The tasks of all members.
    pub fn tasks(&self) -> impl Iterator<Item = &'a TableTask> {
        self.members.iter().flat_map(|service| &service.tasks)
    }

    /// Whether only one task may pass. The strictest member decides.
    pub fn is_single(&self) -> bool {
        self.members.iter().any(|service| service.options.is_single())
    }
}

/// The groups of a table.
pub fn groups(table: &NodeTable) -> BTreeMap<GroupId<'_>, Pool<'_>> {
    let mut groups = BTreeMap::<GroupId<'_>, Pool<'_>>::new();
    for service in &table.services {
        if let Some(group) = GroupId::of(service) {
            groups.entry(group).or_default().members.push(service);
        }
    }
    groups
}

/// IDs of the checked services whose pool has such a task.
pub fn pooled_with(table: &NodeTable, is_wanted: impl Fn(&TableTask) -> bool) -> BTreeSet<String> {
    let pools = Pool::all(table).into_iter().filter(|pool| pool.tasks().any(&is_wanted));
    pools.flat_map(|pool| pool.members).map(|service| service.id.clone()).collect()
}
