//! The maps for plain packets within a trusted subnet; see [`shoal_maps::plain`].
//!
//! They are no part of [`crate::Contents`], since probes must not wait for a large table.
use crate::{
    LbError, Subnet,
    kernel::monotonic,
    maps::{failed, missing_is_fine, take},
    table_memory::TableMemory,
};
use aya::{
    Ebpf,
    maps::{Array, HashMap, LpmTrie, Map, MapData, MapError, lpm_trie::Key},
};
use parking_lot::Mutex;
use shoal_maps::{
    Address,
    plain::{MAX_PEERS, PlainConfig, PlainPeer},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem::offset_of,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsFd as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

const CONFIG: &str = "PLAIN_CONFIG";
const PEERS: &str = "PLAIN_PEERS";
const NODES: &str = "PLAIN_NODES";
pub(crate) const OWNERS: &str = "PLAIN_OWNERS";
const SUBNETS: &str = "PLAIN_SUBNETS";

/// How long a path stays open after an answer. So it closes by itself when no daemon probes it.
const LEASE: Duration = Duration::from_secs(3);
/// How long a replaced token is accepted. Its probes get no answers, so the peer's lease ends before.
const GRACE: Duration = Duration::from_secs(5);
const WORDS: usize = size_of::<PlainPeer>() / 8;

/// `PLAIN_OWNERS`, which the [`crate::Lb`] replaces when it grows.
pub(crate) type Owners = Arc<Mutex<HashMap<MapData, Address, u32>>>;

/// A peer's state in the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PlainReading {
    /// Whether packets to it are plain.
    pub is_open: bool,
    /// Probes that it has answered.
    pub answers: u64,
    /// Bytes sent to it.
    pub sent: u64,
    /// Bytes received from it.
    pub received: u64,
    /// Its version of the protocol, or 0 before its first answer.
    pub version: u64,
}

/// Reads and writes these maps. A peer is named by its address on the uplink.
pub struct PlainMaps {
    config: Array<MapData, PlainConfig>,
    peers: TableMemory<AtomicU64>,
    nodes: HashMap<MapData, Address, u32>,
    owners: Owners,
    subnets: LpmTrie<MapData, [u8; 16], u32>,
    /// Contents of `nodes`, and of `owners` by the peer's index.
    indexes: BTreeMap<IpAddr, u32>,
    owned: BTreeMap<u32, BTreeSet<Address>>,
}

macro_rules! field {
    ($maps:ident, $index:expr, $name:ident) => {
        $maps.words($index)[offset_of!(PlainPeer, $name) / 8]
    };
}

impl PlainMaps {
    /// Opens the maps in the loaded object, with what an earlier daemon has written.
    ///
    /// # Errors
    /// Like all methods, when a map cannot be read or written.
    pub fn take(ebpf: &Ebpf) -> Result<PlainMaps, LbError> {
        let Some(Map::Array(peers)) = ebpf.map(PEERS) else {
            return Err(LbError::Missing { kind: "map", name: PEERS });
        };
        let peers = TableMemory::new(peers.fd().as_fd(), MAX_PEERS as usize * WORDS);
        let mut maps = PlainMaps {
            config: take(ebpf, CONFIG)?,
            peers: peers.map_err(MapError::IoError).map_err(failed("use", PEERS))?,
            nodes: take(ebpf, NODES)?,
            owners: Arc::new(Mutex::new(take(ebpf, OWNERS)?)),
            subnets: take(ebpf, SUBNETS)?,
            indexes: BTreeMap::new(),
            owned: BTreeMap::new(),
        };
        for entry in maps.nodes.iter() {
            let (peer, index) = entry.map_err(failed("read", NODES))?;
            maps.indexes.insert(peer.into(), index);
        }
        for entry in maps.owners.lock().iter() {
            let (address, index) = entry.map_err(failed("read", OWNERS))?;
            maps.owned.entry(index).or_default().insert(address);
        }
        Ok(maps)
    }

    pub(crate) fn owners(&self) -> Owners {
        Arc::clone(&self.owners)
    }

    /// Whether there is no peer, not even one whose last packets are still accepted.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Writes the node's settings, and the subnets of the networks that need no encryption. Other settings
    /// close all paths.
    ///
    /// # Errors
    /// As [`PlainMaps::take`].
    pub fn configure(&mut self, config: PlainConfig, subnets: &[Subnet]) -> Result<(), LbError> {
        let mapped = |&(address, length): &Subnet| {
            (u32::from(length) + if address.is_ipv4() { 96 } else { 0 }, Address::from(address).0)
        };
        let mut missing: BTreeSet<_> = subnets.iter().map(mapped).collect();
        let present: Result<Vec<_>, _> = self.subnets.keys().collect();
        for key in present.map_err(failed("read", SUBNETS))? {
            if !missing.remove(&(key.prefix_len(), key.data())) {
                self.subnets.remove(&key).map_err(failed("write", SUBNETS))?;
            }
        }
        for (length, bytes) in missing {
            self.subnets
                .insert(&Key::new(length, bytes), &1, 0)
                .map_err(failed("write", SUBNETS))?;
        }
        if self.config.get(&0, 0).ok() != Some(config) {
            self.indexes.keys().for_each(|peer| self.set_open(*peer, false));
            self.config.set(0, &config, 0).map_err(failed("write", CONFIG))?;
        }
        Ok(())
    }

