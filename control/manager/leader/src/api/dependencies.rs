//! Creates, changes and removes secrets and configs.
use crate::{
    Manager, clock,
    error::{from_store, invalid},
};
use shoal_common::boxed;
use shoal_decisions::{DependencyError, calls, check_dependency_unneeded};
use shoal_identity::id;
use shoal_model::{ApplyError, Change, ControlError, DependencyKind, DependencySpec, ObjectKind};
use shoal_store::StoreError;

impl Manager {
    /// Creates a secret or a config, and returns its id.
    #[boxed]
    pub async fn create_dependency(
        &self,
        kind: DependencyKind,
        spec: DependencySpec,
    ) -> Result<String, ControlError> {
        let name = spec.name.clone();
        let id = id::new();
        let changes =
            self.store().read(|state| calls::create_dependency(state, kind, id.clone(), spec))?;
        match self.store().propose(changes).await {
            Ok(_) => Ok(id),
            // Another one with this name was made at the same moment.
            Err(StoreError::Refused(ApplyError::NameTaken { .. })) => {
                Err(calls::dependency_error(DependencyError::Taken { kind, name }))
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
        let changes =
            self.store().read(|state| calls::update_dependency(state, kind, id, version, spec))?;
        self.store().propose(changes).await.map_err(from_store).map(drop)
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
            let present = calls::find_dependency(state, kind, id)?;
            crate::http::check_unused(state, present, kind)?;
            // The store checks this again. But an update that comes in between would make a
            // reference one of the previous specification, which the store does not know.
            state.check_unused(kind, id).map_err(invalid)?;
            check_dependency_unneeded(state, kind, id, self.store().time(state, clock::now()))
                .map_err(invalid)
        })?;
        let change = Change::Delete(kind_of, id.to_owned());
        self.store().propose(vec![change]).await.map_err(from_store).map(drop)
    }
}
