//! The bans that hold on this node: its copy of the cluster's, and those that were made while it was
//! in none. They outlive data planes, and by their files the daemon and a restart of the host.
//!
//! Times are monotonic here, as in the kernel, so that no setting of the clock ends a ban. Methods
//! that change something block for the kernel and the disk.
mod file;

use file::SavedBans;
use parking_lot::Mutex;
use shoal_common::{Durability, chain};
use shoal_http::BanEnds;
use shoal_lb::{BanMap, LbError};
use shoal_model::{
    Ban, BanList, BanOutcome, BanRequest, BanUpdate, ClientPrefix, ClusterBans, ControlError,
    ListedBan, Timestamp,
};
use std::{iter, mem, path::Path};
use tokio::sync::watch;

/// Bans of each list that [`Bans::remove_ended`] removes in one call. The rest follow.
const MAX_REMOVED: usize = 5_000;

/// The bans of a node.
pub struct Bans {
    lists: Mutex<Lists>,
    /// Stamp of the copy of the cluster's bans.
    stamp: watch::Sender<Timestamp>,
    /// Counts the changes of both lists.
    changes: watch::Sender<u64>,
}

struct Lists {
    own: SavedBans,
    cluster: SavedBans,
    /// `None` until the node has a data plane.
    map: Option<BanMap>,
    /// Whether the map may differ in more than the clients of a change.
    outdated: bool,
}

impl Bans {
    /// Reads the bans that an earlier daemon has saved.
    pub(crate) fn open(data_root: &Path) -> Bans {
        let own = SavedBans::read(data_root.join("bans.jsonl"), Durability::PowerCut);
        // The leader sends again what a power cut has taken.
        let cluster = SavedBans::read(data_root.join("swarm/bans.jsonl"), Durability::ProcessEnd);
        Bans {
            lists: Mutex::new(Lists { own, cluster, map: None, outdated: false }),
            stamp: watch::Sender::new(ClusterBans::UNKNOWN),
            changes: watch::Sender::default(),
        }
    }

    /// Writes all bans into the map of a data plane, and later changes, too.
    pub(crate) fn enforce_by(&self, map: BanMap) {
        let mut lists = self.lists.lock();
        (lists.map, lists.outdated) = (Some(map), true);
        lists.enforce([]);
    }

    /// Frees the entries of bans that have ended, and repeats a failed write. It does not wait for a
    /// change in progress.
    pub(crate) fn remove_ended(&self) {
        if let Some(mut lists) = self.lists.try_lock() {
            lists.remove_ended();
        }
    }

    /// Changes the node's own bans.
    ///
    /// # Errors
    /// At a bound.
    pub fn change_own(&self, request: &BanRequest, host: &str) -> Result<BanOutcome, ControlError> {
        let mut lists = self.lists.lock();
        lists.remove_ended();
        let (change, mut outcome) = lists.own.list.decide(request, (host, false), now())?;
        if !change.clients.is_empty() {
            lists.own.list.apply(&change);
            self.changes.send_modify(|count| *count += 1);
            outcome.warnings.extend(lists.enforce(change.clients.iter().copied()));
            outcome.warnings.extend(lists.own.save(vec![change]));
        }
        Ok(outcome)
    }

    /// Updates the copy of the cluster's bans. The update's times are by the clock of [`Bans::now`].
    pub fn follow(&self, BanUpdate { whole, changes, stamp }: BanUpdate) {
        let mut lists = self.lists.lock();
        if whole {
            lists.outdated = true;
            lists.cluster.clear();
        }
        changes.iter().for_each(|change| lists.cluster.list.apply(change));
        lists.enforce(changes.iter().flat_map(|change| change.clients.iter().copied()));
        self.changes.send_modify(|count| *count += 1);
        self.stamp.send_replace(stamp);
        lists.cluster.save(changes);
    }

    /// Forgets the bans of a cluster that the node has left.
    pub(crate) fn forget_cluster(&self) {
        self.follow(BanUpdate { whole: true, changes: Vec::new(), stamp: ClusterBans::UNKNOWN });
    }

