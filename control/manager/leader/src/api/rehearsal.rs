//! Tries users' changes on a copy of the state, with the leader's checks. Any manager can do that.
use super::validate;
use crate::{Manager, clock, error::invalid};
use parking_lot::Mutex;
use shoal_decisions::{Allocator, TableBudget, calls};
use shoal_identity::id;
use shoal_model::{Change, ControlCall, ControlError, Object, ObjectKind, State};
use std::sync::Arc;

impl Manager {
    /// The routes that the HTTP proxy would have in a copy of the state.
    pub fn rehearse_routes(copy: &State) -> shoal_routes::RouteTable {
        crate::http::routes_of(copy)
    }

    /// Makes a call's change in `copy` alone, or rejects it as the leader would.
    /// `budget` and `allocator` follow that copy, so that a call does not read all services again.
    pub fn rehearse(
        &self,
        copy: &mut State,
        budget: &Mutex<TableBudget>,
        allocator: &mut Allocator,
        call: ControlCall,
    ) -> Result<(), ControlError> {
        let changes = match call {
            ControlCall::CreateService { spec, auth } => {
                let spec = super::services::admitted(*spec)?;
                let service = self.created(copy, budget, spec, auth)?;
                vec![Change::Put(Object::Service(Arc::new(service)))]
            }
            ControlCall::UpdateService { id, version, spec, rollback: false, auth, .. } => {
                validate::service(&spec)?;
                let mut service = self.updated(copy, budget, &id, version, Some(*spec), auth)?;
                // A client may wait for this update before the next call. Its old ports are then free.
                service.previous_spec = None;
                apply(copy, vec![Change::Put(Object::Service(Arc::new(service)))])?;
                allocator.allocate(copy, clock::now())
            }
            ControlCall::RemoveService { id } => {
                vec![Change::Delete(ObjectKind::Service, id)]
            }
            ControlCall::CreateNetwork { request } => {
                validate::network(&request)?;
                calls::create_network(copy, id::new(), &request)?
            }
            ControlCall::CreateDependency { kind, spec } => {
                calls::create_dependency(copy, kind, id::new(), *spec)?
            }
            _ => return Err(invalid("this change cannot be checked in advance")),
        };
        apply(copy, changes)
    }
}

fn apply(copy: &mut State, changes: Vec<Change>) -> Result<(), ControlError> {
    let applied = copy.apply(copy.version + 1, clock::now(), changes);
    applied.map_err(calls::apply_error)
}
