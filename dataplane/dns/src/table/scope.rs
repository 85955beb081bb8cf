//! Names that some containers find before the common names of their networks. Pure.
use super::{Entry, NameTable, NetworkNames, ServiceNames, TASK_TTL};
use crate::ports::PortRanges;
use std::net::IpAddr;

/// How the ids of scopes begin. The id of a network never does.
pub(super) const TASK: &str = "task:";
pub(super) const STACK: &str = "stack:";
const NO_STACK: &str = "no-stack:";

/// A group of containers with names of their own. A container is in a scope if the scope's id is in
/// its list of networks. It finds the scope's names only on its own networks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope<'a> {
    /// The task with this id.
    Task(&'a str),
    /// The tasks of the stack with this name.
    Stack(&'a str),
    /// The containers that are in no stack's scope. They need not list this one, and find only its
    /// wildcard aliases.
    NoStack,
}

impl Scope<'_> {
    /// Its id. The length keeps the name of a stack, which may be any text, apart from what follows.
    pub fn id(self) -> String {
        match self {
            Scope::Task(id) => format!("{TASK}{id}"),
            Scope::Stack(name) => format!("{STACK}{}:{name}", name.len()),
            Scope::NoStack => NO_STACK.to_owned(),
        }
    }
}

impl NameTable {
    /// Adds all names that a scope has on a network. As for common names, a service has precedence
    /// over a host name.
    pub fn add_scope<'s>(
        &mut self,
        scope: Scope<'_>,
        network: &str,
        services: impl IntoIterator<Item = ServiceNames<'s>>,
        hosts: impl IntoIterator<Item = (String, Vec<IpAddr>)>,
    ) {
        let Some(network) = self.networks.get_mut(network) else { return };
        let mut own = NetworkNames::default();
        services.into_iter().for_each(|service| own.add_service_names(service));
        for (name, addresses) in hosts {
            let entry = Entry { addresses, ttl: TASK_TTL, ports: PortRanges::default() };
            own.names.entry(name.to_ascii_lowercase()).or_insert(entry);
        }
        let scope = scope.id();
        network
            .scoped
            .extend(own.names.into_iter().map(|(name, entry)| (key(&scope, &name), entry)));
    }

    /// The entry of a name in a container's scope of one kind.
    pub(super) fn scoped_entry(
        &self,
        kind: &str,
        networks: &[String],
        name: &str,
    ) -> Option<(&NetworkNames, &Entry)> {
        let scope = networks.iter().find(|id| id.starts_with(kind))?;
        self.on(networks).filter(|network| !network.scoped.is_empty()).find_map(|network| {
            let find = |name: &str| network.scoped.get(&key(scope, name));
            Some((network, find(name).or_else(|| find(network.local_part(name)?))?))
        })
    }
}

/// The id of the scope whose wildcard aliases a container finds.
pub(super) fn of_wildcards(networks: &[String]) -> &str {
    networks.iter().find(|id| id.starts_with(STACK)).map_or(NO_STACK, String::as_str)
}

pub(super) fn key(scope: &str, name: &str) -> String {
    [scope, name].join("/")
}
