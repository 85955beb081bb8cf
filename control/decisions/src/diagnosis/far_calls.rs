//! Callers that run at another site than their callees.
use super::{finding, list};
use crate::{
    orchestrator::nearer_move,
    sites::{Affinity, SiteSet},
};
use shoal_model::{Fault, Finding, IdKey, Node, Service, Severity, SiteId, State};
use std::{collections::BTreeSet, time::Duration};

/// The calls in the example of what the distance costs: a typical page's database queries.
const EXAMPLE_CALLS: u32 = 25;

/// One service's tasks at a site where another that it calls has none.
struct FarCall<'a> {
    caller: &'a Service,
    callee: &'a Service,
    from: SiteId,
    to: SiteSet,
    round_trip: Duration,
}

/// The findings about the callers that `wanted` selects, each for its farthest callee that can be
/// brought nearer. What constraints or spread preferences keep apart was asked for.
pub(super) fn findings(state: &State, wanted: impl Fn(&Service) -> bool) -> Vec<Finding> {
    if !state.sites().are_several() {
        return Vec::new();
    }
    let mut affinity = Affinity::of(state);
    let callers = state.services.values().filter(|service| wanted(service));
    let found = callers.filter_map(|caller| {
        let mut calls = far_calls(state, &mut affinity, caller);
        calls.sort_by_key(|call| std::cmp::Reverse(call.round_trip));
        calls.iter().find_map(|call| call.finding(state, &mut affinity))
    });
    found.collect()
}

fn far_calls<'a>(
    state: &'a State,
    affinity: &mut Affinity<'a>,
    caller: &'a Service,
) -> Vec<FarCall<'a>> {
    let name = IdKey::from(caller.name());
    let mut calls = Vec::new();
    for callee in state.call_graph().callees(&name) {
        let to = affinity.partner(callee).sites;
        let Some(callee) = state.service_named(callee.as_str()) else { continue };
        for from in affinity.partner(&name).sites.iter().filter(|site| !to.contains(*site)) {
            if let Some(round_trip) = to.round_trip_from(state.sites(), from) {
                calls.push(FarCall { caller, callee, from, to, round_trip });
            }
        }
    }
    calls
}

impl<'a> FarCall<'a> {
    fn finding(&self, state: &'a State, affinity: &mut Affinity<'a>) -> Option<Finding> {
        let from = hosts(state, self.caller, |site| site == self.from)?;
        let to = hosts(state, self.callee, |site| self.to.contains(site))?;
        let caller = self.caller.name();
        let callee = self.callee.name();
        let mut target = |service| nearer_move(state, affinity, service).and_then(site_of);
        let mut severity = Severity::Warning;
        let remedy = if target(self.caller).is_some_and(|site| self.to.contains(site)) {
            format!("move it to the site of {callee}: `shoal service update --rebalance {caller}`")
        } else if target(self.callee) == Some(self.from) {
            format!("move {callee} to its site: `shoal service update --rebalance {callee}`")
        } else if [caller, callee].iter().all(|name| affinity.partner(&(*name).into()).has_data)
            && ![self.caller, self.callee].into_iter().any(is_placed_by_hand)
        {
            severity = Severity::Notice;
            "both stay with their data, so move the volumes of one to the other's site".to_owned()
        } else {
            return None;
        };
        let milliseconds = self.round_trip.as_millis();
        let what = format!(
            "it runs on {from}, {milliseconds} ms from {callee} on {to}; {EXAMPLE_CALLS} calls in a \
             row take {:.1} s longer than within one site",
            (self.round_trip * EXAMPLE_CALLS).as_secs_f64()
        );
        Some(finding(severity, Fault::CallerFar, &format!("service {caller}"), what, remedy))
    }
}

/// The host names of a service's nodes at some sites. `None` if it has no task there.
fn hosts(state: &State, service: &Service, is_at: impl Fn(SiteId) -> bool) -> Option<String> {
    let nodes = state.spread(&IdKey::from(&service.id));
    let nodes = nodes.filter_map(|(node, _)| state.nodes.get(node.as_str()));
    let nodes = nodes.filter(|node| node.is_alive() && site_of(node).is_some_and(&is_at));
    let names = BTreeSet::from_iter(nodes.map(Node::hostname));
    (!names.is_empty()).then(|| list(&Vec::from_iter(names)))
}

fn site_of(node: &Node) -> Option<SiteId> {
    node.site.as_ref().map(|site| site.id)
}

fn is_placed_by_hand(service: &Service) -> bool {
    let placement = service.spec.task_template.as_ref().and_then(|task| task.placement.as_ref());
    placement.is_some_and(|placement| {
        placement.constraints.iter().flatten().next().is_some()
            || placement.preferences.iter().flatten().next().is_some()
    })
}
