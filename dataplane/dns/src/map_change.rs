//! Differences between maps. Pure.
use serde::{Deserialize, Serialize};
use std::{collections::HashMap, hash::Hash};

/// New and changed entries, and the keys of removed ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MapChange<K, V> {
    pub(crate) set: Vec<(K, V)>,
    pub(crate) removed: Vec<K>,
}

impl<K: Eq + Hash + Clone, V: PartialEq + Clone> MapChange<K, V> {
    pub(crate) fn between(old: &HashMap<K, V>, new: &HashMap<K, V>) -> MapChange<K, V> {
        let set = new.iter().filter(|&(key, value)| old.get(key) != Some(value));
        let removed = old.keys().filter(|&key| !new.contains_key(key));
        MapChange {
            set: set.map(|(key, value)| (key.clone(), value.clone())).collect(),
            removed: removed.cloned().collect(),
        }
    }

    pub(crate) fn apply(self, map: &mut HashMap<K, V>) {
        for key in &self.removed {
            map.remove(key);
        }
        map.extend(self.set);
    }
}
