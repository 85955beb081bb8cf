//! Finds the images that a Dockerfile needs, and puts ids in the place of their names. Pure.
//!
//! So the node decides what a name means, as it does for containers, and builds that run at the same
//! time share no names in Buildah's store. All else in the file is left to Buildah.

#[cfg(test)]
mod tests;
mod words;

use crate::options::Options;
use std::collections::BTreeSet;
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

/// A Dockerfile that is ready for Buildah, but for the ids of its bases.
#[derive(Debug, Default)]
pub(crate) struct Dockerfile {
    pieces: Vec<Piece>,
    /// Of the stages that the target needs.
    pub(crate) bases: Vec<Base>,
    /// The target as the file spells it: Docker ignores case there, and Buildah does not.
    pub(crate) target: Option<String>,
    /// Whether a needed stage runs a command.
    pub(crate) runs: bool,
    pub(crate) has_here_documents: bool,
}

#[derive(Debug)]
enum Piece {
    Text(String),
    /// An index of the bases.
    Base(usize),
}

#[derive(Default)]
struct Instruction<'a> {
    /// Number of its first line.
    number: usize,
    /// Its lines as written, after the comments before it.
    written: &'a str,
    /// The same as one line, without comments.
    line: String,
    /// The here-documents after it.
    documents: &'a str,
    /// Index of its stage; `None` before the first `FROM`.
    stage: Option<usize>,
}

/// Reads the names in instructions.
struct Reader<'a> {
    options: &'a Options,
    escape: char,
    variables: Variables,
    /// The names of all stages; empty for those without one.
    stages: Vec<String>,
    needed: BTreeSet<usize>,
    bases: Vec<Base>,
}

impl Dockerfile {
    /// `host` is this node's platform.
    pub(crate) fn read(text: &str, options: &Options, host: &str) -> Result<Dockerfile, String> {
        let text = text.trim_start_matches('\u{feff}');
        let escape = escape_of(text);
        let mut instructions = instructions(text, escape)?;
        let variables = platform_variables(host, options.platform.as_deref().unwrap_or(host));
        let (stages, needed, bases) = Default::default();
        let mut reader = Reader { options, escape, variables, stages, needed, bases };
        for instruction in &mut instructions {
            reader.declare(&instruction.line).map_err(|why| instruction.error(&why))?;
            instruction.stage = reader.stages.len().checked_sub(1);
        }
        let last = reader.stages.len().checked_sub(1);
        let mut target = last.ok_or("the Dockerfile has no FROM instruction")?;
        let mut file = Dockerfile::default();
        if let Some(name) = &options.target {
            let found = reader.stage(name, usize::MAX);
            target = found.ok_or(format!("target stage {name:?} could not be found"))?;
            file.target = Some(reader.stages[target].clone());
        }
        reader.needed.insert(target);
        // Stages need only earlier ones, so one pass from the end finds all.
        for instruction in instructions.iter().rev() {
            let mut pieces = None;
            if let Some(stage) = instruction.stage.filter(|stage| reader.needed.contains(stage)) {
                let rewritten = reader.rewrite(&instruction.line, stage);
                pieces = rewritten.map_err(|why| instruction.error(&why))?;
                file.runs |= keyword(&instruction.line) == "RUN";
            }
            let pieces = pieces.unwrap_or_else(|| vec![Piece::Text(instruction.written.into())]);
            file.has_here_documents |= !instruction.documents.is_empty();
            file.pieces.push(Piece::Text(instruction.documents.to_owned()));
            file.pieces.extend(pieces.into_iter().rev());
        }
        // A rewritten first instruction has lost the comments before it.
        file.pieces.extend((escape == '`').then(|| Piece::Text("# escape=`\n\n".to_owned())));
        file.pieces.reverse();
        Ok(Dockerfile { bases: reader.bases, ..file })
    }

    /// The text for Buildah, with one id for each of the bases.
    pub(crate) fn with(&self, ids: &[String]) -> String {
        let texts = self.pieces.iter().map(|piece| match piece {
            Piece::Text(text) => text.as_str(),
            Piece::Base(index) => ids[*index].as_str(),
        });
        texts.collect()
    }
}