    /// Accepts a peer's packets with this token, from these addresses of the overlay. A new token closes the
    /// path. Beyond [`MAX_PEERS`] nothing happens, so that path never opens.
    ///
    /// # Errors
    /// As [`PlainMaps::take`].
    pub fn trust(
        &mut self,
        peer: IpAddr,
        token: u64,
        overlay: Ipv4Addr,
        sources: impl Iterator<Item = IpAddr>,
    ) -> Result<(), LbError> {
        let free = || (0..MAX_PEERS).find(|index| field!(self, *index, overlay).load(SeqCst) == 0);
        let Some(index) = self.indexes.get(&peer).copied().or_else(free) else { return Ok(()) };
        let address = &self.words(index)[offset_of!(PlainPeer, address) / 8..];
        for (word, half) in address.iter().zip(Address::from(peer).halves()) {
            word.store(half, SeqCst);
        }
        field!(self, index, overlay).store(overlay.to_bits().into(), SeqCst);
        if !self.indexes.contains_key(&peer) {
            self.nodes.insert(&Address::from(peer), &index, 0).map_err(failed("write", NODES))?;
            self.indexes.insert(peer, index);
        }
        self.set_owned(index, sources.map(Address::from).collect())?;
        self.set_token(index, token);
        Ok(())
    }

    /// Closes the paths to all other peers at once. Their packets are accepted for some more seconds.
    pub fn retain(&self, is_trusted: impl Fn(IpAddr) -> bool) {
        for (_, index) in self.indexes.iter().filter(|(peer, _)| !is_trusted(**peer)) {
            self.set_token(*index, 0);
        }
    }

    /// Removes the peers whose packets are no longer accepted, or `all`. The settings go with the last one.
    ///
    /// # Errors
    /// As [`PlainMaps::take`].
    pub fn sweep(&mut self, all: bool) -> Result<(), LbError> {
        for (peer, index) in self.indexes.clone() {
            let is_accepted = field!(self, index, token).load(SeqCst) != 0
                || field!(self, index, former_until).load(SeqCst) > monotonic();
            if all || !is_accepted {
                self.set_owned(index, BTreeSet::new())?;
                missing_is_fine(self.nodes.remove(&peer.into())).map_err(failed("write", NODES))?;
                self.words(index).iter().for_each(|word| word.store(0, SeqCst));
                self.indexes.remove(&peer);
                if self.is_empty() {
                    self.configure(PlainConfig::default(), &[])?;
                }
            }
        }
        Ok(())
    }

    /// Opens a path for some seconds, or closes it.
    pub fn set_open(&self, peer: IpAddr, is_open: bool) {
        if let Some(&index) = self.indexes.get(&peer) {
            field!(self, index, open_until).store(if is_open { after(LEASE) } else { 0 }, SeqCst);
        }
    }

    /// Needs no system call.
    pub fn read(&self, peer: IpAddr) -> PlainReading {
        self.indexes.get(&peer).map_or_else(PlainReading::default, |&index| PlainReading {
            is_open: field!(self, index, open_until).load(SeqCst) > monotonic(),
            answers: field!(self, index, answers).load(SeqCst),
            sent: field!(self, index, sent).load(SeqCst),
            received: field!(self, index, received).load(SeqCst),
            version: field!(self, index, version).load(SeqCst),
        })
    }

    /// The index by which the programs know a peer.
    pub fn index(&self, peer: IpAddr) -> Option<u32> {
        self.indexes.get(&peer).copied()
    }

    fn set_token(&self, index: u32, token: u64) {
        let former = field!(self, index, token).load(SeqCst);
        if former != token && former != 0 {
            field!(self, index, open_until).store(0, SeqCst);
            field!(self, index, former_token).store(former, SeqCst);
            field!(self, index, former_until).store(after(GRACE), SeqCst);
        }
        field!(self, index, token).store(token, SeqCst);
    }

    fn set_owned(&mut self, index: u32, wanted: BTreeSet<Address>) -> Result<(), LbError> {
        let present = self.owned.entry(index).or_default();
        for address in &*present - &wanted {
            missing_is_fine(self.owners.lock().remove(&address))
                .map_err(failed("write", OWNERS))?;
            present.remove(&address);
        }
        for address in &wanted - &*present {
            let before = self.owners.lock().get(&address, 0);
            self.owners.lock().insert(&address, &index, 0).map_err(failed("write", OWNERS))?;
            if let Ok(other) = before {
                self.owned.entry(other).or_default().remove(&address);
            }
            self.owned.entry(index).or_default().insert(address);
        }
        Ok(())
    }

    fn words(&self, index: u32) -> &[AtomicU64] {
        &self.peers.all()[index as usize * WORDS..][..WORDS]
    }
}

fn after(time: Duration) -> u64 {
    monotonic() + time.as_nanos() as u64
}
