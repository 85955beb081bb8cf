//! The volumes and services that have to stay on one node, by the services' specifications. It also
//! works for services without tasks, and for a node that was removed.
use super::{
    Constraints, anonymous, claims,
    mounts::{self, may_have_data},
};
use crate::groups::Groups;
use shoal_model::{Node, Service, State};
use std::collections::{BTreeMap, BTreeSet};

/// Who mounts which volumes.
pub(crate) struct Sharing<'a> {
    state: &'a State,
    /// By volume.
    users: BTreeMap<String, Vec<Slot<'a>>>,
    groups: Groups<'a>,
}

#[derive(Clone)]
struct Slot<'a> {
    service: &'a Service,
    volumes: Vec<String>,
}

/// What has to change its node together.
#[derive(Default)]
pub(crate) struct Together<'a> {
    pub(crate) volumes: BTreeSet<String>,
    /// By name.
    pub(crate) services: BTreeMap<&'a str, &'a Service>,
}

impl<'a> Sharing<'a> {
    pub(crate) fn of(state: &'a State) -> Sharing<'a> {
        let mut users: BTreeMap<String, Vec<Slot<'a>>> = BTreeMap::new();
        for slot in state.services.values().flat_map(|service| slots(state, service)) {
            for name in &slot.volumes {
                users.entry(name.clone()).or_default().push(slot.clone());
            }
        }
        Sharing { state, users, groups: Groups::of(state) }
    }

    /// These volumes on a node, or on a removed one, with all that is tied to them.
    pub(crate) fn together(&self, node: Option<&Node>, mut rest: Vec<String>) -> Together<'a> {
        let mut found = Together::default();
        while let Some(name) = rest.pop() {
            if !is_claimed_at(self.state, &name, node) || !found.volumes.insert(name.clone()) {
                continue;
            }
            for slot in self.users.get(&name).into_iter().flatten() {
                let own = claims::of_service(self.state, slot.service, &name);
                if own.is_some_and(|(_, at)| !is_same(at, node)) {
                    continue;
                }
                rest.extend(slot.volumes.iter().cloned());
                found.services.insert(slot.service.name(), slot.service);
                for partner in self.groups.partners(slot.service) {
                    rest.extend(slots(self.state, partner).into_iter().flat_map(|it| it.volumes));
                    found.services.insert(partner.name(), partner);
                }
            }
        }
        found
    }

    /// A service that is not placed yet, and the others that will share volumes with it, directly or
    /// through further services. It replaces an existing service of its name.
    pub(crate) fn linked_to(&self, first: &'a Service) -> Vec<&'a Service> {
        let mut found = BTreeMap::from([(first.name(), first)]);
        let mut rest = vec![first];
        while let Some(service) = rest.pop() {
            let volumes = slots(self.state, service).into_iter().flat_map(|slot| slot.volumes);
            for slot in volumes.filter_map(|name| self.users.get(&name)).flatten() {
                let other = slot.service;
                if !found.contains_key(other.name()) && self.can_meet(service, other) {
                    found.insert(other.name(), other);
                    rest.push(other);
                }
            }
        }
        found.into_values().collect()
    }

    fn can_meet(&self, one: &Service, other: &Service) -> bool {
        let both = [one, other].map(Constraints::of);
        self.state.nodes.values().any(|node| both.iter().all(|it| it.admit(node)))
    }
}

fn slots<'a>(state: &State, service: &'a Service) -> Vec<Slot<'a>> {
    let template = service.spec.task_template.as_ref();
    let Some(template) = template.filter(|it| may_have_data(service, it)) else {
        return Vec::new();
    };
    let named = |number: u64| -> Vec<String> {
        let all = mounts::of_slot(service, template, number).into_keys();
        let all = all.chain(anonymous::claimed(state, service, template, number));
        all.filter(|data| data.abilities().can_be_copied).map(String::from).collect()
    };
    let mut distinct = BTreeSet::from([named(1)]);
    if !distinct.contains(&named(2)) || anonymous::are_kept(service) {
        distinct.extend(state.tasks_of_service(&service.id).map(|task| named(task.slot)));
    }
    distinct.into_iter().map(|volumes| Slot { service, volumes }).collect()
}

/// `None` stands for a removed node.
pub(crate) fn is_same(one: Option<&Node>, other: Option<&Node>) -> bool {
    one.map(|node| &node.id) == other.map(|node| &node.id)
}

fn is_claimed_at(state: &State, volume: &str, node: Option<&Node>) -> bool {
    claims::current(state, volume).iter().any(|(_, at)| is_same(*at, node))
}