impl Instruction<'_> {
    fn error(&self, why: &str) -> String {
        format!("dockerfile parse error on line {}: {why}", self.number)
    }
}

impl Reader<'_> {
    /// Notes a stage, or the variables of an `ARG` before the first one.
    fn declare(&mut self, line: &str) -> Result<(), String> {
        let words = split(line, self.escape);
        let mut words = words.into_iter().skip(1).skip_while(|word| word.starts_with("--"));
        match keyword(line).as_str() {
            "FROM" => match words.collect::<Vec<_>>()[..] {
                [_] => self.stages.push(String::new()),
                [_, word, name] if word.eq_ignore_ascii_case("as") => self.stages.push(name.into()),
                _ => return Err("FROM requires either one or three arguments".to_owned()),
            },
            "ARG" if self.stages.is_empty() => words.try_for_each(|word| {
                let (name, default) =
                    word.split_once('=').map_or((word, None), |(name, text)| (name, Some(text)));
                let value = match self.options.arguments.get(name) {
                    Some(given) => Some(given.clone()),
                    None => default.map(|text| self.expand(text)).transpose()?,
                };
                self.variables.extend(value.map(|value| (name.to_owned(), value)));
                Ok::<(), String>(())
            })?,
            other if self.stages.is_empty() => {
                return Err(format!("{other} is before the first FROM, where only ARG may be"));
            }
            _ => {}
        }
        Ok(())
    }

    /// The instruction with the stages and images that it names replaced; `None` if it names none.
    fn rewrite(&mut self, line: &str, stage: usize) -> Result<Option<Vec<Piece>>, String> {
        let keyword = keyword(line);
        let mut rest = line.get(keyword.len()..).unwrap_or_default().trim_start();
        let mut pieces = vec![Piece::Text(format!("{keyword} "))];
        let (mut platform, mut names_one) = (self.options.platform.clone(), keyword == "FROM");
        while rest.starts_with("--") {
            let flag = split(rest, self.escape).first().copied().unwrap_or(rest);
            rest = rest[flag.len()..].trim_start();
            match (keyword.as_str(), flag.split_once('=')) {
                ("FROM", Some(("--platform", value))) => {
                    platform = Some(self.expand(value)?).filter(|it| !it.is_empty()).or(platform);
                    pieces
                        .extend(platform.iter().map(|it| Piece::Text(format!("--platform={it}"))));
                }
                ("COPY", Some(("--from", value))) => {
                    names_one = true;
                    pieces.extend([Piece::Text("--from=".into()), self.source(value, stage)?]);
                }
                ("RUN", Some(("--mount", fields))) => {
                    let mut before = "--mount=";
                    for field in fields.split(',') {
                        pieces.push(Piece::Text(std::mem::replace(&mut before, ",").into()));
                        if let Some(value) = field.strip_prefix("from=") {
                            names_one = true;
                            pieces
                                .extend([Piece::Text("from=".into()), self.source(value, stage)?]);
                        } else {
                            pieces.push(Piece::Text(field.into()));
                        }
                    }
                }
                _ => pieces.push(Piece::Text(flag.into())),
            }
            pieces.push(Piece::Text(" ".into()));
        }
        if keyword == "FROM" {
            let word = split(rest, self.escape).first().copied().unwrap_or(rest);
            rest = &rest[word.len()..];
            let name = self.expand(word)?;
            if name.is_empty() {
                return Err(format!("base name ({word}) should not be blank"));
            }
            pieces.push(self.need(name, stage, platform));
        }
        pieces.push(Piece::Text(format!("{rest}\n")));
        Ok(names_one.then_some(pieces))
    }

    /// What `from=` names: a stage by its name or number, or an image.
    fn source(&mut self, word: &str, stage: usize) -> Result<Piece, String> {
        let name = self.expand(word)?;
        match name.parse::<usize>() {
            Ok(number) if number < stage => {
                self.needed.insert(number);
                Ok(Piece::Text(name))
            }
            _ if name.is_empty() => {
                Err(format!("from={word} is blank: give its ARG before the first FROM"))
            }
            _ if self.stage(&name, stage).is_none() && self.stage(&name, usize::MAX).is_some() => {
                Err(format!("stage {name} must be defined before the stage that uses it"))
            }
            _ => Ok(self.need(name, stage, self.options.platform.clone())),
        }
    }

    /// Notes that a stage needs an earlier stage or an image.
    fn need(&mut self, name: String, stage: usize, platform: Option<String>) -> Piece {
        if let Some(earlier) = self.stage(&name, stage) {
            self.needed.insert(earlier);
            return Piece::Text(self.stages[earlier].clone());
        }
        if name == "scratch" {
            return Piece::Text(name);
        }
        let base = Base { name, platform };
        Piece::Base(self.bases.iter().position(|known| *known == base).unwrap_or_else(|| {
            self.bases.push(base);
            self.bases.len() - 1
        }))
    }

    fn stage(&self, name: &str, before: usize) -> Option<usize> {
        self.stages.iter().take(before).rposition(|stage| stage.eq_ignore_ascii_case(name))
    }

    fn expand(&self, word: &str) -> Result<String, String> {
        expand(word, &self.variables, self.escape)
    }
}

