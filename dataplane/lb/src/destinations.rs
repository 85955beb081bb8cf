//! The maps that say what containers may reach outside the cluster, and those of watched services.
//!
//! They are no part of [`crate::Contents`]: they follow the labels of the node's own tasks, also of
//! those that are on no network of the cluster. A change has three steps, so that nothing that the old
//! and the new policy both allow is refused in between, and no container is ever without its policy:
//!
//! 1. [`DestinationMaps::loosen`], before the name servers get the new policies;
//! 2. [`DestinationMaps::tighten`], after that and before new containers are in `ENDPOINTS`;
//! 3. [`DestinationMaps::retain`], when ended containers have left `ENDPOINTS`.
use crate::{
    ExitLists, ExitTable, LbError, Subnet,
    exits::ExitMaps,
    kernel,
    maps::{NO_EXIST, all, entries, existing_is_fine, failed, missing_is_fine, put, take},
};
use aya::{
    Ebpf,
    maps::{HashMap, LpmTrie, MapData},
};
use shoal_maps::{
    ANY_PORT, Address, ClientBits, ClientKey, EgressPolicy, MAX_ALLOWED_PREFIXES, Resolved,
    ResolvedKey, SEEN_LIFETIME, SeenKey, Watch, prefix_list,
};
use std::collections::{BTreeMap, BTreeSet};

const POLICIES: &str = "EGRESS_POLICIES";
const PREFIXES: &str = "ALLOWED_PREFIXES";
pub(crate) const RESOLVED: &str = "RESOLVED";
const WATCHES: &str = "WATCHES";
const SEEN: &str = "SEEN";

/// The policies of a node's containers. Services are named by their [`crate::id`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EgressTable {
    /// All containers by the index of their veth, each with its policy if it has one.
    pub containers: BTreeMap<u32, Option<EgressPolicy>>,
    /// The services of the node's tasks, and whether each is watched.
    pub watched: BTreeMap<u64, bool>,
    /// Where the packets of tasks leave.
    pub exits: ExitTable,
    prefixes: BTreeSet<ClientKey>,
}

impl EgressTable {
    /// Lets a service reach a prefix at a port, or with 0 at all. Returns false, and leaves it closed,
    /// if the table is full: to refuse the table would stop all other changes, too.
    pub fn allow(&mut self, service: u64, prefix: Subnet, port: u16) -> bool {
        let has_room = self.prefixes.len() < MAX_ALLOWED_PREFIXES as usize;
        let key = ClientKey::of_prefix(prefix_list(service, port.to_be_bytes()), prefix);
        self.prefixes.extend(has_room.then_some(key));
        has_room
    }
}

/// What the maps contain, for [`crate::model`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DestinationLists {
    /// `EGRESS_POLICIES`.
    pub policies: BTreeMap<u32, EgressPolicy>,
    /// `ALLOWED_PREFIXES`.
    pub prefixes: BTreeSet<ClientKey>,
    /// `RESOLVED`, which the name servers write.
    pub resolved: BTreeMap<ResolvedKey, Resolved>,
    /// `WATCHES`.
    pub watches: BTreeMap<u64, Watch>,
    /// `SEEN`.
    pub seen: BTreeMap<SeenKey, u64>,
    /// The maps of exits.
    pub exits: ExitLists,
}

/// What the daemon has written.
struct Written {
    policies: BTreeMap<u32, EgressPolicy>,
    prefixes: BTreeSet<ClientKey>,
    watches: BTreeSet<u64>,
    exits: ExitLists,
}

/// Reads all these maps, and writes those of the daemon.
pub struct DestinationMaps {
    policies: HashMap<MapData, u32, EgressPolicy>,
    prefixes: LpmTrie<MapData, ClientBits, u32>,
    /// `RESOLVED`. Apart from tests, only [`crate::AnswerMaps`] writes it.
    pub resolved: HashMap<MapData, ResolvedKey, Resolved>,
    watches: HashMap<MapData, u64, Watch>,
    seen: HashMap<MapData, SeenKey, u64>,
    exits: ExitMaps,
    /// `None` at first and after a failed write.
    written: Option<Written>,
}

