//! Checks of secrets, configs and references to them, with SwarmKit's messages. Pure.
use shoal_model::{
    Dependency, DependencyKind, DependencySpec, ErrorKind, Meta, Object, Reference, State, docker,
    file_references,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Longest name of a secret or a config, characters.
const MAX_NAME: usize = 64;

/// The only supported template driver.
const TEMPLATE_DRIVER: &str = "golang";

/// Why a secret or a config, or a reference to one, is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each says what it is about in its text")]
pub enum DependencyError {
    #[error("name must be provided")]
    Unnamed,
    #[error(
        "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character \
         must be [a-zA-Z0-9]: {0:?}"
    )]
    Name(String),
    #[error("{kind} data must be larger than 0 and less than {} bytes: {name} has {size}", kind.max_size())]
    Size { kind: DependencyKind, name: String, size: usize },
    #[error(
        "{kind} {name}: the driver {driver:?} is not supported in this version; provide the data \
         directly"
    )]
    Driver { kind: DependencyKind, name: String, driver: String },
    #[error("{kind} {name}: the template driver {driver:?} is not known, use golang")]
    Templating { kind: DependencyKind, name: String, driver: String },
    #[error("{kind} {name} already exists")]
    Taken { kind: DependencyKind, name: String },
    #[error(
        "only updates to Labels are allowed: other content needs a new name, in a stack file by `name:`"
    )]
    OnlyLabels,
    #[error("malformed {kind} reference{}", reason)]
    Malformed { kind: DependencyKind, reason: String },
    #[error("{kind} references '{first}' and '{second}' have a conflicting target: '{target}'")]
    Conflict { kind: DependencyKind, first: String, second: String, target: String },
    #[error("{kind}{} not found: {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))]
    Missing { kind: DependencyKind, names: Vec<String> },
}

impl DependencyError {
    /// Kind of the refusal.
    pub fn kind(&self) -> ErrorKind {
        match self {
            DependencyError::Taken { .. } => ErrorKind::AlreadyExists,
            _ => ErrorKind::InvalidArgument,
        }
    }
}

/// Wraps a secret or a config as an object.
pub fn dependency_object(kind: DependencyKind, dependency: Arc<Dependency>) -> Object {
    match kind {
        DependencyKind::Secret => Object::Secret(dependency),
        DependencyKind::Config => Object::Config(dependency),
    }
}

/// Makes a secret or a config from a request.
///
/// # Errors
///
/// If the request is invalid or the name is taken.
pub fn new_dependency(
    state: &State,
    kind: DependencyKind,
    id: String,
    spec: DependencySpec,
) -> Result<Dependency, DependencyError> {
    check_name(&spec.name)?;
    let name = spec.name;
    if let Some(driver) = spec.driver {
        return Err(DependencyError::Driver { kind, name, driver: driver.name });
    }
    if let Some(driver) = spec.templating.as_ref().filter(|driver| driver.name != TEMPLATE_DRIVER) {
        return Err(DependencyError::Templating { kind, name, driver: driver.name.clone() });
    }
    let content = spec.data.unwrap_or_default();
    let size = content.bytes().len();
    if !(1..kind.max_size()).contains(&size) {
        return Err(DependencyError::Size { kind, name, size });
    }
    if state.dependency_named(kind, &name).is_some() {
        return Err(DependencyError::Taken { kind, name });
    }
    let (meta, labels) = (Meta::default(), spec.labels.unwrap_or_default());
    Ok(Dependency { id, meta, name, labels, content, templating: spec.templating })
}

/// ^[a-zA-Z0-9]+(?:[a-zA-Z0-9-_.]*[a-zA-Z0-9])?$
fn check_name(name: &str) -> Result<(), DependencyError> {
    let ends = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let inner = |c: char| c.is_ascii_alphanumeric() || ['-', '_', '.'].contains(&c);
    let valid = ends(name.chars().next()) && ends(name.chars().last()) && name.chars().all(inner);
    match name.len() {
        0 => Err(DependencyError::Unnamed),
        1..=MAX_NAME if valid => Ok(()),
        _ => Err(DependencyError::Name(name.to_owned())),
    }
}

/// Replaces the labels. The request may repeat the other fields, but not change them, because tasks
/// depend on them.
///
/// # Errors
///
/// If another field would change.
pub fn relabel(present: &Dependency, spec: DependencySpec) -> Result<Dependency, DependencyError> {
    let same = spec.name == present.name
        && spec.driver.is_none()
        && spec.data.is_none_or(|data| data == present.content)
        && (spec.templating.is_none() || spec.templating == present.templating);
    let labels = spec.labels.unwrap_or_default();
    same.then(|| Dependency { labels, ..present.clone() }).ok_or(DependencyError::OnlyLabels)
}

/// Checks the references of a specification without the state: each must be valid and have a file
/// of its own.
///
/// # Errors
///
/// For the first invalid reference.
pub fn check_references(spec: &docker::TaskSpec) -> Result<(), DependencyError> {
    let mut files: BTreeMap<PathBuf, &str> = BTreeMap::new();
    for reference in file_references(spec) {
        let Reference { kind, id, name, target, uid, gid, .. } = reference;
        let malformed = |reason: String| Err(DependencyError::Malformed { kind, reason });
        if id.is_empty() || name.is_empty() {
            return malformed(String::new());
        }
        let Some(target) = target else {
            return malformed(format!(" '{name}', no target provided"));
        };
        let path = kind.path(target);
        // A target that is empty, or ends in `..`, has no file name.
        let sound = !target.ends_with('/')
            && !target.contains('\0')
            && Path::new(target).file_name().is_some();
        if !sound {
            return malformed(format!(" '{name}', invalid target file name provided: {target:?}"));
        }
        for (what, owner) in [("UID", uid), ("GID", gid)] {
            // The kernel reads the largest number as "do not change".
            let number = owner.parse().is_ok_and(|number: u32| number != u32::MAX);
            if !owner.is_empty() && !number {
                return malformed(format!(" '{name}', the {what} {owner:?} is not a number"));
            }
        }
        if let Some(first) = files.insert(path, name) {
            let (first, second) = (first.to_owned(), name.to_owned());
            return Err(DependencyError::Conflict { kind, first, second, target: target.into() });
        }
    }
    Ok(())
}

/// Checks that all referenced secrets and configs exist under their names.
///
/// # Errors
///
/// With the names of the missing ones.
pub fn check_existence(state: &State, spec: &docker::TaskSpec) -> Result<(), DependencyError> {
    for kind in [DependencyKind::Secret, DependencyKind::Config] {
        let of_kind = file_references(spec).filter(|reference| reference.kind == kind);
        let there = |reference: &Reference<'_>| {
            let found = state.dependencies(kind).get(reference.id);
            found.is_some_and(|found| found.name == reference.name && !found.is_hidden())
        };
        let names = of_kind.filter(|reference| !there(reference)).map(|r| r.name.to_owned());
        let names: Vec<String> = names.collect();
        if !names.is_empty() {
            return Err(DependencyError::Missing { kind, names });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
