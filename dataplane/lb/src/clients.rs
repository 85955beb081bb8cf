//! The maps that keep clients from published ports: bans, and the lists of services.
//!
//! They are no part of [`crate::Contents`]. There may be a hundred thousand bans, and one more is
//! written without a look at the others.
use crate::{
    LbError, Subnet,
    contents::check,
    maps::{all, failed, missing_is_fine, take},
};
use aya::{
    Ebpf, Pod,
    maps::{Array, LpmTrie, Map, MapData, MapError},
};
use shoal_labels::name;
use shoal_maps::{
    ADMITTED, BanEnd, ClientBits, ClientKey, HAS_BANS, HAS_CLIENT_RULES, MAX_CLIENT_RULES, REFUSED,
    id,
};
use std::{collections::BTreeMap, path::Path};

const LISTS: &str = "CLIENT_LISTS";
const BANS: &str = "BANS";
const RULES: &str = "CLIENT_RULES";

/// The lists of all services and containers, as the entries of `CLIENT_RULES`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientRules(pub(crate) BTreeMap<ClientKey, u32>);

impl ClientRules {
    /// Admits or refuses clients, in place of an earlier rule for the same prefix. `owner` is the id
    /// of a service for its ports in the routing mesh, else that of a task or a single container.
    /// The rule with the longest prefix counts, and a client without one is admitted.
    pub fn insert(&mut self, owner: &str, clients: Subnet, admit: bool) {
        let key = ClientKey::of_prefix(id(owner), clients);
        self.0.insert(key, if admit { ADMITTED } else { REFUSED });
    }
}

/// What the maps contain, for [`crate::model`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientLists {
    /// `BANS`.
    pub bans: BTreeMap<ClientKey, BanEnd>,
    /// `CLIENT_RULES`.
    pub rules: ClientRules,
}

/// Reads all these maps, and writes the rules.
pub(crate) struct ClientMaps {
    lists: Array<MapData, u32>,
    bans: LpmTrie<MapData, ClientBits, BanEnd>,
    rules: LpmTrie<MapData, ClientBits, u32>,
    /// Contents of `rules`. `None` at first and after a failed write.
    written: Option<BTreeMap<ClientKey, u32>>,
}

impl ClientMaps {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<ClientMaps, LbError> {
        let (lists, bans, rules) = (take(ebpf, LISTS)?, take(ebpf, BANS)?, take(ebpf, RULES)?);
        Ok(ClientMaps { lists, bans, rules, written: None })
    }

    pub(crate) fn read(&self) -> Result<ClientLists, LbError> {
        let rules = ClientRules(entries(&self.rules, RULES)?);
        Ok(ClientLists { bans: entries(&self.bans, BANS)?, rules })
    }

    /// Writes new and changed rules. Admissions come first, so that a client that both the old and
    /// the new list admit loses no packet.
    pub(crate) fn add(&mut self, ClientRules(wanted): &ClientRules) -> Result<(), LbError> {
        let fewer =
            concat!("use fewer prefixes in labels ", name!(ALLOW_CLIENTS), " and deny-clients");
        check("prefixes in lists of clients", wanted.len(), MAX_CLIENT_RULES, fewer)?;
        let mut written = self.take_written()?;
        for kind in [ADMITTED, REFUSED] {
            for (key, rule) in wanted.iter().filter(|(_, rule)| **rule == kind) {
                if written.insert(*key, *rule) != Some(*rule) {
                    self.rules.insert(&key.to_trie(), rule, 0).map_err(failed("write", RULES))?;
                }
            }
        }
        self.set_written(written)
    }

    /// Removes all other rules, admissions last.
    pub(crate) fn retain(&mut self, ClientRules(wanted): &ClientRules) -> Result<(), LbError> {
        let mut written = self.take_written()?;
        for kind in [REFUSED, ADMITTED] {
            let is_gone =
                |key: &ClientKey, rule: &mut u32| *rule == kind && !wanted.contains_key(key);
            for (key, _) in written.extract_if(.., is_gone) {
                let removed = missing_is_fine(self.rules.remove(&key.to_trie()));
                removed.map_err(failed("write", RULES))?;
            }
        }
        self.set_written(written)
    }

    fn take_written(&mut self) -> Result<BTreeMap<ClientKey, u32>, LbError> {
        self.written.take().map_or_else(|| entries(&self.rules, RULES), Ok)
    }

    fn set_written(&mut self, written: BTreeMap<ClientKey, u32>) -> Result<(), LbError> {
        let any = u32::from(!written.is_empty());
        self.lists.set(HAS_CLIENT_RULES, &any, 0).map_err(failed("write", LISTS))?;
        self.written = Some(written);
        Ok(())
    }
}

/// Writes the bans. It is independent of the [`crate::Lb`], so that neither waits for the other.
pub struct BanMap {
    lists: Array<MapData, u32>,
    bans: LpmTrie<MapData, ClientBits, BanEnd>,
}

impl BanMap {
    /// Opens the maps that are pinned in a directory.
    pub(crate) fn open(dir: &Path) -> Result<BanMap, LbError> {
        let open = |name| MapData::from_pin(dir.join(name)).map_err(failed("open", name));
        Ok(BanMap {
            lists: Map::Array(open(LISTS)?).try_into().map_err(failed("use", LISTS))?,
            bans: Map::LpmTrie(open(BANS)?).try_into().map_err(failed("use", BANS))?,
        })
    }

    /// The prefixes in the map.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn prefixes(&self) -> Result<Vec<Subnet>, LbError> {
        let keys = self.bans.keys().map(|key| Ok(ClientKey::from_trie(&key?).prefix()));
        all(keys).map_err(failed("read", BANS))
    }

    /// Bans clients until a monotonic time, ns. `None` removes the ban.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn set(&mut self, clients: Subnet, until: Option<u64>) -> Result<(), LbError> {
        let key = ClientKey::of_prefix(0, clients);
        let end = until.map(|until| BanEnd { until, bits: key.bits, pad: 0 });
        match end {
            Some(end) => self.bans.insert(&key.to_trie(), &end, 0),
            None => missing_is_fine(self.bans.remove(&key.to_trie())),
        }
        .map_err(failed("write", BANS))
    }

    /// Tells the programs whether there is any ban. Without one they do not look into the map.
    ///
    /// # Errors
    /// When that cannot be written.
    pub fn set_in_use(&mut self, in_use: bool) -> Result<(), LbError> {
        self.lists.set(HAS_BANS, &u32::from(in_use), 0).map_err(failed("write", LISTS))
    }
}

/// All entries except those that are removed while the map is read.
fn entries<V: Pod>(
    map: &LpmTrie<MapData, ClientBits, V>,
    name: &'static str,
) -> Result<BTreeMap<ClientKey, V>, LbError> {
    let present = map.iter().filter(|entry| !matches!(entry, Err(MapError::KeyNotFound)));
    let entries =
        present.map(|entry| entry.map(|(key, value)| (ClientKey::from_trie(&key), value)));
    all(entries).map_err(failed("read", name))
}
