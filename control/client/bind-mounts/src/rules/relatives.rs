//! Finds a new stack's mounts in the stack that was last deployed from the same project.
//!
//! Unrelated projects often have one name, such as `app`. So a stack only counts if a mount has the
//! same target, and the same service or source.
use super::Use;
use crate::{PastMount, storage::Facts};
use shoal_model::{data::DataId, stacks::MountRecord};
use std::collections::{HashMap, HashSet};

pub(super) struct Relatives<'a> {
    stack: &'a str,
    by_key: HashMap<[&'a str; 2], &'a PastMount>,
    /// That stack's other mounts, by their targets.
    unmatched: HashMap<&'a str, &'a PastMount>,
}

impl<'a> Relatives<'a> {
    pub(super) fn of<'u>(
        facts: &Facts<'a>,
        uses: impl Iterator<Item = &'u Use<'u>>,
    ) -> Relatives<'a> {
        let stack = facts.stack.name.as_str();
        let wanted: HashSet<_> = uses.flat_map(|used| keys(stack, &used.record)).collect();
        let is_wanted = |past: &PastMount| {
            keys(&past.stack, &past.record).iter().any(|key| wanted.contains(key))
        };
        let others = facts.survey.earlier.iter().filter(|past| {
            past.stack != stack && !matches!(past.record.data, DataId::Anonymous(_))
        });
        let newest = others.clone().filter(|past| is_wanted(past)).max_by_key(|past| past.started);
        let mut relatives = Relatives { stack, by_key: HashMap::new(), unmatched: HashMap::new() };
        for past in others.filter(|past| newest.is_some_and(|newest| newest.stack == past.stack)) {
            if is_wanted(past) {
                relatives.by_key.extend(keys(&past.stack, &past.record).map(|key| (key, past)));
            } else {
                relatives.unmatched.insert(&past.record.target, past);
            }
        }
        relatives
    }

    pub(super) fn counterpart(&self, used: &'a Use<'_>) -> Option<&'a PastMount> {
        if used.service.deployed.is_some() {
            return None;
        }
        let matched =
            keys(self.stack, &used.record).into_iter().find_map(|key| self.by_key.get(&key));
        matched.or(self.unmatched.get(&*used.record.target)).copied()
    }
}

fn keys<'r>(stack: &str, record: &'r MountRecord) -> [[&'r str; 2]; 2] {
    // The underscore stays, and tells a service from a volume of the same name.
    let service = record.service.strip_prefix(stack).unwrap_or(&record.service);
    [[service, &record.target], [&record.source, &record.target]]
}
