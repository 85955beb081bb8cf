//! Which service calls which, by their names: what stack files declare, and what the leader has
//! observed. A stack's declarations are stored before its services are created, so a name may
//! belong to no service.
use crate::{Record, Service, key::IdKey, stacks::DeclaredCalls};
use std::collections::{BTreeMap, btree_map::Entry};

/// An index of the state.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct CallGraph {
    callees: Edges,
    callers: Edges,
}

/// By both ends, the number of sources that list a call.
#[derive(Clone, PartialEq, Debug, Default)]
struct Edges(BTreeMap<IdKey, BTreeMap<IdKey, u32>>);

impl CallGraph {
    /// The names of the services that this one calls.
    pub fn callees<'a>(&'a self, service: &IdKey) -> impl Iterator<Item = &'a IdKey> + use<'a> {
        self.callees.of(service)
    }

    /// The names of the services that call this one.
    pub fn callers<'a>(&'a self, service: &IdKey) -> impl Iterator<Item = &'a IdKey> + use<'a> {
        self.callers.of(service)
    }

    pub(crate) fn update_service(&mut self, old: Option<&Service>, new: Option<&Service>) {
        if let Some(old) = old {
            old.observed_callees.iter().for_each(|callee| self.remove(old.name(), callee));
        }
        if let Some(new) = new {
            new.observed_callees.iter().for_each(|callee| self.add(new.name(), callee));
        }
    }

    pub(crate) fn update_record(&mut self, old: Option<&Record>, new: Option<&Record>) {
        if let Some(old) = old.and_then(DeclaredCalls::of_record) {
            old.pairs().for_each(|(caller, callee)| self.remove(caller, callee));
        }
        if let Some(new) = new.and_then(DeclaredCalls::of_record) {
            new.pairs().for_each(|(caller, callee)| self.add(caller, callee));
        }
    }

    fn add(&mut self, caller: &str, callee: &str) {
        self.callees.add(caller, callee);
        self.callers.add(callee, caller);
    }

    fn remove(&mut self, caller: &str, callee: &str) {
        self.callees.remove(caller, callee);
        self.callers.remove(callee, caller);
    }
}

impl Edges {
    fn of<'a>(&'a self, from: &IdKey) -> impl Iterator<Item = &'a IdKey> + use<'a> {
        self.0.get(from).into_iter().flat_map(BTreeMap::keys)
    }

    fn add(&mut self, from: &str, to: &str) {
        *self.0.entry(from.into()).or_default().entry(to.into()).or_default() += 1;
    }

    fn remove(&mut self, from: &str, to: &str) {
        let Entry::Occupied(mut ends) = self.0.entry(from.into()) else { return };
        if let Entry::Occupied(mut sources) = ends.get_mut().entry(to.into()) {
            *sources.get_mut() -= 1;
            if *sources.get() == 0 {
                sources.remove();
            }
        }
        if ends.get().is_empty() {
            ends.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Change, DataFormat, IdKey, Object, ObjectKind, Service, State, Timestamp,
        docker::ServiceSpec,
        stacks::{DECLARED_CALLS, DeclaredCalls},
    };
    use std::sync::Arc;

    fn apply(state: &mut State, changes: Vec<Change>) {
        state.apply(state.version + 1, Timestamp::default(), changes).unwrap();
    }

    fn callers(state: &State) -> Vec<&str> {
        state.call_graph().callers(&"db".into()).map(IdKey::as_str).collect()
    }

    #[test]
    fn a_call_is_known_while_a_stack_or_an_observation_lists_it_and_survives_a_snapshot() {
        let mut state = State::default();
        let migration = state.migration(DataFormat::V7);
        apply(&mut state, vec![migration]);
        let declared = DeclaredCalls([("app".to_owned(), ["db".to_owned()].into())].into());
        let changes = DECLARED_CALLS.put(&state, "shop", &declared).unwrap();
        apply(&mut state, changes);
        let spec = ServiceSpec { name: Some("app".to_owned()), ..ServiceSpec::default() };
        let mut app = Service::new("id".to_owned(), spec, Timestamp::default());
        app.observed_callees.push("db".to_owned());
        apply(&mut state, vec![Change::Put(Object::Service(Arc::new(app)))]);
        let restored: State = serde_json::from_slice(&serde_json::to_vec(&state).unwrap()).unwrap();
        assert_eq!(restored.call_graph(), state.call_graph());

        let changes = DECLARED_CALLS.remove(&state, "shop");
        apply(&mut state, changes);
        assert_eq!(callers(&state), ["app"]);
        apply(&mut state, vec![Change::Delete(ObjectKind::Service, "id".to_owned())]);
        assert_eq!(state.call_graph(), &Default::default());
    }
}
