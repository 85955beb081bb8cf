//! Finds the services that a service should be near.
//!
//! Data cannot move, so it decides first: a service belongs with its **anchors**, the services with
//! data that are fewest calls away. Those that it calls come before those that call it. Its direct
//! callees break ties, and decide alone if there is no anchor.
use super::preference::{SitePreference, SiteSet};
use crate::volumes::{claim_of_service, is_tied, owned_by_slot};
use shoal_model::{IdKey, Service, SiteId, State};
use std::collections::BTreeMap;

/// Services that one search visits. It ignores the rest.
const MAX_VISITED: usize = 64;

/// Answers for one state. Each service is read once, when it is first needed.
pub(crate) struct Affinity<'a> {
    state: &'a State,
    /// By name.
    partners: BTreeMap<IdKey, Partner>,
    /// The sites that services were given since, by name.
    placed: BTreeMap<IdKey, SiteSet>,
    /// Not yet in `placed`, since often no search follows.
    just_placed: Vec<Placed>,
}

struct Placed {
    service_id: IdKey,
    site: SiteId,
}

/// What a service means to the services that it calls or that call it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Partner {
    /// Empty if it draws no task anywhere.
    pub(crate) sites: SiteSet,
    pub(crate) has_data: bool,
    /// Whether it does not follow its own partners, so that a search must not go through it.
    ends_search: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Callees,
    Both,
}

