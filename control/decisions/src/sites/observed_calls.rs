//! Turns the calls that nodes report into each service's stored list of callees.
use shoal_model::{CallReport, CallTarget, Change, Object, Service, State, Timestamp};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A call counts once it is seen again after this time. A command that you run once moves nothing.
const CONFIRMATION: Duration = Duration::from_secs(60);
/// A call that is not seen again within this time starts over, so a nightly job never counts.
const CONFIRMATION_LIMIT: Duration = Duration::from_secs(3_600);
/// A call that counts is forgotten after this time without a sighting. It covers a quiet weekend.
const LIFETIME: Duration = Duration::from_secs(3 * 86_400);
/// A service with more callees is a proxy or a monitor. It cannot be near them all, and must not
/// draw them to its own site, so none of its calls count.
const MAX_CALLEES: usize = 8;

/// The calls that the leader has heard of in its term. All times are monotonic.
#[derive(Debug, Default)]
pub struct ObservedCalls {
    /// By the caller's id and the callee's name. A caller has at most twice [`MAX_CALLEES`].
    sightings: BTreeMap<String, BTreeMap<String, Sighting>>,
}

#[derive(Clone, Copy, Debug)]
struct Sighting {
    first: Timestamp,
    last: Timestamp,
    counts: bool,
}

impl Sighting {
    fn has_expired(self, now: Timestamp) -> bool {
        now.since(self.last) > if self.counts { LIFETIME } else { CONFIRMATION_LIMIT }
    }
}

impl ObservedCalls {
    /// Takes a node's report of its tasks' connections.
    pub fn handle_report(&mut self, state: &State, report: &CallReport, now: Timestamp) {
        for (task, all) in report {
            let caller =
                state.tasks.get(task).and_then(|task| state.services.get(&task.service_id));
            let Some(caller) = caller else { continue };
            for calls in all.iter().filter(|calls| calls.counts.succeeded > 0) {
                if let CallTarget::Service { name, .. } = &calls.target
                    && let Some(callee) = state.service_named(name)
                {
                    self.handle_call(state, caller, callee, now);
                }
            }
        }
    }

    /// Notes that one service has called another.
    pub fn handle_call(
        &mut self,
        state: &State,
        caller: &Service,
        callee: &Service,
        now: Timestamp,
    ) {
        if !state.sites().are_several() || caller.id == callee.id {
            return;
        }
        let sightings = self.of_caller(caller, now);
        if let Some(sighting) = sightings.get_mut(callee.name()) {
            sighting.last = now;
            sighting.counts |= now.since(sighting.first) >= CONFIRMATION;
        } else if sightings.len() < 2 * MAX_CALLEES {
            let sighting = Sighting { first: now, last: now, counts: false };
            sightings.insert(callee.name().to_owned(), sighting);
        }
    }

    /// The services whose callees have changed. A change that the state refuses comes again.
    pub fn poll_changes(&mut self, state: &State, now: Timestamp) -> Vec<Change> {
        if !state.sites().are_several() {
            self.sightings.clear();
            return Vec::new();
        }
        self.sightings.retain(|id, _| state.services.contains_key(id));
        let mut changes = Vec::new();
        for service in state.services.values() {
            if service.observed_callees.is_empty() && !self.sightings.contains_key(&service.id) {
                continue;
            }
            let sightings = self.of_caller(service, now);
            sightings.retain(|_, sighting| !sighting.has_expired(now));
            let counted = sightings.iter().filter(|(_, sighting)| sighting.counts);
            let mut callees = Vec::from_iter(counted.map(|(name, _)| name.clone()));
            if callees.len() > MAX_CALLEES {
                callees.clear();
            }
            if callees != service.observed_callees {
                tracing::debug!(service = service.name(), ?callees, "a service's callees change");
                let service = Service { observed_callees: callees, ..service.clone() };
                changes.push(Change::Put(Object::Service(Arc::new(service))));
            }
        }
        changes
    }

    /// The times of an earlier leader's sightings are unknown, so their lifetime starts again.
    fn of_caller(&mut self, caller: &Service, now: Timestamp) -> &mut BTreeMap<String, Sighting> {
        self.sightings.entry(caller.id.clone()).or_insert_with(|| {
            let inherited = Sighting { first: now, last: now, counts: true };
            caller.observed_callees.iter().map(|name| (name.clone(), inherited)).collect()
        })
    }
}