    /// The stamp of the cluster's bans that are in force here.
    pub fn stamp(&self) -> watch::Receiver<Timestamp> {
        self.stamp.subscribe()
    }

    /// Grows with each change but the end of a ban.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// All bans that have not ended, for the HTTP proxy.
    pub(crate) fn ends(&self) -> BanEnds {
        let (lists, now) = (self.lists.lock(), now());
        let both = [&lists.own.list, &lists.cluster.list];
        let clients = both.into_iter().flat_map(BanList::clients);
        clients
            .filter_map(|one| Some((one.to_string(), end(both, &one, now)?.0.unsigned_abs())))
            .collect()
    }

    /// The time by which these bans end.
    pub fn now(&self) -> Timestamp {
        now()
    }

    /// All bans that have not ended.
    pub fn list(&self) -> Vec<ListedBan> {
        let (lists, now) = (self.lists.lock(), now());
        lists.cluster.list.listed(true, now).chain(lists.own.list.listed(false, now)).collect()
    }

    /// The first of these clients that a ban of a shorter prefix contains, with that prefix.
    pub fn find_covered(&self, clients: &[ClientPrefix]) -> Option<(ClientPrefix, ClientPrefix)> {
        let (lists, now) = (self.lists.lock(), now());
        clients.iter().find_map(|client| {
            let (address, length) = client.parts();
            let mut wider = (0..length).filter_map(|bits| ClientPrefix::containing(address, bits));
            let both = [&lists.own.list, &lists.cluster.list];
            Some((*client, wider.find(|prefix| end(both, prefix, now).is_some())?))
        })
    }
}

impl Lists {
    fn remove_ended(&mut self) {
        let (now, mut ended) = (now(), Vec::new());
        for list in [&mut self.own.list, &mut self.cluster.list] {
            ended.extend(iter::from_fn(|| list.pop_ended(now)).take(MAX_REMOVED));
        }
        if self.outdated || !ended.is_empty() {
            self.enforce(ended);
        }
    }

    /// Writes the entries of these clients. Returns a warning if that fails.
    fn enforce(&mut self, clients: impl IntoIterator<Item = ClientPrefix>) -> Option<String> {
        let map = self.map.as_mut()?;
        let both = [&self.own.list, &self.cluster.list];
        let written = match mem::take(&mut self.outdated) {
            true => write_all(map, both),
            false => write(map, both, clients),
        };
        let warning = format!(
            "cannot load the bans into the kernel; trying again: {}",
            chain(&written.err()?)
        );
        tracing::error!("{warning}");
        self.outdated = true;
        Some(warning)
    }
}

fn write_all(map: &mut BanMap, lists: [&BanList; 2]) -> Result<(), LbError> {
    let present = map.prefixes()?.into_iter();
    let present = present.filter_map(|(address, length)| ClientPrefix::containing(address, length));
    let now = now();
    let gone = present.filter(|client| end(lists, client, now).is_none());
    write(map, lists, lists.into_iter().flat_map(BanList::clients).chain(gone))
}

fn write(
    map: &mut BanMap,
    lists: [&BanList; 2],
    clients: impl IntoIterator<Item = ClientPrefix>,
) -> Result<(), LbError> {
    map.set_in_use(lists.iter().any(|list| !list.is_empty()))?;
    let now = now();
    clients.into_iter().try_for_each(|client| {
        let until = end(lists, &client, now).map(|until| match until {
            Ban::FOR_EVER => u64::MAX,
            Timestamp(nanos) => nanos.unsigned_abs(),
        });
        map.set(client.parts(), until)
    })
}

/// The later end of a client's bans.
fn end(lists: [&BanList; 2], client: &ClientPrefix, now: Timestamp) -> Option<Timestamp> {
    lists.into_iter().filter_map(|list| list.get(client, now)).map(|ban| ban.until).max()
}

/// Monotonic time.
fn now() -> Timestamp {
    Timestamp::default().after(shoal_lb::monotonic_now())
}

#[cfg(test)]
mod tests;
