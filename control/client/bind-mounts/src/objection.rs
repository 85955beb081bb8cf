//! Why a deployment stops to protect data, and how the user can continue.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The number of names that a sentence lists.
const MAX_LISTED: usize = 4;
/// A longer command continues on the next line.
const MAX_COMMAND_WIDTH: usize = 240;

/// What a deployment must not do unasked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rule {
    /// Start a writer on data that something outside the files still writes.
    SecondWriter,
    /// Give a mount empty or outdated storage while its data is elsewhere.
    LeftData,
    /// Delete files that this checkout lacks, or drop its edits.
    Files,
    /// Create a volume that the file declares as external.
    ExternalVolume,
}

/// One reason to stop.
#[derive(Clone, Debug)]
pub struct Objection {
    /// The rule that it would break.
    pub rule: Rule,
    /// One line that names the data and what would happen to it.
    pub danger: String,
    /// The files that it is about.
    pub files: Vec<String>,
    /// One for each intention that the user may have. The first loses nothing.
    pub remedies: Vec<Remedy>,
}

/// One way to continue.
#[derive(Clone, Debug)]
pub struct Remedy {
    /// What it achieves.
    pub intention: &'static str,
    /// What to do before deploying again.
    pub steps: Vec<String>,
    /// What to add to the user's command.
    pub flag: Option<String>,
}

/// All reasons to stop one deployment.
#[derive(Clone, Debug)]
pub struct Objections {
    /// The user's command.
    pub command: String,
    /// Its words that follow the flags.
    pub arguments: String,
    /// The services that the objections name, or else the stack.
    pub subjects: Vec<String>,
    /// The most dangerous comes first.
    pub all: Vec<Objection>,
}

impl Objection {
    pub(crate) fn new(rule: Rule, danger: String, remedies: Vec<Remedy>) -> Objection {
        tracing::debug!(?rule, reason = danger, "the deployment would endanger data");
        Objection { rule, danger, files: Vec::new(), remedies }
    }
}

impl Remedy {
    pub(crate) fn flag(intention: &'static str, flag: String) -> Remedy {
        Remedy { intention, steps: Vec::new(), flag: Some(flag) }
    }

    pub(crate) fn step(intention: &'static str, step: String) -> Remedy {
        Remedy { intention, steps: vec![step], flag: None }
    }

    pub(crate) fn prune() -> Remedy {
        Remedy::flag("To remove the former service first, and keep its data", "--prune".to_owned())
    }

    pub(crate) fn leave(data: &str) -> Remedy {
        let intention = "To continue without that data, which is not deleted";
        Remedy::flag(intention, format!("--leave-data {}", quoted(data)))
    }
}

impl fmt::Display for Objections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Objections that offer the same choices are answered together, with one command.
        let mut groups: BTreeMap<_, Vec<&Objection>> = BTreeMap::new();
        for objection in &self.all {
            let choices = Vec::from_iter(objection.remedies.iter().map(|remedy| remedy.intention));
            groups.entry((objection.rule, choices)).or_default().push(objection);
        }
        for ((_, choices), group) in &groups {
            for objection in group {
                writeln!(f, "{}", objection.danger)?;
                objection.files.iter().try_for_each(|file| writeln!(f, "    {file}"))?;
            }
            for (index, intention) in choices.iter().enumerate() {
                writeln!(f, "  {intention}:")?;
                self.write_commands(f, group.iter().map(|objection| &objection.remedies[index]))?;
            }
            writeln!(f)?;
        }
        // A CI system may show only the last line.
        write!(f, "Nothing was changed, to protect the data of {}", listed(&self.subjects))
    }
}

impl Objections {
    fn write_commands<'a>(
        &self,
        f: &mut fmt::Formatter<'_>,
        remedies: impl Iterator<Item = &'a Remedy>,
    ) -> fmt::Result {
        let mut written = BTreeSet::new();
        let mut flags = BTreeSet::new();
        for remedy in remedies {
            for step in remedy.steps.iter().filter(|step| written.insert(*step)) {
                writeln!(f, "    {step}")?;
            }
            flags.extend(remedy.flag.as_deref());
        }
        let mut line = self.command.clone();
        for flag in flags {
            if line.len() + flag.len() > MAX_COMMAND_WIDTH {
                writeln!(f, "    {line} \\")?;
                line = " ".to_owned();
            }
            line = format!("{line} {flag}");
        }
        writeln!(f, "    {}", format!("{line} {}", self.arguments).trim_end())
    }
}

/// One word of a shell command.
pub(crate) fn quoted(word: &str) -> String {
    shoal_model::data::DataId::parse(word).quoted()
}

/// The first few names, and the number of the others.
pub(crate) fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(MAX_LISTED).map(|name| name.as_ref().to_owned());
    let text = Vec::from_iter(first).join(", ");
    match names.count() {
        0 => text,
        others => format!("{text} and {others} more"),
    }
}
