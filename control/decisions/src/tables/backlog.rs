//! The initial pass over a state, in parts.
//!
//! A new leader reads everything, which takes half a minute for a million tasks. Meanwhile it must
//! accept proposals and sessions. Objects that change before the pass reaches them are read by the
//! pass. Objects that change after that are processed as usual.
use super::follow::Changed;
use shoal_model::{ObjectKind, State};
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

/// Order of the kinds. Rows of tasks need those of their networks, and tasks need their services.
const ORDER: [ObjectKind; 4] =
    [ObjectKind::Network, ObjectKind::Node, ObjectKind::Service, ObjectKind::Task];

/// Position of the pass: earlier kinds are complete.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Index in [`ORDER`].
    at: usize,
    /// The last processed object of the present kind.
    last: Option<String>,
}

impl Backlog {
    pub(super) fn is_done(&self) -> bool {
        self.at == ORDER.len()
    }

    /// Whether a change of this kind must be processed separately. Secrets and configs are read
    /// with the tasks that need them.
    pub(super) fn has_begun(&self, kind: ObjectKind) -> bool {
        ORDER.iter().position(|other| *other == kind).is_none_or(|place| place <= self.at)
    }

    /// The next objects: at least one, at most `max_objects`.
    pub(super) fn next(&mut self, state: &State, max_objects: usize) -> Changed {
        let (mut changed, mut room) = (Changed::default(), max_objects.max(1));
        while room > 0
            && let Some(kind) = ORDER.get(self.at)
        {
            let last = self.last.as_deref();
            let next: Vec<&str> = match kind {
                ObjectKind::Network => {
                    // Removed networks are few, and come with the first ones.
                    let removed = state.removed_networks.keys().filter(|_| last.is_none());
                    removed.for_each(|id| changed.note(*kind, id));
                    after(&state.networks, last).take(room).collect()
                }
                ObjectKind::Node => after(&state.nodes, last).take(room).collect(),
                ObjectKind::Service => state.services.after(last).take(room).collect(),
                _ => state.tasks.after(last).take(room).collect(),
            };
            next.iter().for_each(|id| changed.note(*kind, id));
            match next.last() {
                Some(id) if next.len() == room => self.last = Some((*id).to_owned()),
                _ => (self.at, self.last) = (self.at + 1, None),
            }
            room -= next.len();
        }
        changed
    }
}

fn after<'a, T>(all: &'a BTreeMap<String, T>, last: Option<&str>) -> impl Iterator<Item = &'a str> {
    let from = last.map_or(Unbounded, Excluded);
    all.range::<str, _>((from, Unbounded)).map(|(id, _)| id.as_str())
}
