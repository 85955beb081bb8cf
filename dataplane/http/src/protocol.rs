//! What is said at the control socket: JSON after its length, and one reply for each request.
//! Daemon and process may be of different versions, so nothing in here is ever renamed.
use serde::{Deserialize, Serialize};
use shoal_judge::{Report, Verdicts};
use shoal_routes::{Caller, Entry, MeshService, ServiceTasks, Traffic};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Bytes of a message. 5,000 routes with their certificates have about 20 MB.
pub(crate) const MAX_MESSAGE: u32 = 256 << 20;

/// The value of `--config`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) netns: Option<PathBuf>,
    pub(crate) socket: PathBuf,
    pub(crate) access_log: PathBuf,
    pub(crate) spool: Option<PathBuf>,
    pub(crate) name_server: SocketAddr,
    #[serde(default)]
    pub(crate) is_mesh: bool,
    #[serde(default)]
    pub(crate) wants_spans: bool,
    #[serde(default)]
    pub(crate) uses_bbr: bool,
}

/// Where a new process listens. The daemon renames the socket when that process is in charge.
pub(crate) fn first_socket(socket: &Path) -> PathBuf {
    socket.with_extension("new")
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered when every worker has the new state. Without changes it shows that none hangs.
    Apply {
        entries: Option<Change<Arc<Entry>>>,
        backends: Option<Change<ServiceTasks>>,
        mesh: Option<Change<MeshService>>,
        /// The ids of the callers that stay.
        callers: Option<Arc<BTreeSet<String>>>,
        bans: Option<Change<u64>>,
    },
    /// Two descriptors follow it: the caller's listener and its network namespace.
    AddCaller(Caller),
    Metrics,
    /// Answered when the next report is due.
    Traffic,
    /// From a successor. A descriptor for each port follows the reply.
    Listeners,
    /// Accept no more, and end with the last connection.
    Finish,
    /// See [`shoal_processes::log::remote`].
    LogFilter(Option<String>),
    /// Replaces the verdicts. The reply has the outcomes since the last such request.
    Judge(Verdicts),
    /// Replaces the control socket, whose file was deleted. A [`shoal_processes::NewSocket`] follows
    /// the reply.
    Listen,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Applied {
        ports: Vec<u16>,
        error: Option<String>,
        #[serde(default)]
        notices: Vec<String>,
    },
    Added,
    Metrics(String),
    Traffic(Traffic),
    Listeners(Vec<u16>),
    Finishing,
    SendSocket,
    LogFilter(String),
    Outcomes(Vec<Report>),
    Refused(String),
}

/// The difference between two maps.
#[derive(Serialize, Deserialize)]
pub(crate) struct Change<T> {
    /// Whether all keys go that are not named.
    is_whole: bool,
    /// `None` removes a key.
    values: BTreeMap<String, Option<T>>,
}

impl<T: Clone + PartialEq> Change<T> {
    /// What makes `new` of `old`, or of any map if `old` is not known. `None`: they are equal.
    pub(crate) fn between(
        old: Option<&BTreeMap<String, T>>,
        new: &BTreeMap<String, T>,
    ) -> Option<Change<T>> {
        // Two `Arc`s of a type that is `Eq` are compared by their addresses first.
        let differing = new.iter().filter(|(key, new)| old.and_then(|o| o.get(*key)) != Some(new));
        let gone = old.into_iter().flat_map(BTreeMap::keys).filter(|key| !new.contains_key(*key));
        let values: BTreeMap<_, _> = differing
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .chain(gone.map(|key| (key.clone(), None)))
            .collect();
        (old.is_none() || !values.is_empty()).then_some(Change { is_whole: old.is_none(), values })
    }

    /// The keys that it changes. `None`: it may change any.
    pub(crate) fn keys(&self) -> Option<BTreeSet<String>> {
        (!self.is_whole).then(|| self.values.keys().cloned().collect())
    }

    /// Values that are equal stay the same objects.
    pub(crate) fn apply(self, map: &mut BTreeMap<String, T>) {
        if self.is_whole {
            map.retain(|key, _| self.values.contains_key(key));
        }
        for (key, value) in self.values {
            match value {
                Some(value) if map.get(&key) == Some(&value) => {}
                Some(value) => drop(map.insert(key, value)),
                None => drop(map.remove(&key)),
            }
        }
    }
}

impl<T: Clone> Change<Arc<T>> {
    pub(crate) fn unshared(self) -> Change<T> {
        let values = self.values.into_iter().map(|(key, v)| (key, v.map(Arc::unwrap_or_clone)));
        Change { is_whole: self.is_whole, values: values.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::btree_map, prelude::*};

    proptest! {
        #[test]
        fn a_change_makes_the_new_map_and_names_only_what_differs(
            old in btree_map("[a-e]", 0..3u8, 0..5),
            new in btree_map("[a-e]", 0..3u8, 0..5),
        ) {
            let mut unknown = old.clone();
            Change::between(None, &new).unwrap().apply(&mut unknown);
            prop_assert_eq!(&unknown, &new);
            let mut known = old.clone();
            if let Some(change) = Change::between(Some(&old), &new) {
                prop_assert!(change.values.keys().all(|key| old.get(key) != new.get(key)));
                change.apply(&mut known);
            }
            prop_assert_eq!(known, new);
        }
    }
}
