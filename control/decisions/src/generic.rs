//! Generic resources that tasks request, and their assignment from a node's.
use shoal_model::{
    GenericResource, Load, Node,
    bugs::{self, Bug},
    docker,
};
use std::collections::{BTreeMap, BTreeSet};

/// Generic resources that a task requests.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Generic {
    /// Number of each kind.
    numbers: BTreeMap<String, i64>,
    /// Named items as kind and name.
    names: BTreeSet<(String, String)>,
}

impl Generic {
    /// Requests of a template's reservations.
    pub(crate) fn of(spec: &docker::TaskSpec) -> Generic {
        let asked = spec.resources.as_ref().and_then(|r| r.reservations.as_ref());
        let asked = asked.and_then(|r| r.generic_resources.as_deref()).unwrap_or_default();
        let mut numbers = BTreeMap::new();
        for resource in asked.iter().filter_map(|r| r.discrete_resource_spec.as_ref()) {
            let value = resource.value.unwrap_or(0).max(0);
            let kind: &mut i64 =
                numbers.entry(resource.kind.clone().unwrap_or_default()).or_default();
            *kind = kind.saturating_add(value);
        }
        numbers.retain(|_, value| *value > 0);
        let names = asked.iter().filter_map(|r| r.named_resource_spec.clone());
        let names = names.map(|r| (r.kind.unwrap_or_default(), r.value.unwrap_or_default()));
        Generic { numbers, names: names.collect() }
    }

    /// Whether the node has enough of them left.
    pub(crate) fn fits(&self, node: &Node, load: &Load) -> bool {
        let named =
            |(kind, name): &(String, String)| free_names(node, load, kind).any(|n| n == name);
        let numbers = |(kind, asked): (&String, &i64)| {
            let names = i64::try_from(self.others(node, load, kind).count()).unwrap_or(i64::MAX);
            names >= *asked || free_number(node, load, kind) >= *asked
        };
        (self.names.iter().all(named) && self.numbers.iter().all(numbers))
            || bugs::active(Bug::OvercommitGeneric)
    }

    /// Assigns resources of a node that has enough. A requested number gets the node's first free
    /// names, or a number if the node has no names.
    pub(crate) fn claim(&self, node: &Node, load: &Load) -> Vec<GenericResource> {
        let name = |kind: &String, value: &str| GenericResource::Named {
            kind: kind.clone(),
            value: value.to_owned(),
        };
        let mut given: Vec<_> = self.names.iter().map(|(kind, value)| name(kind, value)).collect();
        for (kind, asked) in &self.numbers {
            let wanted = usize::try_from(*asked).unwrap_or(usize::MAX);
            let names: Vec<&str> = self.others(node, load, kind).take(wanted).collect();
            if names.len() == wanted {
                given.extend(names.into_iter().map(|value| name(kind, value)));
            } else {
                given.push(GenericResource::Discrete { kind: kind.clone(), value: *asked });
            }
        }
        given
    }

    /// Free names of a kind that the task does not request by name.
    fn others<'a>(
        &'a self,
        node: &'a Node,
        load: &'a Load,
        kind: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let named = move |name: &str| self.names.iter().any(|(k, n)| k == kind && n == name);
        free_names(node, load, kind).filter(move |name| !named(name))
    }
}

fn resources(node: &Node) -> &[GenericResource] {
    node.description.as_ref().map_or(&[], |d| &d.generic_resources)
}

fn free_names<'a>(node: &'a Node, load: &'a Load, kind: &'a str) -> impl Iterator<Item = &'a str> {
    resources(node).iter().filter_map(move |resource| match resource {
        GenericResource::Named { kind: k, value }
            if k == kind && !load.named.contains_key(&(k.clone(), value.clone())) =>
        {
            Some(value.as_str())
        }
        _ => None,
    })
}

fn free_number(node: &Node, load: &Load, kind: &str) -> i64 {
    let has = resources(node).iter().map(|resource| match resource {
        GenericResource::Discrete { kind: k, value } if k == kind => *value,
        _ => 0,
    });
    has.sum::<i64>().saturating_sub(load.discrete.get(kind).copied().unwrap_or(0))
}