impl<'a> Affinity<'a> {
    pub(crate) fn of(state: &'a State) -> Affinity<'a> {
        Affinity {
            state,
            partners: BTreeMap::new(),
            placed: BTreeMap::new(),
            just_placed: Vec::new(),
        }
    }

    /// Notes that a task of the service with this id was given a site, so that others follow it.
    pub(crate) fn place(&mut self, service: &str, site: SiteId) {
        self.just_placed.push(Placed { service_id: service.into(), site });
    }

    /// Where a new task belongs. `None` if all sites are alike.
    pub(crate) fn for_new_task(&mut self, service: &Service) -> Option<SitePreference> {
        let name = self.name_if_drawn(service)?;
        let direction = direction(service);
        let anchors = self.anchors(&name, direction);
        let mut others = self.followed_callees(&name);
        if anchors.is_empty() && others.is_empty() {
            // A running task is not moved for this reason, since both ends might move at once.
            others = self.search(&name, direction, |_| true);
        }
        let preference = SitePreference::by_partners(&anchors, &others)?;
        Some(preference.with_fallbacks(self.state.sites()))
    }

    /// Where running tasks belong. Following this ends, whatever other services do.
    pub(crate) fn for_running_tasks(&mut self, service: &Service) -> Option<SitePreference> {
        let name = self.name_if_drawn(service)?;
        let anchors = self.anchors(&name, direction(service));
        SitePreference::by_partners(&anchors, &self.followed_callees(&name))
    }

    /// The service of this name, which need not exist.
    pub(crate) fn partner(&mut self, name: &IdKey) -> Partner {
        let state = self.state;
        for Placed { service_id, site } in self.just_placed.drain(..) {
            let service = state.services.get(service_id.as_str());
            if let Some(service) = service.filter(|service| !stays_spread(state, service)) {
                self.placed.entry(service.name().into()).or_default().insert(site);
            }
        }
        let mut partner = *self.partners.entry(name.clone()).or_insert_with(|| {
            match state.service_named(name.as_str()) {
                Some(service) => Partner::of(state, service),
                None => Partner::default(),
            }
        });
        if let Some(placed) = self.placed.get(name) {
            partner.sites = partner.sites.union(*placed);
        }
        partner
    }

    /// A job of `compose run` makes its service's calls.
    fn name_if_drawn(&self, service: &Service) -> Option<IdKey> {
        let is_drawn = self.state.sites().are_several() && !stays_spread(self.state, service);
        is_drawn.then(|| service.claimant().into())
    }

    fn anchors(&mut self, name: &IdKey, direction: Direction) -> Vec<SiteSet> {
        let called = self.search(name, Direction::Callees, |partner| partner.has_data);
        if called.is_empty() && direction == Direction::Both {
            return self.search(name, direction, |partner| partner.has_data);
        }
        called
    }

    /// In a circle of calls, services would chase each other for ever. So there a service follows
    /// only callees whose names come before its own.
    fn followed_callees(&mut self, name: &IdKey) -> Vec<SiteSet> {
        let mut followed = Vec::new();
        for callee in self.state.call_graph().callees(name).take(MAX_VISITED) {
            let sites = self.partner(callee).sites;
            if !sites.is_empty() && (callee < name || !self.leads_to(callee, name)) {
                followed.push(sites);
            }
        }
        followed
    }

    fn leads_to(&self, caller: &IdKey, callee: &IdKey) -> bool {
        let graph = self.state.call_graph();
        let mut visited = Vec::from_iter(graph.callees(caller).take(MAX_VISITED));
        let mut next = 0;
        while let Some(name) = visited.get(next).copied() {
            if name == callee {
                return true;
            }
            for other in graph.callees(name).take(MAX_VISITED) {
                if visited.len() < MAX_VISITED && !visited.contains(&other) {
                    visited.push(other);
                }
            }
            next += 1;
        }
        false
    }

    /// The sites of the wanted services that are fewest calls away.
    fn search(
        &mut self,
        start: &IdKey,
        direction: Direction,
        is_wanted: impl Fn(Partner) -> bool,
    ) -> Vec<SiteSet> {
        let graph = self.state.call_graph();
        let mut visited: Vec<&IdKey> = Vec::new();
        let mut level = vec![start];
        let mut found = Vec::new();
        while found.is_empty() && !level.is_empty() {
            for name in std::mem::take(&mut level) {
                let callers = (direction == Direction::Both).then(|| graph.callers(name));
                for other in graph.callees(name).chain(callers.into_iter().flatten()) {
                    if visited.len() == MAX_VISITED {
                        return found;
                    }
                    if other == start || visited.contains(&other) {
                        continue;
                    }
                    visited.push(other);
                    let partner = self.partner(other);
                    if !partner.sites.is_empty() && is_wanted(partner) {
                        found.push(partner.sites);
                    } else if !partner.ends_search {
                        level.push(other);
                    }
                }
            }
        }
        found
    }
}

impl Partner {
    fn of(state: &State, service: &Service) -> Partner {
        if stays_spread(state, service) {
            return Partner { ends_search: true, ..Partner::default() };
        }
        let mut sites = SiteSet::default();
        for (node, _) in state.spread(&IdKey::from(&service.id)) {
            state.sites().of_node(node).into_iter().for_each(|site| sites.insert(site));
        }
        let task = state.tasks_of_service(&service.id).find(|task| task.is_wanted());
        let has_data = match task {
            Some(task) => is_tied(state, service, task),
            None => !owned_by_slot(service, 1).is_empty(),
        };
        // Its next task will run where the data is.
        if has_data && sites.is_empty() {
            for volume in owned_by_slot(service, 1) {
                let node = claim_of_service(state, service, &volume).and_then(|(_, node)| node);
                let site = node.and_then(|node| node.site.as_ref());
                site.into_iter().for_each(|site| sites.insert(site.id));
            }
        }
        Partner { sites, has_data, ends_search: has_constraints(service) }
    }
}

/// Whether the service with this id calls any other.
pub(crate) fn has_callees(state: &State, service: &str) -> bool {
    let service = state.services.get(service);
    service
        .is_some_and(|service| state.call_graph().callees(&service.name().into()).next().is_some())
}

/// Whether other services call this one, and it calls none. A client creates such services first.
pub(crate) fn has_only_callers(state: &State, service: &Service) -> bool {
    if !state.sites().are_several() || stays_spread(state, service) {
        return false;
    }
    let name = IdKey::from(service.name());
    let graph = state.call_graph();
    graph.callers(&name).next().is_some() && graph.callees(&name).next().is_none()
}

/// Such a service is meant to be near its callers everywhere.
fn stays_spread(state: &State, service: &Service) -> bool {
    service.mode().is_global() || state.service_config(&service.id).traffic.near_limit.is_some()
}

/// Replicas with their own data are each other's copies. Callers must not gather them at one site.
fn direction(service: &Service) -> Direction {
    if service.is_single() || owned_by_slot(service, 1).is_empty() {
        Direction::Both
    } else {
        Direction::Callees
    }
}

fn has_constraints(service: &Service) -> bool {
    let placement = service.spec.task_template.as_ref().and_then(|task| task.placement.as_ref());
    placement.is_some_and(|placement| placement.constraints.iter().flatten().next().is_some())
}
