//! Resolves a frontend of a service into a [`Plan`]: who may connect, which tasks get the traffic, and
//! what happens when there are none. The load balancer's tables and both proxies are built from
//! plans, and `service explain` prints them. Pure.
mod groups;
mod ignored;
mod plan;
mod states;
mod summary;

pub use groups::{GroupId, Pool, groups, pooled_with};
pub use ignored::ignored_labels;
pub use plan::{Access, Backend, CanaryShare, Missing, Permit, Plan, StartingTasks, WhenEmpty};
pub use shoal_labels::FrontendKind;
pub use states::{Observations, ServiceStates, Silence, TaskStates, TrafficState};
pub use summary::describe;
pub(crate) use summary::summary;

use shoal_model::{NodeTable, OUTSIDE, TableService, TableTask, is_guest};
use std::collections::{BTreeMap, BTreeSet};

/// What only the node that balances the traffic knows.
pub trait Viewpoint {
    /// The states of the table's tasks.
    fn states(&self) -> &TaskStates<'_>;

    /// The IDs of the backends that get the traffic first.
    fn preferred(
        &self,
        service: &TableService,
        kind: FrontendKind,
        backends: &[Backend<'_>],
    ) -> BTreeSet<String>;
}

/// The services of a table, and how their labels refer to each other.
pub struct Resolver<'a> {
    /// Standalone containers have no rights by their names. Guests do, because managers name them.
    by_name: BTreeMap<&'a str, &'a TableService>,
    groups: BTreeMap<GroupId<'a>, Pool<'a>>,
    /// By the ID of the service whose traffic they share.
    canaries: BTreeMap<&'a str, Vec<CanaryShare<'a>>>,
    /// The jobs of `compose run`, by the full name of their service.
    runs: BTreeMap<&'a str, Vec<&'a TableService>>,
}

impl<'a> Resolver<'a> {
    /// Reads each service once.
    pub fn new(table: &'a NodeTable) -> Resolver<'a> {
        let named = table.services.iter().filter(|one| !one.is_container() || is_guest(&one.id));
        let mut resolver = Resolver {
            by_name: named.map(|service| (service.name.as_str(), service)).collect(),
            groups: groups(table),
            canaries: BTreeMap::new(),
            runs: BTreeMap::new(),
        };
        for service in &table.services {
            if let Some(origin) = &service.options.run_of
                && !service.is_container()
            {
                resolver.runs.entry(origin).or_default().push(service);
            }
            if let Some(canary) = &service.options.canary
                && let Some(main) = resolver.find(service, &canary.of)
                && main.id != service.id
            {
                let share = CanaryShare { service, canary };
                resolver.canaries.entry(&main.id).or_default().push(share);
            }
        }
        resolver
    }

    /// The service with this full name.
    pub fn named(&self, name: &str) -> Option<&'a TableService> {
        self.by_name.get(name).copied()
    }

