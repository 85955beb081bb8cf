//! Finds the earlier mount that a mount continues, although names have changed.
//!
//! A file does not say what was renamed. But a program expects its data at one path, so the target
//! usually survives a rename of the service or the source, and these survive a change of the target.
use super::Use;
use crate::{
    PathMap,
    past::{Former, software},
    stack::target_of,
    storage::Facts,
};
use shoal_model::{data::DataId, stacks::MountRecord};
use std::collections::{HashMap, HashSet, VecDeque};

/// Data that no service has mounted for more revisions than this is not taken for a new service's.
const MAX_AGE: u32 = 2;

/// What a mount can have in common with its predecessor.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Clue<'a> {
    ServiceAndTarget(&'a str, &'a str),
    DataAndTarget(&'a str, &'a str),
    DataAndService(&'a str, &'a str),
    SourceAndTarget(&'a str, &'a str),
    SoftwareAndTarget(Option<&'a str>, &'a str),
    Service(&'a str),
}

pub(crate) struct Lineage<'a> {
    stack: &'a str,
    /// The newest first.
    formers: HashMap<Clue<'a>, VecDeque<&'a Former<'a>>>,
    /// Abandoned data can only have been renamed to one other.
    successors: HashMap<&'a str, &'a str>,
    /// Data that is mounted now, and will not be.
    abandoned: Vec<&'a Former<'a>>,
}

impl<'a> Lineage<'a> {
    pub(crate) fn of(facts: &'a Facts<'a>, uses: &'a [Use<'a>]) -> Lineage<'a> {
        let mounted = PathMap::from_iter(uses.iter().map(|used| (used.record.data.as_str(), ())));
        let mut wanted = HashSet::new();
        for service in &facts.stack.services {
            wanted.extend(service.mounts().iter().map(|mount| (&*service.name, target_of(mount))));
        }
        let mut formers: HashMap<Clue<'a>, VecDeque<_>> = HashMap::new();
        let mut abandoned = Vec::new();
        for former in &facts.past.mounts {
            let MountRecord { service, target, source, data, .. } = &former.record;
            let same = Clue::ServiceAndTarget(service, target);
            if formers.contains_key(&same) {
                continue;
            }
            let mut clues =
                vec![same, Clue::DataAndTarget(data, target), Clue::DataAndService(data, service)];
            let is_vacated =
                !former.is_inactive && !wanted.contains(&(service.as_str(), target.as_str()));
            if is_vacated && !mounted.has(data) && former.record.is_writable {
                clues.push(Clue::SourceAndTarget(source, target));
                let has_moved = former.age <= 1 && facts.is_gone(&former.record);
                if has_moved
                    || former.age <= MAX_AGE && facts.content_of(&former.record).may_exist()
                {
                    clues.extend([
                        Clue::SoftwareAndTarget(former.software, target),
                        Clue::Service(service),
                    ]);
                    if former.age == 0 && !has_moved && !mounted.meets(data) {
                        abandoned.push(former);
                    }
                }
            }
            for clue in clues {
                formers.entry(clue).or_default().push_back(former);
            }
        }
        Lineage { stack: &facts.stack.name, formers, successors: HashMap::new(), abandoned }
    }

    /// The last mount of this service at this target.
    fn at(&self, service: &'a str, target: &'a str) -> Option<&'a Former<'a>> {
        self.formers.get(&Clue::ServiceAndTarget(service, target))?.front().copied()
    }

    /// The newest match counts, and among equally new ones the closest.
    pub(crate) fn predecessor(&mut self, used: &'a Use<'a>) -> Option<&'a Former<'a>> {
        let MountRecord { service, target, source, data, .. } = &used.record;
        let certain = [
            Clue::ServiceAndTarget(service, target),
            Clue::DataAndTarget(data, target),
            Clue::DataAndService(data, service),
            Clue::SourceAndTarget(source, target),
        ];
        let known = certain.iter().filter_map(|clue| self.formers.get(clue)?.front().copied());
        let mut matches = Vec::from_iter(known);
        if used.record.is_writable {
            matches.extend(self.unclaimed(Clue::Service(service), data));
            if used.service.deployed.as_ref().is_none_or(|deployed| deployed.is_stopped) {
                for software in [software(self.stack, &used.service.image), None] {
                    matches.extend(self.unclaimed(Clue::SoftwareAndTarget(software, target), data));
                }
            }
        }
        let former = matches.into_iter().min_by_key(|former| former.age)?;
        self.successors.entry(former.record.data.as_str()).or_insert(data.as_str());
        Some(former)
    }

    /// The named data whose place an anonymous volume or a tmpfs takes.
    pub(crate) fn named_predecessor(&mut self, used: &'a Use<'a>) -> Option<&'a Former<'a>> {
        let MountRecord { service, target, .. } = &used.record;
        let former = if used.service.deployed.is_some() {
            self.at(service, target).filter(|former| former.age == 0)?
        } else {
            self.predecessor(used).filter(|former| former.age <= 1)?
        };
        let record = &former.record;
        (record.is_writable
            && record.target == *target
            && !matches!(record.data, DataId::Anonymous(_)))
        .then_some(former)
    }

    fn unclaimed(&mut self, clue: Clue<'a>, data: &str) -> Option<&'a Former<'a>> {
        let queue = self.formers.get_mut(&clue)?;
        while self
            .successors
            .get(queue.front()?.record.data.as_str())
            .is_some_and(|other| *other != data)
        {
            queue.pop_front();
        }
        queue.front().copied()
    }

    /// The mounts of existing services that have found no successor.
    pub(crate) fn ended(&self) -> impl Iterator<Item = &'a Former<'a>> {
        let all = self.abandoned.iter().copied();
        all.filter(|former| !self.successors.contains_key(former.record.data.as_str()))
    }
}
