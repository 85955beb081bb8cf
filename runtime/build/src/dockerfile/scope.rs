//! What earlier instructions of a stage have set: variables, volumes and the working directory. Pure.

use super::{
    Dockerfile,
    instruction::Instruction,
    words::{Variables, expand, list, quote, split},
};
use serde::{Deserialize, de::IgnoredAny};
use shoal_common::clean_path;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that a stage may assign to variables in all. A step's environment has 2 MiB at most.
const MAX_ASSIGNED: usize = 16 << 20;

/// The settings of a stage's base, as in an image's configuration.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct BaseSettings {
    env: Option<Vec<String>>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    working_dir: Option<String>,
    pub(crate) on_build: Option<Vec<String>>,
    healthcheck: Option<Healthcheck>,
    pub(crate) shell: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Healthcheck {
    start_interval: Option<i64>,
}

/// What a stage passes to those that are based on it, besides its image.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inherited {
    pub(super) arguments: Variables,
    /// Of the health check, nanoseconds. Buildah 1.28 cannot store it.
    pub(crate) start_interval: Option<i64>,
}

impl Inherited {
    /// Buildah's flags for `TARGETARCH` and the like, to which a newer one lets no `ARG` assign.
    pub(crate) fn platform_flags(&self) -> impl Iterator<Item = String> {
        let arguments = self.arguments.iter().filter(|(name, _)| is_of_platform(name));
        arguments.map(|(name, value)| format!("--build-arg={name}={value}"))
    }
}

fn is_of_platform(name: &str) -> bool {
    let part = name.strip_prefix("BUILD").or(name.strip_prefix("TARGET"));
    matches!(part, Some("PLATFORM" | "OS" | "ARCH" | "VARIANT"))
}

pub(super) struct Scope<'a> {
    pub(super) file: &'a Dockerfile,
    pub(super) inherited: Inherited,
    pub(super) variables: Variables,
    /// The variables of `ENV`, which `ARG` does not override.
    environment: BTreeSet<String>,
    pub(super) volumes: BTreeSet<String>,
    directory: String,
    assigned: usize,
}

impl<'a> Scope<'a> {
    /// `parent` is given if the base is a stage.
    pub(super) fn new(
        file: &'a Dockerfile,
        base: &BaseSettings,
        parent: Option<Inherited>,
    ) -> Scope<'a> {
        let start_interval = base.healthcheck.as_ref().and_then(|check| check.start_interval);
        let inherited = parent.unwrap_or(Inherited { start_interval, ..Inherited::default() });
        let mut variables = inherited.arguments.clone();
        let mut environment = BTreeSet::new();
        for (name, value) in base.env.iter().flatten().filter_map(|it| it.split_once('=')) {
            variables.insert(name.to_owned(), value.to_owned());
            environment.insert(name.to_owned());
        }
        let directory = base.working_dir.clone().unwrap_or_default();
        let volumes = base.volumes.iter().flatten().map(|(path, _)| path.clone()).collect();
        Scope { file, volumes, inherited, variables, environment, directory, assigned: 0 }
    }

    pub(super) fn expand(&self, word: &str) -> Result<String, String> {
        expand(word, &self.variables, self.file.escape)
    }

    /// Joins a relative path to the working directory.
    pub(super) fn absolute(&self, path: &str) -> String {
        let directory = if path.starts_with('/') { "" } else { &self.directory };
        clean_path(&format!("/{directory}/{path}"))
    }

    /// Notes what an instruction sets.
    pub(super) fn follow(&mut self, instruction: &Instruction) -> Result<(), String> {
        let text = &instruction.arguments;
        match instruction.keyword.as_str() {
            "WORKDIR" => self.directory = self.absolute(&self.expand(text)?),
            "VOLUME" => {
                for word in list(text, self.file.escape) {
                    self.volumes.insert(self.expand(&word)?);
                }
            }
            "ENV" => self.set_environment(text)?,
            "ARG" => drop(self.declare(text)?),
            _ => {}
        }
        Ok(())
    }

    /// Notes the variables of an `ARG`, and returns the instruction with their values.
    pub(super) fn declare(&mut self, text: &str) -> Result<String, String> {
        let mut names = Vec::new();
        for word in split(text, self.file.escape) {
            let name = word.split('=').next().unwrap_or(word);
            let value = match (self.file.given.get(name), word.split_once('=')) {
                (Some(given), _) => Some(given.clone()),
                (None, Some((_, default))) => Some(self.expand(default)?),
                (None, None) => {
                    self.file.globals.get(name).or(self.inherited.arguments.get(name)).cloned()
                }
            };
            if let Some(value) = value {
                self.count(&value)?;
                if !self.environment.contains(name) {
                    self.variables.insert(name.to_owned(), value.clone());
                }
                self.inherited.arguments.insert(name.to_owned(), value);
            }
            names.push(name);
        }
        self.declaration(names)
    }

    /// An `ARG` with the present values. Those of the client and the platform reach Buildah as flags.
    pub(super) fn declaration(&self, names: Vec<&str>) -> Result<String, String> {
        let mut words = Vec::new();
        for name in names {
            words.push(match self.inherited.arguments.get(name) {
                Some(value) if !self.file.given.contains_key(name) && !is_of_platform(name) => {
                    format!("{name}={}", quote(value)?)
                }
                _ => name.to_owned(),
            });
        }
        // Buildah 1.28 gives a name without a value that of the name before it.
        words.sort_by_key(|word| word.contains('='));
        Ok(format!("ARG {}", words.join(" ")))
    }

    fn set_environment(&mut self, text: &str) -> Result<(), String> {
        let pairs = match text.split_once(char::is_whitespace) {
            Some((name, value)) if !name.contains('=') => vec![(name, value.trim_start())],
            _ => split(text, self.file.escape).iter().filter_map(|it| it.split_once('=')).collect(),
        };
        // All values of one instruction see the variables from before it.
        let mut new = Variables::new();
        for (name, value) in pairs {
            let value = self.expand(value)?;
            self.count(&value)?;
            new.insert(self.expand(name)?, value);
        }
        self.environment.extend(new.keys().cloned());
        self.variables.extend(new);
        Ok(())
    }

    fn count(&mut self, value: &str) -> Result<(), String> {
        self.assigned += value.len();
        if self.assigned > MAX_ASSIGNED {
            return Err(format!("the stage's variables have more than {MAX_ASSIGNED} bytes"));
        }
        Ok(())
    }
}