impl DestinationMaps {
    /// Opens them in the loaded object.
    ///
    /// # Errors
    /// When one is missing or of another kind.
    pub fn take(ebpf: &Ebpf) -> Result<DestinationMaps, LbError> {
        Ok(DestinationMaps {
            policies: take(ebpf, POLICIES)?,
            prefixes: take(ebpf, PREFIXES)?,
            resolved: take(ebpf, RESOLVED)?,
            watches: take(ebpf, WATCHES)?,
            seen: take(ebpf, SEEN)?,
            exits: ExitMaps::take(ebpf)?,
            written: None,
        })
    }

    /// Reads all of them.
    ///
    /// # Errors
    /// When one cannot be read.
    pub fn read(&self) -> Result<DestinationLists, LbError> {
        let Written { policies, prefixes, exits, .. } = self.read_own()?;
        Ok(DestinationLists {
            policies,
            prefixes,
            resolved: entries(&self.resolved, RESOLVED)?,
            watches: entries(&self.watches, WATCHES)?,
            seen: entries(&self.seen, SEEN)?,
            exits,
        })
    }

    /// The policies that are in force, by the containers' veths.
    ///
    /// # Errors
    /// When the maps cannot be read.
    pub fn policies(&mut self) -> Result<BTreeMap<u32, EgressPolicy>, LbError> {
        self.change(|_, written| Ok(written.policies.clone()))
    }

