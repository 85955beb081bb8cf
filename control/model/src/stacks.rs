//! The history of each stack: its last deployments, and the data that they mounted.
//!
//! `control/features/stacks` writes these records. Pruning, roles and the survey of a deployment
//! read them.
mod call;
mod content;
mod declared_calls;
mod report;
mod running;
mod stored;

pub use call::{
    AWAITS_CLIENT, Acquisition, Author, Beginning, LEASE_HEADER, LEASE_TIME, LeaseAction, LeaseId,
    RUN_TIME, StackCall,
};
pub use content::{Condition, MountRecord, Prerequisite, RevisionContent, RevisionService};
pub use declared_calls::{DECLARED_CALLS, DeclaredCalls};
pub use report::{Difference, DifferenceKind, RevisionReport};
pub use running::{running_content, running_stacks, services_of};
pub use stored::{CONTENTS, GRANTS, HISTORIES, Parts, USES, Uses, of_project};
pub use stored::{all_histories, history, retained_images, uses};

use crate::{DependencyKind, Timestamp, access::Permit};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// The number of revisions that a stack keeps. The oldest expire first.
pub const MAX_REVISIONS: usize = 10;
/// The longest name of a stack, in bytes. It is the limit for a service's name.
const MAX_NAME: usize = 63;

/// Whether a stack with this name can have a history. No service's name starts with another one.
pub fn is_stack_name(name: &str) -> bool {
    name.len() <= MAX_NAME
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Counts the revisions of one stack, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RevisionNumber(pub u64);

impl fmt::Display for RevisionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How a deployment ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Its client is still working.
    #[default]
    InProgress,
    /// All services became ready.
    Succeeded,
    /// All changes were made, and the client did not wait for the tasks.
    Detached,
    /// The client reported an error.
    Failed,
    /// The client stopped renewing its lease.
    Interrupted,
    /// The stack was already running when its history began.
    Adopted,
}

impl Outcome {
    /// Whether the whole revision was applied, so that a rollback may choose it.
    pub fn is_complete(self) -> bool {
        matches!(self, Outcome::Succeeded | Outcome::Detached | Outcome::Adopted)
    }

    /// The word that users see.
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::InProgress => "in-progress",
            Outcome::Succeeded => "succeeded",
            Outcome::Detached => "detached",
            Outcome::Failed => "failed",
            Outcome::Interrupted => "interrupted",
            Outcome::Adopted => "adopted",
        }
    }
}

/// Where a revision's files were, according to its client. Empty for an adopted revision.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Origin {
    /// The name that Compose would give the project.
    pub project: String,
    /// The client's host name.
    pub machine: String,
    /// The project's directory on that machine.
    pub directory: String,
    /// What else identifies the project, such as a digest of its Git remote. `None` from clients up
    /// to 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub marks: Option<BTreeSet<String>>,
}

impl Origin {
    /// The mark of a project whose name is chosen in its files, and is not only its directory's.
    pub const NAMED: &str = "named";

    /// Whether this is the project of an earlier revision. Equal names of directories are no evidence.
    pub fn continues(&self, earlier: &Origin) -> bool {
        let is_same_place = self.machine == earlier.machine && self.directory == earlier.directory;
        let has_common_mark = match (&self.marks, &earlier.marks) {
            (Some(own), Some(others)) => !own.is_disjoint(others),
            (Some(own), None) => own.contains(Origin::NAMED),
            // An earlier client expects that the name is enough.
            (None, _) => true,
        };
        self.project == earlier.project && (is_same_place || has_common_mark)
    }
}

/// One deployment. A [`History`] lists revisions without their content.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Revision<C = RevisionContent> {
    /// Its number.
    pub number: RevisionNumber,
    /// The user, as in the audit log. Empty for an adopted revision.
    pub author: String,
    /// When it began.
    #[serde(rename = "StartedNano")]
    pub started: Timestamp,
    /// When it ended.
    #[serde(rename = "FinishedNano")]
    pub finished: Option<Timestamp>,
    /// How it ended.
    pub outcome: Outcome,
    /// For a rollback, the revision that it returned to.
    pub restores: Option<RevisionNumber>,
    /// Where its files were.
    pub origin: Origin,
    /// What was deployed.
    pub content: C,
}

impl<C> Revision<C> {
    /// The same revision with another form of its content.
    pub fn with_content<D>(self, content: D) -> Revision<D> {
        let Revision { number, author, started, finished, outcome, restores, origin, .. } = self;
        Revision { number, author, started, finished, outcome, restores, origin, content }
    }
}

/// What a [`History`] has in place of a revision's content.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Outline {
    /// The number of services.
    pub services: usize,
    /// The stored size.
    pub bytes: usize,
    /// The token of the deployer that wrote the content. It also limits every rollback to this
    /// revision. Responses omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permit: Option<Permit>,
}

/// The retained revisions of one stack.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct History {
    /// The oldest comes first.
    pub revisions: Vec<Revision<Outline>>,
    /// Names of the secrets that these revisions use.
    pub secrets: BTreeSet<String>,
    /// Names of the configs that they use.
    pub configs: BTreeSet<String>,
    /// The project's other stacks that ran while this one was deployed, such as production beside
    /// staging. They are not its former names. Responses omit them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub companions: BTreeSet<String>,
}

impl History {
    /// The revision with this number.
    pub fn get(&self, number: RevisionNumber) -> Option<&Revision<Outline>> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    /// The newest revision that was applied completely.
    pub fn last_complete(&self) -> Option<&Revision<Outline>> {
        self.revisions.iter().rfind(|revision| revision.outcome.is_complete())
    }

    /// Where a rollback goes by default: to the target of an unfinished rollback, or else to the
    /// newest complete revision before the last one.
    pub fn rollback_target(&self) -> Option<&Revision<Outline>> {
        let (last, earlier) = self.revisions.split_last()?;
        match last.restores {
            // If the target has expired, the rollback's own revision has its content.
            Some(target) if !last.outcome.is_complete() => self.get(target).or(Some(last)),
            _ => earlier.iter().rfind(|revision| revision.outcome.is_complete()),
        }
    }

    /// Whether a retained revision uses this version of a secret or config.
    pub fn keeps(&self, kind: DependencyKind, name: &str) -> bool {
        match kind {
            DependencyKind::Secret => self.secrets.contains(name),
            DependencyKind::Config => self.configs.contains(name),
        }
    }
}
