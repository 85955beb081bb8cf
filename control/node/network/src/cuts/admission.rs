//! Looks a call up in the rules from which nodes fill their maps.
use super::{
    reach::Member,
    records::{Destination, MAX_PEERS, Port, Source, TCP},
};
use shoal_labels::{ALLOW_CLIENTS, ALLOW_FROM, ALLOW_TO, DENY_CLIENTS};
use shoal_model::{ClientPrefix, OUTSIDE, some_of};
use shoal_policy::ALL_PORTS;
use std::{collections::BTreeSet, net::SocketAddr};

/// From the best to the worst.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    Admitted,
    Unknown(Doubt),
    Rejected(Reason),
}

/// The texts name no service, because the client may be allowed to see only one end.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub(super) enum Reason {
    #[error("the service is removed")]
    Removed,
    #[error("the service is scaled to 0")]
    Stopped,
    #[error("they no longer share a network")]
    NoNetwork,
    #[error("{ALLOW_FROM} does not list the caller for this port")]
    NotListed,
    #[error("{ALLOW_FROM} does not list {OUTSIDE}")]
    NotPublic,
    #[error("{0} excludes the address")]
    ClientList(&'static str),
    #[error("the port is no longer published there")]
    Unpublished,
    #[error("{ALLOW_TO} does not list the destination")]
    NotAllowed,
    #[error("the service has only internal networks")]
    Confined,
    #[error("no route matches {0}")]
    NoRoute(String),
}

/// What the records cannot decide. Variants hold the rule, so that an unchanged one is not reported.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub(super) enum Doubt {
    #[error("{ALLOW_FROM} limits the methods or paths, which are not recorded")]
    Requests(BTreeSet<String>),
    #[error("the caller can no longer resolve {0}")]
    Names(String),
    #[error("{ALLOW_TO} allows the address only after a listed hostname resolves to it")]
    Hostname(String),
    #[error("the list changes, and a node reports only {MAX_PEERS} addresses")]
    TooMany(String),
    #[error("a host-mode port responds only on the nodes with a task")]
    HostMode,
    #[error("on the host's network, only the ports that a task opens itself respond")]
    HostNetwork,
    #[error("the client list or authentication of {0} changes")]
    Guard(String),
    #[error("{0}, and requests are not recorded by route")]
    SomeRoutes(Reason),
}

impl Verdict {
    /// Applies a further check to an admitted call.
    pub(super) fn or(self, check: impl FnOnce() -> Verdict) -> Verdict {
        if self == Verdict::Admitted { check() } else { self }
    }

    /// [`Verdict::Admitted`] unless the call fares worse than it does today.
    pub(super) fn compared_to(self, today: &Verdict) -> Verdict {
        let is_no_worse = match (&self, today) {
            (Verdict::Unknown(Doubt::Requests(next)), Verdict::Unknown(Doubt::Requests(known))) => {
                next.is_superset(known)
            }
            (_, Verdict::Rejected(_)) => true,
            (next, _) => next == today,
        };
        if is_no_worse { Verdict::Admitted } else { self }
    }
}

/// A call over a shared network.
pub(super) fn inside(caller: &Member, target: &Member, port: Port) -> Verdict {
    if !caller.networks.keys().any(|network| target.networks.contains_key(network)) {
        return Verdict::Rejected(Reason::NoNetwork);
    }
    if target.is_stopped {
        return Verdict::Rejected(Reason::Stopped);
    }
    let Some(policy) = &target.policy else { return Verdict::Admitted };
    let Some(id) = caller.key.in_policies() else { return Verdict::Rejected(Reason::NotListed) };
    let mut entries =
        policy.ports.iter().filter(|entry| entry.from == id && entry.port == port.number);
    if policy.services.contains(&id) || entries.clone().any(|entry| !entry.by_proxy) {
        return Verdict::Admitted;
    }
    if port.protocol != TCP || entries.next().is_none() {
        return Verdict::Rejected(Reason::NotListed);
    }
    let options = &target.options;
    let own = options.limited.iter().filter(|entry| {
        entry.port.is_none_or(|listed| listed == port.number)
            && options.candidates(&entry.from).any(|name| name == caller.name)
    });
    Verdict::Unknown(Doubt::Requests(own.map(ToString::to_string).collect()))
}

