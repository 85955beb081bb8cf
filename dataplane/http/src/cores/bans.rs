//! The node's bans, for visitors whose addresses the kernel does not see.
use ipnetwork::IpNetwork;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
};

/// Addresses and prefixes, each with the end of its ban in nanoseconds of `CLOCK_MONOTONIC`.
pub type BanEnds = BTreeMap<String, u64>;

#[derive(Default)]
pub(crate) struct Bans {
    /// By first address and length.
    ends: HashMap<(IpAddr, u8), u64>,
    lengths: BTreeSet<u8>,
}

impl Bans {
    pub(crate) fn new(all: &BanEnds) -> Bans {
        let ends = HashMap::from_iter(all.iter().filter_map(|(client, end)| {
            let client: IpNetwork = client.parse().ok()?;
            Some(((client.network(), client.prefix()), *end))
        }));
        Bans { lengths: ends.keys().map(|(_, length)| *length).collect(), ends }
    }

    /// The latest end of the bans that contain an address.
    pub(crate) fn end(&self, address: IpAddr) -> Option<u64> {
        let prefixes = self.lengths.iter().filter_map(|bits| IpNetwork::new(address, *bits).ok());
        prefixes.filter_map(|own| self.ends.get(&(own.network(), own.prefix())).copied()).max()
    }
}
