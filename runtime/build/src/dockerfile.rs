//! Reads a Dockerfile: the stages that its target needs, and the images that these need. Pure.
//!
//! Buildah gets ids in the place of names. So the node decides what a name means, as it does for
//! containers, and builds that run at the same time share no names in Buildah's store.

mod copy;
mod instruction;
mod mode;
mod needs;
mod pattern;
mod run;
mod scope;
mod steps;
#[cfg(test)]
mod tests;
mod words;

pub(crate) use copy::{CopyStep, Files, Selection, WILDCARDS};
pub use needs::UsedPaths;
pub(crate) use run::{MountKind, RunStep, Script};
pub(crate) use scope::{BaseSettings, Inherited};
pub(crate) use steps::{Action, Step};
pub(crate) use words::quote;

use crate::options::{NamedContext, Options};
use instruction::{Instruction, escape_of, instructions};
use shoal_images::Reference;
use std::collections::{BTreeMap, BTreeSet};
use words::{Variables, expand, split};

/// Maximum number of instructions. An image has at most 500 layers.
pub(crate) const MAX_INSTRUCTIONS: usize = 5_000;

/// An image that a build needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// Its name or id as in the Dockerfile, with variables replaced.
    pub name: String,
    /// The platform that the Dockerfile or the client asks for.
    pub platform: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Dockerfile {
    /// Those that the target needs, by their numbers. The last one is the target.
    pub(crate) stages: BTreeMap<usize, Stage>,
    /// Of these stages.
    pub(crate) bases: Vec<Base>,
    pub(crate) escape: char,
    /// The names of all `ARG`s.
    pub(crate) declared: BTreeSet<String>,
    /// The variables from before the first stage.
    globals: Variables,
    /// The client's values for `ARG`.
    given: Variables,
}

#[derive(Debug, Default)]
pub(crate) struct Stage {
    /// Empty if it has none.
    pub(crate) name: String,
    pub(crate) from: Instruction,
    pub(crate) base: Source,
    pub(crate) platform: Option<String>,
    instructions: Vec<Instruction>,
    /// What each word after `from=` means.
    sources: BTreeMap<String, Source>,
}

/// Where files come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Source {
    #[default]
    Scratch,
    Context,
    /// An additional context, by its number.
    Directory(usize),
    /// An index of the bases.
    Base(usize),
    Stage(usize),
}

/// Reads the names in instructions.
struct Reader<'a> {
    options: &'a Options,
    file: Dockerfile,
    /// The names of all stages.
    names: Vec<String>,
    needed: BTreeSet<usize>,
}

impl Dockerfile {
    /// `host` is this node's platform.
    pub(crate) fn read(text: &str, options: &Options, host: &str) -> Result<Dockerfile, String> {
        let text = text.trim_start_matches('\u{feff}');
        let file = Dockerfile {
            escape: escape_of(text),
            globals: platform_variables(host, options.platform.as_deref().unwrap_or(host)),
            given: options.arguments.clone(),
            ..Dockerfile::default()
        };
        let mut reader = Reader { options, file, names: Vec::new(), needed: BTreeSet::new() };
        let mut stages = Vec::new();
        for instruction in instructions(text, reader.file.escape)? {
            reader.declare(&instruction).map_err(|why| instruction.error(&why))?;
            if instruction.keyword == "FROM" {
                let name = reader.names[stages.len()].clone();
                stages.push(Stage { name, from: instruction, ..Stage::default() });
            } else if let Some(stage) = stages.last_mut() {
                stage.instructions.push(instruction);
            }
        }
        let last = stages.len().checked_sub(1);
        let mut target = last.ok_or("the Dockerfile has no FROM instruction")?;
        if let Some(name) = &options.target {
            let found = reader.stage(name, usize::MAX);
            target = found.ok_or(format!("target stage {name:?} could not be found"))?;
        }
        reader.needed.insert(target);
        // Stages need only earlier ones, so one pass from the end finds all.
        for (number, mut stage) in stages.into_iter().enumerate().rev() {
            if reader.needed.contains(&number) {
                reader.find_sources(&mut stage, number)?;
                reader.find_base(&mut stage, number).map_err(|why| stage.from.error(&why))?;
                reader.file.stages.insert(number, stage);
            }
        }
        Ok(reader.file)
    }

    /// Whether a needed stage runs a command.
    pub(crate) fn runs(&self) -> bool {
        self.stages.values().flat_map(|stage| &stage.instructions).any(|it| it.keyword == "RUN")
    }
}

