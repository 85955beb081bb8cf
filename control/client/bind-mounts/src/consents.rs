//! The flags by which a user accepts what a deployment would otherwise stop at.
use crate::{PathMap, Stack, stack::joined};
use shoal_common::clean_path;

/// Each value names a volume or a path. A relative path starts at the project's directory.
#[derive(Clone, Default, Debug)]
pub struct Consents {
    /// `--leave-data`: mounts may get other storage, while this data stays behind.
    pub leave_data: Vec<String>,
    /// `--share-data`: this data may have writers that the stack's files lack.
    pub share_data: Vec<String>,
    /// `--keep-files`: the cluster's files below these paths stay, although this checkout differs.
    pub keep_files: Vec<String>,
    /// `--delete-files`: the files that this checkout lacks below these paths are deleted.
    pub delete_files: Vec<String>,
}

/// The consents, with absolute paths.
pub(crate) struct Allowed {
    pub(crate) leave: Names,
    pub(crate) share: Names,
    pub(crate) keep: Names,
    pub(crate) delete: Names,
}

/// The values of one flag, each with its length.
pub(crate) struct Names(PathMap<usize>);

impl Allowed {
    pub(crate) fn of(stack: &Stack) -> Allowed {
        let absolute = |value: &String| {
            if value.starts_with('/') { clean_path(value) } else { joined(&stack.directory, value) }
        };
        let as_data = |value: &String| {
            if value.starts_with(['.', '/']) { absolute(value) } else { value.clone() }
        };
        let consents = &stack.consents;
        Allowed {
            leave: Names::of(&consents.leave_data, as_data),
            share: Names::of(&consents.share_data, as_data),
            keep: Names::of(&consents.keep_files, absolute),
            delete: Names::of(&consents.delete_files, absolute),
        }
    }

    /// If both flags cover a file, the nearer path decides, and else the file stays.
    pub(crate) fn deletes(&self, path: &str) -> bool {
        self.delete.0.containing(path).next() > self.keep.0.containing(path).next()
    }
}

impl Names {
    fn of(values: &[String], resolve: impl Fn(&String) -> String) -> Names {
        // An unset variable in a script must not name the whole project.
        let names = values.iter().filter(|value| !value.is_empty()).map(resolve);
        Names(names.map(|name| (name.clone(), name.len())).collect())
    }

    /// Whether the flag names this volume or path, or a directory above it.
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.0.containing(name).next().is_some()
    }
}