    /// Writes what allows more than before, and begins and ends the watches.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn loosen(&mut self, table: &EgressTable) -> Result<(), LbError> {
        self.change(|maps, written| {
            for key in table.prefixes.iter().filter(|key| written.prefixes.insert(**key)) {
                maps.prefixes.insert(&key.to_trie(), &1, 0).map_err(failed("write", PREFIXES))?;
            }
            maps.follow_watches(table, &mut written.watches)?;
            let is_open = |policy: &Option<EgressPolicy>| policy.is_none_or(|p| p.watches != 0);
            for (ifindex, policy) in table.containers.iter().filter(|(_, policy)| is_open(policy)) {
                maps.write(written, *ifindex, *policy)?;
            }
            Ok(())
        })
    }

    /// Writes the rest. Returns the policies that refuse and have changed.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn tighten(&mut self, table: &EgressTable) -> Result<Vec<EgressPolicy>, LbError> {
        self.change(|maps, written| {
            let mut changed = Vec::new();
            for (ifindex, policy) in &table.containers {
                if maps.write(written, *ifindex, *policy)? {
                    changed.extend(policy.filter(|policy| policy.watches == 0));
                }
            }
            for key in written.prefixes.extract_if(.., |key| !table.prefixes.contains(key)) {
                let removed = missing_is_fine(maps.prefixes.remove(&key.to_trie()));
                removed.map_err(failed("write", PREFIXES))?;
            }
            Ok(changed)
        })
    }

    /// Writes the exits. Do that with [`DestinationMaps::tighten`]. Returns the tasks whose exit has changed.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn set_exits(&mut self, table: &ExitTable) -> Result<BTreeSet<u64>, LbError> {
        self.change(|maps, written| maps.exits.write(&mut written.exits, table))
    }

    /// The exits that are in force.
    ///
    /// # Errors
    /// When the maps cannot be read.
    pub fn exits(&mut self) -> Result<ExitLists, LbError> {
        self.change(|_, written| Ok(written.exits.clone()))
    }

    /// Removes the policies and exits of containers that are gone.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn retain(&mut self, table: &EgressTable) -> Result<(), LbError> {
        self.change(|maps, written| {
            maps.exits.retain(&mut written.exits, &table.exits)?;
            let is_gone = |ifindex: &u32, _: &mut _| !table.containers.contains_key(ifindex);
            let mut gone = written.policies.extract_if(.., is_gone);
            gone.try_for_each(|(ifindex, _)| put(&mut maps.policies, POLICIES, ifindex, None))
        })
    }

    /// Empties the daemon's maps, and forgets what was seen.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn clear(&mut self) -> Result<(), LbError> {
        let watched = self.read_own()?.watches.into_iter().map(|service| (service, false));
        let table = EgressTable { watched: watched.collect(), ..EgressTable::default() };
        self.loosen(&table)?;
        self.tighten(&table)?;
        self.set_exits(&table.exits)?;
        self.retain(&table)
    }

    /// Whether a service's list has an address at a port. An answer counts also after its end, since
    /// this is asked for connections that are open.
    pub(crate) fn lists(&self, service: u64, to: Address, port: [u8; 2], by_name: bool) -> bool {
        [port, ANY_PORT].into_iter().any(|port| {
            let prefix = ClientKey::of_client(prefix_list(service, port), to).to_trie();
            by_name && self.resolved.get(&ResolvedKey::at(service, to, port), 0).is_ok()
                || self.prefixes.get(&prefix, 0).is_ok()
        })
    }

    /// The watch of a service and its connections. `None` if it is not watched.
    pub(crate) fn seen(&self, service: u64) -> Result<Option<(Watch, Vec<SeenKey>)>, LbError> {
        let Ok(watch) = self.watches.get(&service, 0) else { return Ok(None) };
        let seen = entries(&self.seen, SEEN)?.into_keys();
        Ok(Some((watch, seen.filter(|key| key.service == service).collect())))
    }

    /// A service that has left the node stays watched, since its tasks may have run only here. When
    /// watches change, those that have been quiet for long make room.
    fn follow_watches(
        &mut self,
        table: &EgressTable,
        watches: &mut BTreeSet<u64>,
    ) -> Result<(), LbError> {
        if table.watched.iter().all(|(service, wanted)| watches.contains(service) == *wanted) {
            return Ok(());
        }
        let (now, seen) = (kernel::monotonic(), entries(&self.seen, SEEN)?);
        let recent = seen.iter().filter(|(_, last)| now.saturating_sub(**last) < SEEN_LIFETIME);
        let recent: BTreeSet<u64> = recent.map(|(key, _)| key.service).collect();
        let stays = |id: &u64| table.watched.get(id).copied().unwrap_or(recent.contains(id));
        for service in watches.extract_if(.., |service| !stays(service)) {
            put(&mut self.watches, WATCHES, service, None)?;
        }
        for key in seen.keys().filter(|key| !watches.contains(&key.service)) {
            put(&mut self.seen, SEEN, *key, None)?;
        }
        for (service, _) in table.watched.iter().filter(|(id, on)| **on && watches.insert(**id)) {
            let begun =
                self.watches.insert(service, &Watch { since: now, ..Watch::default() }, NO_EXIST);
            existing_is_fine(begun).map_err(failed("write", WATCHES))?;
        }
        Ok(())
    }

    /// Returns whether that was a change.
    fn write(
        &mut self,
        written: &mut Written,
        ifindex: u32,
        policy: Option<EgressPolicy>,
    ) -> Result<bool, LbError> {
        let before = match policy {
            Some(policy) => written.policies.insert(ifindex, policy),
            None => written.policies.remove(&ifindex),
        };
        if before != policy {
            put(&mut self.policies, POLICIES, ifindex, policy)?;
        }
        Ok(before != policy)
    }

    fn change<T>(
        &mut self,
        change: impl FnOnce(&mut DestinationMaps, &mut Written) -> Result<T, LbError>,
    ) -> Result<T, LbError> {
        let mut written = self.written.take().map_or_else(|| self.read_own(), Ok)?;
        let result = change(self, &mut written)?;
        self.written = Some(written);
        Ok(result)
    }

    fn read_own(&self) -> Result<Written, LbError> {
        let prefixes = self.prefixes.keys().map(|key| Ok(ClientKey::from_trie(&key?)));
        Ok(Written {
            policies: entries(&self.policies, POLICIES)?,
            prefixes: all(prefixes).map_err(failed("read", PREFIXES))?,
            watches: entries(&self.watches, WATCHES)?.into_keys().collect(),
            exits: self.exits.read()?,
        })
    }
}
