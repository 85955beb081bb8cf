//! Finds services by what relates them to others, without reading the table. Pure.
use shoal_decisions::traffic::GroupId;
use shoal_model::{TableList, TableService, Transport};
use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

/// What a service is found by.
#[derive(Hash)]
pub(super) enum Key<'a> {
    Name(&'a str),
    /// Its name in lower case, which other stacks' services cannot have as an alias.
    Owns(String),
    /// It has this task.
    Task(&'a str),
    /// It has a task on this node.
    Node(&'a str),
    /// It has a name in DNS on a network.
    Dns(&'a str, String),
    /// It may be a canary of a service with this name.
    CanaryOf(String),
    IsCanary,
    Group(GroupId<'a>),
    HasPolicy,
    IsDirect,
    /// It is a job of `compose run`, which policies admit under another name.
    IsRun,
}

impl<'a> Key<'a> {
    pub(super) fn dns(network: &'a str, name: &str) -> Key<'a> {
        // Whoever has a name has it with this prefix, too.
        Key::Dns(network, name.to_ascii_lowercase().trim_start_matches("tasks.").to_owned())
    }
}

/// The services of a table by their keys.
#[derive(Default)]
pub(crate) struct Index {
    services: TableList<TableService>,
    /// Hashes of keys, which take less memory, with ids of services.
    entries: BTreeSet<(u64, Arc<str>)>,
    hasher: RandomState,
}

impl Index {
    pub(super) fn update(&mut self, services: &TableList<TableService>) {
        let old = std::mem::replace(&mut self.services, services.clone());
        for id in old.changed(services) {
            let [before, after] = [&old, services].map(|list| {
                let keys = list.get(id).into_iter().flat_map(keys);
                BTreeSet::from_iter(keys.map(|key| self.hasher.hash_one(key)))
            });
            let id: Arc<str> = id.into();
            for hash in before.difference(&after) {
                self.entries.remove(&(*hash, Arc::clone(&id)));
            }
            self.entries.extend(after.difference(&before).map(|hash| (*hash, Arc::clone(&id))));
        }
    }

    /// Ids of the services with this key.
    pub(super) fn find<'a>(&'a self, key: Key<'_>) -> impl Iterator<Item = &'a str> + use<'a> {
        let hash = self.hasher.hash_one(key);
        let from = self.entries.range((hash, Arc::default())..);
        from.take_while(move |(own, _)| *own == hash).map(|(_, id)| &**id)
    }

    pub(super) fn has(&self, key: Key<'_>) -> bool {
        self.find(key).next().is_some()
    }
}

pub(super) fn keys(service: &TableService) -> Vec<Key<'_>> {
    let (mut keys, options) = (vec![Key::Name(&service.name)], &service.options);
    keys.push(Key::Owns(service.name.to_ascii_lowercase()));
    for at in service.vips.iter().chain(service.tasks.iter().flat_map(|task| &task.networks)) {
        keys.extend(at.aliases.iter().chain([&service.name]).map(|n| Key::dns(&at.network_id, n)));
    }
    for added in options.added_names() {
        let vips = service.vips_of(added.kind).into_iter();
        keys.extend(vips.map(|vip| Key::dns(&vip.network_id, added.name)));
    }
    keys.extend(GroupId::of(service).map(Key::Group));
    for task in &service.tasks {
        keys.extend([Key::Task(&task.id), Key::Node(&task.node_id)]);
        for name in task.host_names.iter().chain([&task.name]) {
            keys.extend(task.networks.iter().map(|at| Key::dns(&at.network_id, name)));
        }
    }
    if let Some(canary) = &options.canary {
        keys.extend(options.candidates(&canary.of).map(Key::CanaryOf).chain([Key::IsCanary]));
    }
    keys.extend(options.checks_callers().then_some(Key::HasPolicy));
    keys.extend(options.run_of.is_some().then_some(Key::IsRun));
    keys.extend((options.transport == Transport::Direct).then_some(Key::IsDirect));
    keys
}