fn keyword(line: &str) -> String {
    line.split_whitespace().next().unwrap_or_default().to_ascii_uppercase()
}

/// The character that continues lines, which a directive in the first lines may change.
fn escape_of(text: &str) -> char {
    let mut directives = text.lines().map_while(|line| line.strip_prefix('#')?.split_once('='));
    let is_set = |(name, value): (&str, &str)| {
        name.trim().eq_ignore_ascii_case("escape") && value.trim() == "`"
    };
    if directives.any(is_set) { '`' } else { '\\' }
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

fn instructions(mut text: &str, escape: char) -> Result<Vec<Instruction<'_>>, String> {
    let (mut all, mut number) = (Vec::new(), 0);
    while !text.is_empty() {
        let (mut next, mut length) = (Instruction::default(), 0);
        for line in text.split_inclusive('\n') {
            (length, number) = (length + line.len(), number + 1);
            if line.trim().is_empty() || line.trim_start().starts_with('#') {
                continue;
            }
            let is_first = next.line.is_empty();
            next.number = if is_first { number } else { next.number };
            let line = if is_first { line.trim() } else { line.trim_end() };
            let continued = line.strip_suffix(escape);
            next.line += continued.unwrap_or(line);
            if continued.is_none() {
                break;
            }
        }
        (next.written, text) = text.split_at(length);
        (next.documents, text) = text.split_at(here_documents(&next.line, text, escape));
        number += next.documents.lines().count();
        all.extend((!next.line.is_empty()).then_some(next));
        if all.len() > MAX_INSTRUCTIONS {
            return Err(format!("the Dockerfile has more than {MAX_INSTRUCTIONS} instructions"));
        }
    }
    Ok(all)
}

/// The length of an instruction's here-documents at the beginning of the text after it.
fn here_documents(line: &str, after: &str, escape: char) -> usize {
    if !["RUN", "COPY", "ADD", "ONBUILD"].contains(&keyword(line).as_str()) {
        return 0;
    }
    let (mut lines, mut read, mut length) = (after.split_inclusive('\n'), 0, 0);
    for word in split(line, escape) {
        let word = word.trim_start_matches(|c: char| c.is_ascii_digit());
        let Some(end) = word.strip_prefix("<<") else { continue };
        let end = end.trim_start_matches('-').trim_matches(['"', '\'']);
        if end.is_empty() || end.contains('<') {
            continue;
        }
        let is_end = |line: &str| {
            read += line.len();
            line.trim_start_matches('\t').trim_end_matches(['\r', '\n']) == end
        };
        // Without its end it is text for the shell.
        if lines.any(is_end) {
            length = read;
        }
    }
    length
}