    /// The service that a label of `by` names: first in its stack, then in the whole cluster.
    fn find(&self, by: &TableService, name: &str) -> Option<&'a TableService> {
        by.options.candidates(name).find_map(|name| self.named(&name))
    }

    /// The plan for one of a service's frontends.
    pub fn resolve(
        &self,
        service: &'a TableService,
        kind: FrontendKind,
        viewpoint: &dyn Viewpoint,
    ) -> Plan<'a> {
        let options = &service.options;
        let mut backends = Vec::new();
        let mut others = Vec::new();
        for member in self.members(service, kind) {
            for (task, state) in viewpoint.states().of(member).listed() {
                if is_backend(task, state, kind) {
                    backends.push(Backend { service: member, task });
                } else {
                    others.push((task, state));
                }
            }
        }
        let own = viewpoint.states().of(service);
        let is_avoided =
            |task: &&TableTask| own.is_silent(task) && !is_backend(task, own.state(task), kind);
        let when_empty = WhenEmpty {
            missing: missing(own, &backends, &others),
            wakes: options.wakes,
            wait_seconds: options.wait_seconds,
        };
        Plan {
            access: self.access(service),
            canaries: self.canaries(service, kind, backends.is_empty()),
            preferred: viewpoint.preferred(service, kind, &backends),
            affinity: options.affinity,
            starting: starting(service, own, kind),
            silent: service.tasks.iter().filter(is_avoided).collect(),
            backends,
            when_empty,
        }
    }

    /// Who may connect to a service. It is the same at all of its frontends.
    pub fn access(&self, service: &'a TableService) -> Access<'a> {
        let options = &service.options;
        let Some(names) = &options.allow_from else {
            return if options.watches_callers { Access::Watched } else { Access::Open };
        };
        let whole = names.iter().map(|name| (name, None));
        let limited = options.limited.iter().map(|entry| (&entry.from, Some(entry)));
        let mut callers = Vec::new();
        for (name, limit) in whole.chain(limited) {
            let mut named = self.callers_named(service, name);
            named.extend(self.runs_named(service, name, &named));
            callers.extend(named.into_iter().map(|caller| Permit { caller, limit }));
        }
        Access::Listed { callers, outside: options.admits_outside() }
    }

    /// A policy's entry names a service, or else a group of the policy's own stack.
    fn callers_named(&self, by: &'a TableService, name: &str) -> Vec<&'a TableService> {
        if let Some(service) = self.find(by, name) {
            return vec![service];
        }
        let group =
            self.groups.iter().find(|(group, _)| name != OUTSIDE && group.is_named_by(by, name));
        group.map_or_else(Vec::new, |(_, pool)| pool.members.clone())
    }

    /// The runs of the services that an entry names. A step such as a migration may only have runs.
    fn runs_named(
        &self,
        by: &TableService,
        name: &str,
        found: &[&TableService],
    ) -> Vec<&'a TableService> {
        if self.runs.is_empty() || name == OUTSIDE {
            return Vec::new();
        }
        let mut origins = Vec::from_iter(found.iter().map(|service| service.name.clone()));
        if origins.is_empty() {
            origins.extend(by.options.candidates(name));
        }
        let runs = origins.iter().filter_map(|origin| self.runs.get(origin.as_str()));
        runs.flatten().copied().collect()
    }

    /// The service's whole group, or only the service.
    fn pool(&self, service: &'a TableService) -> Vec<&'a TableService> {
        match GroupId::of(service).and_then(|group| self.groups.get(&group)) {
            Some(pool) => pool.members.clone(),
            None => vec![service],
        }
    }

    /// The services whose tasks are behind the frontend, apart from canaries. Every VIP of a group
    /// has all members, so no DNS answer changes with the primary.
    fn members(&self, service: &'a TableService, kind: FrontendKind) -> Vec<&'a TableService> {
        let mut members = self.pool(service);
        members.retain(|member| {
            member.id == service.id
                || match kind {
                    FrontendKind::Vip => true,
                    FrontendKind::SecondName => {
                        member.options.second_name() == service.options.second_name()
                    }
                    FrontendKind::PublishedPort => takes_clients_of(member, service),
                    FrontendKind::TaskAddress
                    | FrontendKind::HostPort
                    | FrontendKind::MeshPort
                    | FrontendKind::Route => false,
                }
        });
        members
    }

    fn canaries(
        &self,
        service: &'a TableService,
        kind: FrontendKind,
        is_empty: bool,
    ) -> Vec<CanaryShare<'a>> {
        if self.canaries.is_empty() {
            return Vec::new();
        }
        // A canary's tasks would be further primaries.
        if self.pool(service).iter().any(|member| member.options.is_single()) {
            return Vec::new();
        }
        let members = self.members(service, kind);
        let of_members = members.iter().filter_map(|member| self.canaries.get(member.id.as_str()));
        let mut shares: Vec<CanaryShare<'a>> = of_members.flatten().copied().collect();
        // The load balancer gives the share of a service without tasks to its canaries, and then no
        // connection would wait for the service and wake it.
        let sleeps = is_empty && service.options.wakes && service.options.wait_seconds.is_some();
        let has_share =
            shares.iter().map(|share| u32::from(share.canary.weight)).sum::<u32>() < 100;
        let must_wake = sleeps && has_share;
        shares.retain(|share| match kind {
            FrontendKind::Vip => !must_wake,
            FrontendKind::PublishedPort => !must_wake && takes_clients_of(share.service, service),
            FrontendKind::MeshPort => true,
            FrontendKind::Route => share.service.options.admits_outside(),
            FrontendKind::SecondName | FrontendKind::TaskAddress | FrontendKind::HostPort => false,
        });
        shares
    }
}

/// The tasks that callers in the service's stack get while there is no backend.
fn starting<'a>(
    service: &'a TableService,
    states: ServiceStates<'a, '_>,
    kind: FrontendKind,
) -> StartingTasks<'a> {
    let tasks = match kind {
        FrontendKind::Vip if states.offers_starting_tasks() => {
            states.with_state(TrafficState::Starting).collect()
        }
        FrontendKind::TaskAddress => states.unready_members(),
        _ => Vec::new(),
    };
    StartingTasks {
        networks: &service.options.stack_networks,
        backends: tasks.into_iter().map(|task| Backend { service, task }).collect(),
    }
}

/// Whether a task runs, and its readiness checks let it serve at this kind of frontend.
fn is_backend(task: &TableTask, state: TrafficState, kind: FrontendKind) -> bool {
    if !matches!(state, TrafficState::Serving | TrafficState::Withdrawn) {
        return false;
    }
    match kind {
        FrontendKind::TaskAddress => true,
        FrontendKind::SecondName => task.admission.serves_second_name,
        FrontendKind::Vip
        | FrontendKind::PublishedPort
        | FrontendKind::HostPort
        | FrontendKind::MeshPort
        | FrontendKind::Route => state == TrafficState::Serving,
    }
}

/// A published port enforces only its owner's rules, so another service must have no further ones.
fn takes_clients_of(other: &TableService, owner: &TableService) -> bool {
    let clients = &other.options.clients;
    other.options.admits_outside() && (clients.is_open() || *clients == owner.options.clients)
}

/// Why the `others` are no backends.
fn missing(
    own: ServiceStates<'_, '_>,
    backends: &[Backend<'_>],
    others: &[(&TableTask, TrafficState)],
) -> Missing {
    if others.is_empty() {
        return Missing::None;
    }
    // A serving task is no backend of a second name whose check it fails.
    let runs = |state| matches!(state, TrafficState::Serving | TrafficState::Withdrawn);
    let has_withdrawn = others.iter().any(|(_, state)| runs(*state));
    let has_changing = others.iter().any(|(task, state)| !task.ended && !runs(*state));
    if has_withdrawn && !has_changing {
        Missing::Withdrawn
    } else {
        Missing::Changing { has_successor: backends.is_empty() && has_successor(own) }
    }
}

/// Whether a slot has two tasks that have not ended. The slots of a global service are its nodes.
fn has_successor(own: ServiceStates<'_, '_>) -> bool {
    let mut slots = BTreeSet::new();
    let mut living = own.tasks().filter(|task| !task.ended);
    living.any(|task| !slots.insert((task.slot, (task.slot == 0).then_some(&task.node_id))))
}
