//! Finds a new service's mounts in the stack that was last deployed from the same project.
//!
//! The survey lists only stacks with evidence of that. A directory may have held another project
//! since, so a mount must also have the same target, and the same software, or the same service and source.
use super::Use;
use crate::{PastMount, past::software, storage::Facts};
use shoal_model::{data::DataId, stacks::MountRecord};
use std::collections::{HashMap, HashSet, VecDeque};

/// What two mounts have in common besides their target.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Likeness<'a> {
    /// The service's name within its stack.
    Service(&'a str),
    Source(&'a str),
    /// `None` for a built or unknown image, which may be any software.
    Software(Option<&'a str>),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key<'a> {
    target: &'a str,
    likeness: Likeness<'a>,
}

pub(super) struct Relatives<'a> {
    stack: &'a str,
    mounts: HashMap<Key<'a>, VecDeque<&'a PastMount>>,
}

impl<'a> Relatives<'a> {
    pub(super) fn of(facts: &Facts<'a>, uses: impl Iterator<Item = &'a Use<'a>>) -> Relatives<'a> {
        let stack = facts.stack.name.as_str();
        let wanted: HashSet<_> = uses.flat_map(|used| sought(stack, used)).collect();
        let has_unknown_software =
            facts.stack.services.iter().any(|it| software(stack, &it.image).is_none());
        let others = facts.survey.earlier.iter().filter(|past| {
            past.stack != stack && !matches!(past.record.data, DataId::Anonymous(_))
        });
        // Unrelated programs often have one name in common, such as a volume `data` at `/data`.
        let is_same_project = |past: &&PastMount| {
            let keys = common_keys(past, &wanted);
            let may_be_same_software = has_unknown_software
                || past.software().is_none()
                || wanted.contains(&software_key(past.software(), &past.record));
            keys.len() > 1 || !keys.is_empty() && may_be_same_software
        };
        let related = others.clone().filter(is_same_project);
        let chosen = choose(facts, related);
        tracing::debug!(stack, ?chosen, "looked for the stack's former name");
        let mut mounts: HashMap<_, VecDeque<_>> = HashMap::new();
        for past in others.filter(|past| chosen == Some(&past.stack)) {
            let mut keys = common_keys(past, &wanted);
            if keys.is_empty() {
                keys.push(software_key(None, &past.record));
            }
            for key in keys {
                mounts.entry(key).or_default().push_back(past);
            }
        }
        Relatives { stack, mounts }
    }

    pub(super) fn counterpart(&mut self, used: &'a Use<'_>) -> Option<&'a PastMount> {
        if used.service.deployed.is_some() {
            return None;
        }
        let key = sought(self.stack, used).into_iter().find(|key| self.mounts.contains_key(key))?;
        // Two renamed databases must not both be offered the first one's data.
        let alike = self.mounts.get_mut(&key)?;
        alike.rotate_left(1);
        alike.back().copied()
    }
}

/// The newest stack. One that still runs was not renamed, but a stack that ran beside it may be.
fn choose<'a>(
    facts: &Facts<'_>,
    related: impl Iterator<Item = &'a PastMount> + Clone,
) -> Option<&'a String> {
    let newest = related.clone().max_by_key(|past| past.started)?;
    let removed = related.filter(|past| {
        newest.is_running
            && !past.is_running
            && facts.survey.are_companions(&past.stack, &newest.stack)
    });
    Some(&removed.max_by_key(|past| past.started).unwrap_or(newest).stack)
}

/// The closest likeness first.
fn sought<'a>(stack: &str, used: &'a Use<'_>) -> [Key<'a>; 4] {
    let [service, source] = name_keys(stack, &used.record);
    let software = software(stack, &used.service.image);
    [service, source, software_key(software, &used.record), software_key(None, &used.record)]
}

/// The software only counts for a mount that has kept none of its names.
fn common_keys<'a>(past: &'a PastMount, wanted: &HashSet<Key<'a>>) -> Vec<Key<'a>> {
    let mut keys = name_keys(&past.stack, &past.record).to_vec();
    keys.retain(|key| wanted.contains(key));
    let by_software = software_key(past.software(), &past.record);
    if keys.is_empty() && past.record.is_writable && wanted.contains(&by_software) {
        keys.push(by_software);
    }
    keys
}

fn name_keys<'a>(stack: &str, record: &'a MountRecord) -> [Key<'a>; 2] {
    let service = record.service.strip_prefix(stack).unwrap_or(&record.service);
    [Likeness::Service(service), Likeness::Source(&record.source)]
        .map(|likeness| Key { target: &record.target, likeness })
}

fn software_key<'a>(software: Option<&'a str>, record: &'a MountRecord) -> Key<'a> {
    Key { target: &record.target, likeness: Likeness::Software(software) }
}