/// Takes the caller and the server in both states. No record has the name that the caller uses.
pub(super) fn lost_names(
    [caller, target]: [&Member; 2],
    [next_caller, next]: [&Member; 2],
) -> Verdict {
    let is_stand_in = target.options.canary.is_some() || target.options.group().is_some();
    let is_same_stack =
        caller.options.stack.is_some() && caller.options.stack == target.options.stack;
    // Another stack's aliases are not for this client's eyes.
    let is_foreign = !is_same_stack && target.networks == next.networks;
    let mut lost = &target.names_for(caller) - &next.names_for(next_caller);
    if is_same_stack {
        // Within a stack, services use the names of their file.
        lost.remove(&target.name);
    }
    match some_of(lost.iter()) {
        Some(_) if is_stand_in && next.key != target.key => Verdict::Admitted,
        Some(_) if is_foreign => Verdict::Unknown(Doubt::Names("one of its aliases".to_owned())),
        Some(names) => Verdict::Unknown(Doubt::Names(names)),
        None => Verdict::Admitted,
    }
}

/// A connection of the HTTP proxy.
pub(super) fn routed(target: &Member) -> Verdict {
    if target.policy.as_ref().is_some_and(|policy| !policy.outside) {
        Verdict::Rejected(Reason::NotPublic)
    } else if target.is_stopped && target.options.group().is_none() {
        Verdict::Rejected(Reason::Stopped)
    } else {
        Verdict::Admitted
    }
}

/// Sums up the verdicts on all routes to one service.
pub(super) fn of_sites(verdicts: Vec<Verdict>) -> Verdict {
    let are_all_cut = verdicts.iter().all(|verdict| matches!(verdict, Verdict::Rejected(_)));
    let lost = BTreeSet::from_iter(verdicts.iter().filter_map(|verdict| match verdict {
        Verdict::Rejected(Reason::NoRoute(site)) => Some(site),
        _ => None,
    }));
    let lost = some_of(lost.iter()).map(|sites| Verdict::Rejected(Reason::NoRoute(sites)));
    match lost.or(verdicts.into_iter().max()) {
        Some(Verdict::Rejected(reason)) if !are_all_cut => {
            Verdict::Unknown(Doubt::SomeRoutes(reason))
        }
        worst => worst.unwrap_or(Verdict::Admitted),
    }
}

/// A call to a published port.
pub(super) fn published(client: Source, owner: &Member, at: SocketAddr, protocol: u8) -> Verdict {
    if owner.is_on_host {
        return Verdict::Unknown(Doubt::HostNetwork);
    }
    let Some(port) = owner.port(at, protocol) else {
        return Verdict::Rejected(Reason::Unpublished);
    };
    if port.is_host_mode && owner.is_confined {
        return Verdict::Rejected(Reason::Confined);
    }
    let mode =
        if port.is_host_mode { Verdict::Unknown(Doubt::HostMode) } else { Verdict::Admitted };
    routed(owner).or(|| listed_client(client, owner)).or(|| mode)
}

fn listed_client(client: Source, owner: &Member) -> Verdict {
    let lists = &owner.options.clients;
    match client {
        Source::Client(address) => {
            let length = |prefix: &ClientPrefix| prefix.parts().1;
            let rules = lists.rules().filter(|(prefix, _)| {
                ClientPrefix::containing(address, length(prefix)) == Some(*prefix)
            });
            let Some((prefix, false)) = rules.max_by_key(|(prefix, _)| length(prefix)) else {
                return Verdict::Admitted;
            };
            let label = if lists.deny.contains(&prefix) { DENY_CLIENTS } else { ALLOW_CLIENTS };
            Verdict::Rejected(Reason::ClientList(label))
        }
        Source::OtherClients if !lists.is_open() => {
            Verdict::Unknown(Doubt::TooMany(format!("{lists:?}")))
        }
        _ => Verdict::Admitted,
    }
}

/// A call that leaves the cluster.
pub(super) fn outbound(caller: &Member, destination: &Destination, port: Port) -> Verdict {
    if caller.is_confined {
        return Verdict::Rejected(Reason::Confined);
    }
    let Some(policy) = caller.egress.as_ref().filter(|policy| !policy.watches) else {
        return Verdict::Admitted;
    };
    let list = &policy.allowed;
    let opens = |name: &String| {
        let ports = list.ports_of(name);
        ports.is_some_and(|ports| ports.contains(&port.number) || ports.contains(&ALL_PORTS))
    };
    let resolves = |name: &String| list.ports_of(name).is_some();
    let is_allowed = match destination {
        Destination::OwnHost(address) => list.has_address(*address, port.number),
        Destination::Address(address, names) if list.has_address(*address, port.number) => {
            names.is_empty() || names.iter().any(resolves)
        }
        Destination::Address(_, names) if names.is_empty() && list.has_names() => {
            return Verdict::Unknown(Doubt::Hostname(list.to_string()));
        }
        Destination::Address(_, names) => names.iter().any(opens),
        Destination::Name(name) => opens(name),
        Destination::Lookup(name) => resolves(name),
        Destination::Others => return Verdict::Unknown(Doubt::TooMany(list.to_string())),
    };
    if is_allowed { Verdict::Admitted } else { Verdict::Rejected(Reason::NotAllowed) }
}
