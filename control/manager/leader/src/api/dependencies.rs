//! Creates, changes and removes secrets and configs.
use crate::{
    Manager, clock,
    error::{from_store, invalid, not_found, out_of_sequence, refuse},
};
use shoal_common::boxed;
use shoal_decisions::{
    DependencyError, check_dependency_unneeded, dependency_object, new_dependency, relabel,
};
use shoal_identity::id;
use shoal_model::{ApplyError, Change, ControlError, DependencyKind, DependencySpec, ObjectKind};
use shoal_store::StoreError;
use std::sync::Arc;

impl Manager {
    /// Creates a secret or a config, and returns its id.
    #[boxed]
    pub async fn create_dependency(
        &self,
        kind: DependencyKind,
        spec: DependencySpec,
    ) -> Result<String, ControlError> {
        let name = spec.name.clone();
        let new = self.store().read(|state| new_dependency(state, kind, id::new(), spec));
        let new = new.map_err(|refusal| refused(&refusal))?;
        let id = new.id.clone();
        let change = Change::Put(dependency_object(kind, Arc::new(new)));
        match self.store().propose(vec![change]).await {
            Ok(_) => Ok(id),
            // Another one with this name was made at the same moment.
            Err(StoreError::Refused(ApplyError::NameTaken { .. })) => {
                Err(refused(&DependencyError::Taken { kind, name }))
            }
            Err(error) => Err(from_store(error)),
        }
    }

    /// Changes the labels of a secret or a config. `version` is the one the user read.
    #[boxed]
    pub async fn update_dependency(
        &self,
        kind: DependencyKind,
        id: &str,
        version: u64,
        spec: DependencySpec,
    ) -> Result<(), ControlError> {
        let new = self.store().read(|state| {
            let present = state.dependencies(kind).get(id);
            let present = present.ok_or_else(|| not_found(ObjectKind::from(kind), id))?;
            if present.meta.version != version {
                return Err(out_of_sequence());
            }
            relabel(present, spec).map_err(|refusal| refused(&refusal))
        })?;
        let change = Change::Put(dependency_object(kind, Arc::new(new)));
        self.store().propose(vec![change]).await.map_err(from_store).map(drop)
    }

    /// Removes a secret or a config, unless a service refers to it or needs it for a rollback.
    #[boxed]
    pub async fn remove_dependency(
        &self,
        kind: DependencyKind,
        id: &str,
    ) -> Result<(), ControlError> {
        let kind_of = ObjectKind::from(kind);
        self.store().read(|state| {
            let present = state.dependencies(kind).get(id).ok_or_else(|| not_found(kind_of, id))?;
            crate::http::check_unused(state, present, kind)?;
            // The store checks this again. But an update that comes in between would make a
            // reference one of the previous specification, which the store does not know.
            state.check_unused(kind, id).map_err(invalid)?;
            check_dependency_unneeded(state, kind, id, clock::now()).map_err(invalid)
        })?;
        let change = Change::Delete(kind_of, id.to_owned());
        self.store().propose(vec![change]).await.map_err(from_store).map(drop)
    }
}

/// Converts a core's refusal into an error for the user.
pub(crate) fn refused(refusal: &DependencyError) -> ControlError {
    refuse(refusal.kind(), refusal)
}
