//! Where the variables of stack files get their values.

use super::{Output, reading::read_argument};
use crate::error::{CliError, CliResult};
use shoal_stackfile::{PROJECT_NAME, dotenv};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    env,
    path::{Path, PathBuf},
};

#[derive(Clone, Default)]
pub(super) struct Variables {
    /// Those of `--env-file`, or else of `.env`. The environment goes before them.
    of_files: BTreeMap<String, String>,
    /// The `.env`, if it was read without being asked for.
    found: Option<PathBuf>,
    /// The variables that got their values from it.
    taken: RefCell<BTreeSet<String>>,
    /// The name of the stack, or what stands for it.
    pub(super) project: Option<String>,
    /// The project's name in the environment or the files, whatever the stack is called.
    pub(super) compose_name: Option<String>,
}

impl Variables {
    pub(super) fn read(
        given: &[PathBuf],
        directory: &str,
        stack: Option<&str>,
        output: &Output,
    ) -> CliResult<Self> {
        let is_off = env::var("COMPOSE_DISABLE_ENV_FILE")
            .is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
        let usual = Path::new(directory).join(".env");
        let found = (given.is_empty() && !is_off && usual.is_file()).then_some(usual);
        let (project, mut of_files) = (stack.map(str::to_owned), BTreeMap::new());
        of_files.extend(project.clone().map(|name| (PROJECT_NAME.to_owned(), name)));
        let mut as_compose = BTreeMap::new();
        for path in given.iter().chain(&found) {
            let remedy = found.as_ref().map_or("", |_| " (`--env-file /dev/null` leaves it out)");
            let failed = |e: String| CliError::io(format!("read {}{remedy}", path.display()), e);
            let text = read_argument(path).and_then(|bytes| dotenv::decode(&bytes));
            let text = text.map_err(|e| failed(e.to_string()))?;
            let read = dotenv::read(&text, &|name| env::var(name).ok(), &mut of_files);
            if !read.map_err(|e| failed(e.to_string()))?.is_empty() {
                output.warn_about(path.display(), dotenv::UNSET);
            }
            // This fails only if the file requires a name that it does not set.
            let _ = dotenv::read(&text, &|name| env::var(name).ok(), &mut as_compose);
        }
        let compose_name = env::var(PROJECT_NAME).ok().or(as_compose.remove(PROJECT_NAME));
        let compose_name = compose_name.filter(|name| !name.is_empty());
        Ok(Variables { of_files, found, project, compose_name, ..Variables::default() })
    }

    /// A value of the environment or of `--env-file`.
    pub(super) fn explicit(&self, name: &str) -> Option<String> {
        let of_files = || self.of_files.get(name).filter(|_| self.found.is_none()).cloned();
        env::var(name).ok().or_else(of_files)
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        // Two stacks from one directory must not get the same name from its `.env`.
        let project = || self.project.clone().filter(|_| name == PROJECT_NAME);
        self.explicit(name).or_else(project).or_else(|| {
            let value = self.of_files.get(name)?;
            self.taken.borrow_mut().insert(name.to_owned());
            Some(value.clone())
        })
    }

    /// `docker stack deploy` reads no `.env`, and it may have the values for a laptop.
    pub(super) fn tell(&self, output: &Output) {
        let taken = Vec::from_iter(self.taken.take()).join(", ");
        if let Some(path) = self.found.as_ref().filter(|_| !taken.is_empty()) {
            output.explain(format!("Taking variables from {}: {taken}", path.display()));
        }
    }
}
