//! What the user asks for.
use crate::{OneOff, Resolve, takeover::Takeover};
use shoal_bind_mounts::Consents;
use shoal_files::FileIdentity;
use shoal_model::{
    Timestamp,
    stacks::{Origin, RevisionNumber},
};
use shoal_stackfile::TypedStack;
use std::collections::{BTreeMap, BTreeSet};

/// A deployment of files, or with [`Request::restoring`] a rollback.
#[derive(Clone, Default)]
pub struct Request {
    /// The wanted objects.
    pub stack: TypedStack,
    /// The client's host name.
    pub machine: String,
    /// The project's directory on the client's machine.
    pub directory: String,
    /// See [`Origin::marks`].
    pub marks: BTreeSet<String>,
    /// A node that reports the same identity for that directory has the project.
    pub identity: Option<FileIdentity>,
    /// Whether to remove the services that `stack` lacks.
    pub prune: bool,
    /// When to look up tags at their registries.
    pub resolve: Resolve,
    /// The images that no registry is asked for, such as those that were built or sent.
    pub made_images: BTreeSet<String>,
    /// What the user accepts for the data.
    pub consents: Consents,
    /// The Compose project that the stack takes over.
    pub takeover: Option<Takeover>,
    /// The user's command, quoted for a shell. Remedies append flags to it.
    pub command: String,
    /// The words of that command that have to follow the flags, as in `compose run`.
    pub arguments: String,
    /// Set if `stack` comes from a revision.
    pub rollback: Option<Rollback>,
    /// Whether `stack` comes from a bundle, which has Swarm's meaning and its final images.
    pub is_bundle: bool,
    /// Whether the command is one of `shoal compose`, whose users expect Compose's containers.
    pub is_compose: bool,
    /// The keys of the services to deploy, if not all. The others still count for placement and data.
    pub only: Option<BTreeSet<String>>,
    /// Whether existing services keep their settings, and are only started.
    pub keeps_existing: bool,
    /// The keys of the services whose tasks are replaced even without a change.
    pub recreated: BTreeSet<String>,
    /// The images whose tags are looked up whatever `resolve` says.
    pub refreshed_images: BTreeSet<String>,
    /// A command to run in place of one of the services.
    pub run: Option<OneOff>,
}

impl Request {
    /// Where its files are.
    pub fn origin(&self) -> Origin {
        Origin {
            project: self.stack.compose_name.clone(),
            machine: self.machine.clone(),
            directory: self.directory.clone(),
            marks: Some(self.marks.clone()),
        }
    }

    pub(crate) fn deploys(&self, key: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(key))
    }

    /// Whether `stack` comes straight from files. A revision and a bundle are deployed as they are.
    pub(crate) fn is_of_files(&self) -> bool {
        self.rollback.is_none() && !self.is_bundle
    }

    pub(crate) fn run_of(&self, key: &str) -> Option<&OneOff> {
        self.run.as_ref().filter(|run| run.key == key)
    }

    /// Whether the service keeps its present settings, if it exists.
    pub(crate) fn keeps(&self, key: &str) -> bool {
        self.keeps_existing && self.run_of(key).is_none()
    }
}

/// The revision that a rollback returns to.
#[derive(Clone, Debug)]
pub struct Rollback {
    /// Its number.
    pub number: RevisionNumber,
    /// When it ended, if it did.
    pub finished: Option<Timestamp>,
    /// The ids of its loaded images, by the services' keys.
    pub image_ids: BTreeMap<String, String>,
}

impl Rollback {
    /// Whether an object with this creation time is known to have existed in the revision's time.
    pub(crate) fn has_seen(&self, created: Option<Timestamp>) -> bool {
        created.zip(self.finished).is_some_and(|(created, finished)| created <= finished)
    }
}
