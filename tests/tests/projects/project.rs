//! Finds the projects in a folder.

use anyhow::{Context as _, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The names that Compose looks for, in its order.
const FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

pub(crate) struct Project {
    pub(crate) name: String,
    /// Unique within the folder.
    pub(crate) number: usize,
    /// The directory that is copied to a host.
    pub(crate) root: PathBuf,
    /// The directory of the Compose file, relative to `root`.
    pub(crate) subdirectory: PathBuf,
    /// The Compose file, and its override file if there is one.
    pub(crate) files: Vec<String>,
}

impl Project {
    /// Each directory with a Compose file is a project. The file may also be one level further
    /// down, so that it can mount `../common`.
    pub(crate) fn all_in(folder: &Path) -> anyhow::Result<Vec<Self>> {
        let mut projects = Vec::new();
        for (number, root) in directories(folder)?.into_iter().enumerate() {
            let mut places = [root.clone()].into_iter().chain(directories(&root)?);
            let found = places.find(|place| !compose_files(place).is_empty());
            let Some(place) = found else {
                println!("{} has no Compose file", root.display());
                continue;
            };
            projects.push(Self {
                name: root.strip_prefix(folder)?.display().to_string(),
                number,
                subdirectory: place.strip_prefix(&root)?.to_owned(),
                files: compose_files(&place),
                root: root.canonicalize()?,
            });
        }
        ensure!(!projects.is_empty(), "no directory in {} has a Compose file", folder.display());
        Ok(projects)
    }
}

fn compose_files(directory: &Path) -> Vec<String> {
    let exists = |name: &String| directory.join(name).is_file();
    let Some(main) = FILES.map(str::to_owned).into_iter().find(exists) else { return Vec::new() };
    let overriding = FILES.map(|name| name.replace('.', ".override.")).into_iter().find(exists);
    [main].into_iter().chain(overriding).collect()
}

fn directories(parent: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(parent).with_context(|| format!("cannot read {}", parent.display()));
    let mut paths = entries?.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.retain(|path| path.is_dir());
    paths.sort();
    Ok(paths)
}
