//! Follows the remedy of a finding as an operator does: by the commands that it prints.

use super::{named, status};
use crate::fixture::sh;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::{Node, patiently, wait_for};

/// The beginnings of commands that only show something.
pub(super) const LOOKS: &[&str] = &[
    "shoal http certificates",
    "shoal http inspect",
    "shoal http routes",
    "shoal inspect ",
    "shoal lb inspect ",
    "shoal node ps ",
    "shoal overlay check",
    "shoal service explain ",
    "shoal service logs ",
    "shoal service ps ",
    "shoal stats --no-stream",
    "shoal status",
    "shoal swarm unlock-key",
    "shoal volume ls --cluster",
    "shoal volume recover --list ",
    "shoal volume where",
];

/// A finding that a node has named.
pub(crate) struct Advice<'a> {
    asked: &'a Node,
    pub(crate) finding: Value,
    /// Where commands are run.
    host: &'a Node,
    /// The answer to a command's question.
    input: &'a str,
}

/// Waits until a node names this fault of this object.
#[track_caller]
pub(crate) fn advised<'a>(node: &'a Node, fault: &str, object: &str) -> Advice<'a> {
    Advice {
        asked: node,
        finding: named(node, &[], fault, object).unwrap(),
        host: node,
        input: "y",
    }
}

impl<'a> Advice<'a> {
    pub(crate) fn on(self, host: &'a Node) -> Self {
        Advice { host, ..self }
    }

    pub(crate) fn answering(self, input: &'a str) -> Self {
        Advice { input, ..self }
    }

    /// Waits until the finding has these words. It can appear before its cause is known.
    #[track_caller]
    pub(crate) fn saying(self, words: &str) -> Self {
        self.with_words("What", words)
    }

    /// Waits until the remedy has these words.
    #[track_caller]
    pub(crate) fn advising(self, words: &str) -> Self {
        self.with_words("Remedy", words)
    }

    #[track_caller]
    fn with_words(self, part: &str, words: &str) -> Self {
        let has_words = |other: &Value| {
            let same = |field: &str| other[field] == self.finding[field];
            same("Object") && same("Fault") && other[part].as_str().unwrap().contains(words)
        };
        if has_words(&self.finding) {
            return self;
        }
        let finding = wait_for(&format!("{words:?} in {}", self.finding), patiently(), || {
            let status = status(self.asked, &[])?;
            let findings = status["Findings"].as_array().context("no findings")?;
            let found = findings.iter().find(|other| has_words(other));
            found.cloned().with_context(|| format!("{status}"))
        });
        Advice { finding: finding.unwrap(), ..self }
    }

    fn commands(&self) -> impl Iterator<Item = &str> {
        self.finding["Remedy"].as_str().unwrap().split('`').skip(1).step_by(2)
    }

    /// Runs the commands that only show something.
    #[track_caller]
    pub(crate) fn look(self) -> Self {
        for command in self.commands().filter(|one| LOOKS.iter().any(|look| one.starts_with(look)))
        {
            sh(self.host, command);
        }
        self
    }

    /// The first command of this form, in which `*` stands for what the status has filled in. `values`
    /// are those of the words in capitals.
    #[track_caller]
    pub(crate) fn command(&self, form: &str, values: &[(&str, &str)]) -> String {
        let found = self.commands().find(|command| has_form(command, form));
        let Some(found) = found else { panic!("no `{form}` in {}", self.finding) };
        values.iter().fold(found.to_owned(), |command, (word, value)| command.replace(word, value))
    }

    /// Runs that command, and waits until the finding has gone.
    #[track_caller]
    pub(crate) fn follow(self, form: &str, values: &[(&str, &str)]) {
        sh(self.host, &format!("exec <<<'{}'; {}", self.input, self.command(form, values)));
        self.gone();
    }

    /// Waits until the finding has gone. A service must have no other one in its place.
    #[track_caller]
    pub(crate) fn gone(self) {
        let is_service = self.finding["Object"].as_str().unwrap().starts_with("service ");
        let is_left = |other: &Value| {
            let same = |field: &str| other[field] == self.finding[field];
            same("Object") && (is_service || same("Fault") && same("Severity"))
        };
        wait_for(&format!("the end of {}", self.finding), patiently(), || {
            let status = status(self.asked, &[])?;
            let findings = status["Findings"].as_array().context("no findings")?;
            ensure!(!findings.iter().any(is_left), "{status}");
            Ok(())
        })
        .unwrap();
    }
}

fn has_form(command: &str, form: &str) -> bool {
    // After a pipe, it stands for a whole command.
    if let Some(first) = form.strip_suffix(" | *") {
        return command.split_once(" | ").is_some_and(|(start, _)| has_form(start, first));
    }
    let Some((fixed, rest)) = form.split_once('*') else { return command == form };
    command.strip_prefix(fixed).is_some_and(|text| {
        let word = text.find(' ').unwrap_or(text.len());
        (1..=word).any(|end| has_form(&text[end..], rest))
    })
}