impl Reader<'_> {
    /// Notes the name of a stage, or the variables of an `ARG`.
    fn declare(&mut self, instruction: &Instruction) -> Result<(), String> {
        let words = split(&instruction.arguments, self.file.escape);
        match instruction.keyword.as_str() {
            "FROM" => match words[..] {
                [_] => self.names.push(String::new()),
                [_, word, name] if word.eq_ignore_ascii_case("as") => self.names.push(name.into()),
                _ => return Err("FROM requires either one or three arguments".to_owned()),
            },
            "ARG" => words.into_iter().try_for_each(|word| self.declare_argument(word))?,
            other if self.names.is_empty() => {
                return Err(format!("{other} is before the first FROM, where only ARG may be"));
            }
            _ => {}
        }
        Ok(())
    }

    fn declare_argument(&mut self, word: &str) -> Result<(), String> {
        let name = word.split('=').next().unwrap_or(word);
        self.file.declared.insert(name.to_owned());
        if self.names.is_empty() {
            let value = match self.options.arguments.get(name) {
                Some(given) => Some(given.clone()),
                None => word.split_once('=').map(|(_, text)| self.expand(text)).transpose()?,
            };
            self.file.globals.extend(value.map(|value| (name.to_owned(), value)));
        }
        Ok(())
    }

    fn find_sources(&mut self, stage: &mut Stage, number: usize) -> Result<(), String> {
        for instruction in stage.instructions.iter().rev() {
            let mounted =
                instruction.values("mount").filter_map(|it| run::fields(it).remove("from"));
            for word in instruction.values("from").map(str::to_owned).chain(mounted) {
                let source = self.source(&word, number).map_err(|why| instruction.error(&why))?;
                stage.sources.insert(word, source);
            }
        }
        Ok(())
    }

    fn find_base(&mut self, stage: &mut Stage, number: usize) -> Result<(), String> {
        let platform = stage.from.value("platform").map(|word| self.expand(word)).transpose()?;
        stage.platform = platform.filter(|it| !it.is_empty()).or(self.options.platform.clone());
        let word = split(&stage.from.arguments, self.file.escape)[0];
        let name = self.expand(word)?;
        if name.is_empty() {
            return Err(format!("base name ({word}) should not be blank"));
        }
        if let Some(flag) = stage.from.flags_without(&["platform"]).split_whitespace().next() {
            return Err(format!("unknown flag: {flag}"));
        }
        stage.base = self.need(name, number, stage.platform.clone());
        Ok(())
    }

    /// What `from=` names: an additional context, a stage by its name or number, or an image.
    fn source(&mut self, word: &str, stage: usize) -> Result<Source, String> {
        let name = self.expand(word)?;
        let is_defined = self.stage(&name, stage).is_some() || self.context(&name).is_some();
        match name.parse::<usize>() {
            Ok(number) if number < stage => {
                self.needed.insert(number);
                Ok(Source::Stage(number))
            }
            _ if name.is_empty() => {
                Err(format!("from={word} is blank: declare its ARG before the first FROM"))
            }
            _ if !is_defined && self.stage(&name, usize::MAX).is_some() => {
                Err(format!("stage {name} must be defined before the stage that uses it"))
            }
            _ => Ok(self.need(name, stage, self.options.platform.clone())),
        }
    }

    /// Notes that a stage needs an earlier stage or an image. An additional context replaces both.
    fn need(&mut self, name: String, stage: usize, platform: Option<String>) -> Source {
        let name = match (self.context(&name), self.stage(&name, stage)) {
            (Some(NamedContext::Directory(number)), _) => return Source::Directory(*number),
            (Some(NamedContext::Image(image)), _) => image.clone(),
            (None, Some(earlier)) => {
                self.needed.insert(earlier);
                return Source::Stage(earlier);
            }
            (None, None) => name,
        };
        if name == "scratch" {
            return Source::Scratch;
        }
        let base = Base { name, platform };
        let bases = &mut self.file.bases;
        Source::Base(bases.iter().position(|known| *known == base).unwrap_or_else(|| {
            bases.push(base);
            bases.len() - 1
        }))
    }

    /// `alpine` and `docker.io/library/alpine:latest` name the same context.
    fn context(&self, name: &str) -> Option<&NamedContext> {
        let usual = |name: &str| {
            let name = Reference::parse(name).map_or(name.to_lowercase(), |it| it.familiar());
            name.trim_end_matches(":latest").to_owned()
        };
        let found = self.options.contexts.iter().find(|(its, _)| usual(its) == usual(name));
        found.map(|(_, context)| context)
    }

    fn stage(&self, name: &str, before: usize) -> Option<usize> {
        self.names.iter().take(before).rposition(|stage| stage.eq_ignore_ascii_case(name))
    }

    fn expand(&self, word: &str) -> Result<String, String> {
        expand(word, &self.file.globals, self.file.escape)
    }
}

/// `BUILDPLATFORM`, `TARGETARCH` and the like.
fn platform_variables(host: &str, target: &str) -> Variables {
    let mut variables = Variables::new();
    for (prefix, platform) in [("BUILD", host), ("TARGET", target)] {
        let values = [platform].into_iter().chain(platform.split('/')).chain([""]);
        for (name, value) in ["PLATFORM", "OS", "ARCH", "VARIANT"].into_iter().zip(values) {
            variables.insert(format!("{prefix}{name}"), value.to_owned());
        }
    }
    variables
}
