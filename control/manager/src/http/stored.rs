//! The proxy's settings and its certificates' records. They are secrets that the API hides, so that they are
//! sealed, copied and kept by managers of all versions like any other.
use shoal_certificates::Record;
use shoal_identity::id;
use shoal_model::{Change, Dependency, DependencyKind, Meta, Object, ObjectKind, State};
use shoal_routes::Settings;
use std::{collections::BTreeMap, sync::Arc};

/// Name of the secret with the settings. It exists while the proxy is on.
pub(super) const SETTINGS: &str = "shoal/http";
/// Beginning of the names of records, before their keys.
pub(super) const RECORDS: &str = "shoal/http/";

/// `None`: the proxy is off.
pub(super) fn settings(state: &State) -> Option<Settings> {
    let stored = state.dependency_named(DependencyKind::Secret, SETTINGS)?;
    serde_json::from_slice(stored.content.bytes())
        .inspect_err(|error| tracing::error!(%error, "cannot read the HTTP proxy's settings"))
        .ok()
}

/// The change that writes or removes a hidden secret, if it needs one.
pub(super) fn put(state: &State, name: &str, content: Option<&[u8]>) -> Option<Change> {
    let present = state.dependency_named(DependencyKind::Secret, name);
    let Some(content) = content else {
        return present.map(|present| Change::Delete(ObjectKind::Secret, present.id.clone()));
    };
    if present.is_some_and(|present| present.content.bytes() == content) {
        return None;
    }
    Some(Change::Put(Object::Secret(Arc::new(Dependency {
        id: present.map_or_else(id::new, |present| present.id.clone()),
        meta: present.map_or_else(Meta::default, |present| present.meta),
        name: name.to_owned(),
        labels: BTreeMap::new(),
        content: content.to_vec().into(),
        templating: None,
    }))))
}

pub(super) fn content(secret: &Dependency) -> Record {
    secret.content.bytes().to_vec().into()
}
