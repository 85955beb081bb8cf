//! Reads the files of a stack from the disk, and tells what of them has no effect.

use crate::{
    args::StackFiles,
    compose::{self, Source, Stack, dotenv},
    error::{CliError, CliResult},
    paths,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    path::Path,
};

/// The merged files of a stack.
pub(crate) struct Project {
    file: Value,
    /// That of the first file. Paths are relative to it.
    directory: String,
    /// Those of `--env-file`. The environment goes before them.
    variables: BTreeMap<String, String>,
    /// Services of other profiles.
    pub(super) left_out: Vec<String>,
}

impl Project {
    pub(crate) fn read(args: &StackFiles) -> CliResult<Project> {
        let mut variables = BTreeMap::new();
        for path in &args.env_file {
            let Source { path, text } = source(path)?;
            let read = dotenv::read(&text, &|name| env::var(name).ok(), &mut variables);
            read.map_err(|e| CliError::io(path, e))?;
        }
        let sources = args.compose_file.iter().map(|path| source(path));
        let sources: Vec<Source> = sources.collect::<CliResult<_>>()?;
        let first = sources.first().and_then(|first| Path::new(&first.path).parent());
        let directory = first.unwrap_or(Path::new("/")).to_string_lossy().into_owned();
        let project = Project { file: Value::Null, directory, variables, left_out: Vec::new() };
        let unset = RefCell::new(BTreeSet::new());
        let variable = |name: &str| {
            let value = project.variable(name);
            unset.borrow_mut().extend(value.is_none().then(|| name.to_owned()));
            value
        };
        let file = compose::load(&sources, &project.directory, &|path| fs::read(path), &variable);
        let mut profiles = args.profile.clone();
        if profiles.is_empty() {
            let listed = variable("COMPOSE_PROFILES").unwrap_or_default();
            profiles.extend(listed.split(',').map(|profile| profile.trim().to_owned()));
        }
        if args.env_file.is_empty() {
            project.warn_of_dotenv(unset.take());
        }
        let mut file = file.map_err(CliError::usage)?;
        let left_out = compose::select(&mut file, &profiles).map_err(CliError::usage)?;
        if !left_out.is_empty() {
            eprintln!("Leaving out services that need --profile: {}", left_out.join(", "));
        }
        Ok(Project { file, left_out, ..project })
    }

    /// The stack, without the contents of its secrets.
    pub(crate) fn stack(&self) -> CliResult<Stack> {
        let (files, variable) = (|name: &str| self.content(name), |name: &str| self.variable(name));
        let converted = compose::convert(&self.file, &self.directory, &files, &variable);
        let (stack, ignored) = converted.map_err(CliError::usage)?;
        let dropped = &stack.dropped_by_docker;
        if !dropped.is_empty() {
            eprintln!(
                "`docker stack deploy` would ignore these options, and so replace their services' \
                 tasks: {}. Both clients read an entry of `volumes` with `type: tmpfs`.",
                dropped.join(", ")
            );
        }
        if !ignored.is_empty() {
            eprintln!("Ignoring unsupported options: {}", ignored.join(", "));
        }
        Ok(stack)
    }

    /// Gives the requests for a stack's secrets the contents of their files.
    pub(super) fn fill_secrets(&self, stack: &mut Stack) -> CliResult<()> {
        for (name, request) in &mut stack.secrets {
            let file = stack.secret_files.get(name);
            let file =
                file.ok_or_else(|| CliError::usage(format!("secrets.{name}: it has no file")))?;
            let content = self.content(file).map(zeroize::Zeroizing::new);
            let content =
                content.map_err(|e| CliError::io(format!("secrets.{name}: {file}"), e))?;
            request["Data"] = BASE64_STANDARD.encode(content).into();
        }
        Ok(())
    }

    /// The merged file as YAML, if it is a valid stack.
    pub(super) fn into_yaml(self) -> CliResult<String> {
        self.stack()?;
        compose::print(self.file, &self.directory).map_err(CliError::usage)
    }

    fn content(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(Path::new(&self.directory).join(name))
    }

    fn variable(&self, name: &str) -> Option<String> {
        env::var(name).ok().or_else(|| self.variables.get(name).cloned())
    }

    /// Compose reads `.env` by itself, and `docker stack deploy` does not. It often has the values
    /// for a laptop, which must not reach a cluster unasked.
    fn warn_of_dotenv(&self, unset: BTreeSet<String>) {
        let text = self.content(".env").and_then(compose::decode).unwrap_or_default();
        let mut its = BTreeMap::new();
        // The variables before a wrong line are enough for a warning.
        let _ = dotenv::read(&text, &|_| None, &mut its);
        let missed: Vec<String> = unset.into_iter().filter(|name| its.contains_key(name)).collect();
        if !missed.is_empty() {
            let (missed, directory) = (missed.join(", "), &self.directory);
            eprintln!("Variables that are not set without `--env-file {directory}/.env`: {missed}");
        }
    }
}

/// Reads a file, or standard input for `-`.
fn source(path: &Path) -> CliResult<Source> {
    let failed = |e| CliError::io(format!("read {}", path.display()), e);
    let text = match path == Path::new("-") {
        true => io::read_to_string(io::stdin()),
        false => fs::read(path).and_then(compose::decode),
    };
    let absolute = paths::absolute(&path.to_string_lossy()).map_err(failed)?;
    Ok(Source { path: absolute, text: text.map_err(failed)? })
}
