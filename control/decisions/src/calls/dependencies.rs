//! Calls on secrets and configs.
use super::{not_found, out_of_sequence, refuse};
use crate::{DependencyError, dependency_object, new_dependency, relabel};
use shoal_model::{Change, ControlError, Dependency, DependencyKind, DependencySpec, State};
use std::sync::Arc;

/// Creates a secret or a config with this id.
pub fn create_dependency(
    state: &State,
    kind: DependencyKind,
    id: String,
    spec: DependencySpec,
) -> Result<Vec<Change>, ControlError> {
    let new = new_dependency(state, kind, id, spec).map_err(dependency_error)?;
    Ok(vec![Change::Put(dependency_object(kind, Arc::new(new)))])
}

/// Changes the labels of a secret or a config. `version` is the version that the user read.
pub fn update_dependency(
    state: &State,
    kind: DependencyKind,
    id: &str,
    version: u64,
    spec: DependencySpec,
) -> Result<Vec<Change>, ControlError> {
    let present = find_dependency(state, kind, id)?;
    if present.meta.version != version {
        return Err(out_of_sequence());
    }
    let new = relabel(present, spec).map_err(dependency_error)?;
    Ok(vec![Change::Put(dependency_object(kind, Arc::new(new)))])
}

/// The secret or config that a call names.
pub fn find_dependency<'a>(
    state: &'a State,
    kind: DependencyKind,
    id: &str,
) -> Result<&'a Dependency, ControlError> {
    let Some(found) = state.dependencies(kind).get(id) else {
        return Err(not_found(kind.into(), id));
    };
    Ok(found)
}

/// Converts the error for the user.
pub fn dependency_error(error: DependencyError) -> ControlError {
    refuse(error.kind(), error)
}
