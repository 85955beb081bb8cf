//! The records of the stacks' histories, and their readers.
use super::{
    History, MountRecord, Outline, Revision, RevisionContent, RevisionNumber, running_stacks,
};
use crate::{
    Change, MAX_RECORD_SIZE, RecordError, RecordKind, State,
    binds::{FilesImage, mounts_of},
    docker,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// By the stack's name.
pub const HISTORIES: RecordKind<History> = RecordKind::new("stack-histories");
/// The host paths and foreign volumes that an admin has deployed each stack with. Its deployers may
/// mount these too.
pub const GRANTS: RecordKind<Vec<docker::Mount>> = RecordKind::new("stack-grants");
/// The JSON of each revision's [`Uses`].
pub const USES: Parts = Parts(RecordKind::new("stack-uses"));
/// Each revision's compressed content.
pub const CONTENTS: Parts = Parts(RecordKind::new("stack-contents"));

/// Bytes of a revision, in as many records as they need: `STACK/NUMBER/PART`.
pub struct Parts(RecordKind);

impl Parts {
    fn stored<'a>(&self, state: &'a State, stack: &str, number: RevisionNumber) -> Vec<&'a [u8]> {
        (0..).map_while(|part| self.0.bytes(state, &part_key(stack, number, part))).collect()
    }

    /// Empty if the revision does not exist.
    pub fn get(&self, state: &State, stack: &str, number: RevisionNumber) -> Vec<u8> {
        self.stored(state, stack, number).concat()
    }

    /// The changes that replace the bytes. No bytes remove the records.
    pub fn put(
        &self,
        state: &State,
        stack: &str,
        number: RevisionNumber,
        bytes: &[u8],
    ) -> Result<Vec<Change>, RecordError> {
        let mut changes = Vec::new();
        let chunks = bytes.chunks(MAX_RECORD_SIZE - 1);
        for part in chunks.len()..self.stored(state, stack, number).len() {
            changes.extend(self.0.remove(state, &part_key(stack, number, part)));
        }
        for (part, chunk) in chunks.enumerate() {
            changes.extend(self.0.put_bytes(state, &part_key(stack, number, part), chunk)?);
        }
        Ok(changes)
    }
}

fn part_key(stack: &str, number: RevisionNumber, part: usize) -> String {
    format!("{stack}/{number}/{part}")
}

/// What a revision refers to. It is stored apart from the specifications, so it is cheap to read.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Uses {
    /// The data behind each mount.
    pub mounts: Vec<MountRecord>,
    /// Names and ids of the images that no registry can supply again, including project files.
    pub images: BTreeSet<String>,
    /// Each service's image without its digest, by the service's full name. It survives renames.
    pub programs: BTreeMap<String, String>,
    /// Names of the secrets' versions.
    pub secrets: BTreeSet<String>,
    /// Names of the configs' versions.
    pub configs: BTreeSet<String>,
}

impl Uses {
    /// What this content refers to.
    pub fn of(content: &RevisionContent) -> Uses {
        let mut images = BTreeSet::new();
        let mut programs = BTreeMap::new();
        for service in &content.services {
            let program = service.image().and_then(|image| image.split('@').next());
            programs.extend(service.spec.name.clone().zip(program.map(str::to_owned)));
            images.extend(service.image().filter(|name| !name.contains('@')).map(str::to_owned));
            images.extend(service.image_id.clone());
            let mounts = service.spec.task_template.iter().flat_map(mounts_of);
            for files in mounts.filter_map(FilesImage::named_by).filter_map(FilesImage::parse) {
                images.extend([files.image_id(), files.to_string()]);
            }
        }
        Uses {
            mounts: content.mounts.clone(),
            images,
            programs,
            secrets: content.secrets.clone(),
            configs: content.configs.clone(),
        }
    }
}

/// What one stored revision refers to.
pub fn uses(state: &State, stack: &str, number: RevisionNumber) -> Result<Uses, RecordError> {
    serde_json::from_slice(&USES.get(state, stack, number))
        .map_err(|_| RecordError::Json(format!("revision {number} of stack {stack}")))
}

/// The stored revisions of one stack, oldest first.
pub fn history(state: &State, stack: &str) -> Result<Vec<Revision<Uses>>, RecordError> {
    let stored = HISTORIES.get(state, stack)?.into_iter().flat_map(|history| history.revisions);
    stored
        .map(|revision| uses(state, stack, revision.number).map(|uses| revision.with_content(uses)))
        .collect()
}

/// The stacks that were last deployed from a project with this name, including removed ones.
pub fn of_project<'a>(state: &'a State, project: &str) -> BTreeMap<&'a str, History> {
    let all = HISTORIES.entries(state).into_iter();
    all.filter(|(_, history)| history.project() == Some(project)).collect()
}

impl History {
    fn project(&self) -> Option<&str> {
        let mut projects = self.revisions.iter().map(|revision| revision.origin.project.as_str());
        projects.rfind(|project| !project.is_empty())
    }

    /// Adds the newest revision of `stack`, and notes which stacks of its project run beside it.
    pub fn push(&mut self, state: &State, stack: &str, revision: Revision<Outline>) {
        let running = running_stacks(state);
        let others = of_project(state, &revision.origin.project).into_keys();
        let beside = others.filter(|other| *other != stack && running.contains(other));
        self.companions.extend(beside.map(str::to_owned));
        self.companions.retain(|other| HISTORIES.bytes(state, other).is_some());
        self.revisions.push(revision);
    }
}

/// The same as [`history`] for all stacks, including removed ones.
pub fn all_histories(state: &State) -> Result<BTreeMap<String, Vec<Revision<Uses>>>, RecordError> {
    let stacks = HISTORIES.all(state).into_iter();
    stacks.map(|(stack, _)| Ok((stack.to_owned(), history(state, stack)?))).collect()
}

/// The images that rollbacks need. Removing a stack releases its images.
pub fn retained_images(state: &State) -> Result<BTreeSet<String>, RecordError> {
    let mut images = BTreeSet::new();
    for stack in running_stacks(state) {
        let revisions = history(state, stack)?.into_iter();
        images.extend(revisions.flat_map(|revision| revision.content.images));
    }
    Ok(images)
}
