//! Finds a project's files as Compose does.
use crate::{
    args::{ComposeProject, StackFiles},
    commands::stack::{Output, variables::Variables},
    error::{CliError, CliResult},
    paths,
    settings::variable,
};
use shoal_stackfile::PROJECT_NAME;
use std::path::{Path, PathBuf};

/// Of each list, Compose takes the first file that exists.
const USUAL: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

pub(super) struct Found {
    /// It has no Compose file if there is none.
    pub(super) files: StackFiles,
    /// The absolute path of `--project-directory`.
    pub(super) directory: Option<String>,
    /// The project's name, unless the files and their directory decide it.
    pub(super) name: Option<String>,
}

impl Found {
    pub(super) fn only_name(name: &str) -> Found {
        let files =
            StackFiles { compose_file: Vec::new(), env_file: Vec::new(), profile: Vec::new() };
        Found { files, directory: None, name: Some(name.to_owned()) }
    }
}

pub(super) fn find(flags: &ComposeProject) -> CliResult<Found> {
    let absolute = |path: &Path| {
        paths::absolute(&path.to_string_lossy())
            .map_err(|error| CliError::io(format!("find {}", path.display()), error))
    };
    let directory = flags.project_directory.as_deref().map(absolute).transpose()?;
    let start = absolute(flags.project_directory.as_deref().unwrap_or(Path::new(".")))?;
    let mut env_file = flags.env_file.clone();
    if env_file.is_empty()
        && let Some(listed) = variable("COMPOSE_ENV_FILES")
    {
        env_file.extend(listed.split(',').map(PathBuf::from));
    }
    let mut compose_file = flags.file.clone();
    let mut name = flags.project_name.clone().or_else(|| variable(PROJECT_NAME));
    if compose_file.is_empty() {
        // The project reads these files again, and warns then.
        let unheard = Output::new(true);
        let variables = Variables::read(&env_file, &start, None, &unheard);
        unheard.forget_warnings();
        let variables = variables?;
        compose_file = match variables.get("COMPOSE_FILE").filter(|listed| !listed.is_empty()) {
            Some(listed) => {
                let separator = variables.get("COMPOSE_PATH_SEPARATOR");
                listed.split(separator.as_deref().unwrap_or(":")).map(PathBuf::from).collect()
            }
            None => search(Path::new(&start)),
        };
        name = name.or(variables.compose_name);
    }
    let files = StackFiles { compose_file, env_file, profile: flags.profile.clone() };
    Ok(Found { files, directory, name })
}

/// The usual file of the nearest directory that has one, and its override file.
fn search(start: &Path) -> Vec<PathBuf> {
    let first = |directory: &Path, names: [&str; 4]| {
        names.into_iter().map(|name| directory.join(name)).find(|path| path.is_file())
    };
    let found = start
        .ancestors()
        .find_map(|directory| Some([Some(first(directory, USUAL)?), first(directory, OVERRIDES)]));
    found.into_iter().flatten().flatten().collect()
}

pub(super) fn missing() -> CliError {
    CliError::usage(
        "no configuration file provided: there is no compose.yaml in this directory or above it",
    )
}

pub(super) fn check_name(name: &str) -> CliResult<()> {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    if name.starts_with(is_plain) && name.chars().all(|it| is_plain(it) || "-_".contains(it)) {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "invalid project name {name:?}: use lowercase letters, digits, hyphens and underscores, and \
         begin with a letter or digit"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_nearest_usual_file_is_found_with_the_override_file_beside_it() {
        let root = tempfile::tempdir().unwrap();
        let inner = root.path().join("src");
        fs::create_dir(&inner).unwrap();
        let add = |path: PathBuf| fs::write(&path, "").map(|()| path).unwrap();
        add(root.path().join("docker-compose.yml"));
        add(inner.join("compose.override.yml"));
        let usual = add(root.path().join("compose.yaml"));
        let overriding = add(root.path().join("docker-compose.override.yaml"));
        assert_eq!(search(&inner), [usual, overriding]);
        let nearer = add(inner.join("docker-compose.yaml"));
        assert_eq!(search(&inner), [nearer, inner.join("compose.override.yml")]);
    }
}
