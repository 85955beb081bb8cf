//! Which clients are kept from published ports: bans, and the lists of single services.
use crate::Address;

/// Entries of map `BANS`: those of the cluster and the node's own, with room for ones that have
/// ended and are not removed yet.
pub const MAX_BAN_ENTRIES: u32 = 524_288;
/// Prefixes in the lists of all services and containers that have ports on a node. Map
/// `CLIENT_RULES` has twice the room, since old entries are removed after new ones are written.
pub const MAX_CLIENT_RULES: u32 = 262_144;
/// Bans that are tried for a client, from the longest prefix on. One that has ended hides those with
/// shorter prefixes until the daemon removes it.
pub const MAX_NESTED_BANS: u32 = 8;

/// Entries of map `CLIENT_LISTS` (array of `u32`). Each is 0 while its map is empty, which saves the
/// look-up there.
pub const CLIENT_LISTS: u32 = 2;
/// Index of the entry for `BANS`.
pub const HAS_BANS: u32 = 0;
/// Index of the entry for `CLIENT_RULES`.
pub const HAS_CLIENT_RULES: u32 = 1;

/// Value of map `CLIENT_RULES`: these clients are admitted, although a shorter prefix refuses them.
pub const ADMITTED: u32 = 0;
/// Value of map `CLIENT_RULES`: these clients are refused.
pub const REFUSED: u32 = 1;

/// The part of a [`ClientKey`] that a trie compares.
pub type ClientBits = [u8; 28];

/// Key of the maps `BANS` and `CLIENT_RULES` (tries by the longest prefix).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ClientKey {
    /// How many bits of the other fields count.
    pub bits: u32,
    /// 4 or 6. Without it, a short prefix of IPv6 would contain the mapped addresses of IPv4.
    pub version: u32,
    /// [`crate::PublishedPort::service`] of the ports that the rule is for; 0 in `BANS`.
    pub list: u64,
    /// First address of the prefix.
    pub address: Address,
}

impl ClientKey {
    /// Bits before the address.
    const HEAD: u32 = 96;

    /// The key with which a client is looked up.
    #[inline(always)]
    pub fn of_client(list: u64, address: Address) -> ClientKey {
        let version = if address.is_v4() { 4 } else { 6 };
        ClientKey { bits: ClientKey::HEAD + 128, version, list, address }
    }
}

#[cfg(feature = "user")]
impl ClientKey {
    /// The key of a prefix: its first address and its length.
    pub fn of_prefix(list: u64, (address, length): (std::net::IpAddr, u8)) -> ClientKey {
        let mapping = if address.is_ipv4() { 96 } else { 0 };
        let bits = ClientKey::HEAD + mapping + u32::from(length);
        ClientKey { bits, ..ClientKey::of_client(list, address.into()) }
    }

    /// The reverse of [`ClientKey::of_prefix`].
    pub fn prefix(&self) -> (std::net::IpAddr, u8) {
        let mapping = if self.version == 4 { 96 } else { 0 };
        (self.address.into(), self.bits.saturating_sub(ClientKey::HEAD + mapping) as u8)
    }

    /// Whether a trie finds this entry for a key.
    pub fn contains(&self, key: &ClientKey) -> bool {
        let differing = u128::from_be_bytes(self.address.0) ^ u128::from_be_bytes(key.address.0);
        (self.version, self.list) == (key.version, key.list)
            && self.bits <= key.bits.min(ClientKey::HEAD + differing.leading_zeros())
    }

    /// The key as aya takes it.
    pub fn to_trie(&self) -> aya::maps::lpm_trie::Key<ClientBits> {
        let mut data = [0; 28];
        data[..4].copy_from_slice(&self.version.to_ne_bytes());
        data[4..12].copy_from_slice(&self.list.to_ne_bytes());
        data[12..].copy_from_slice(&self.address.0);
        aya::maps::lpm_trie::Key::new(self.bits, data)
    }

    /// The reverse of [`ClientKey::to_trie`].
    pub fn from_trie(key: &aya::maps::lpm_trie::Key<ClientBits>) -> ClientKey {
        let data = key.data();
        ClientKey {
            bits: key.prefix_len(),
            version: u32::from_ne_bytes(core::array::from_fn(|at| data[at])),
            list: u64::from_ne_bytes(core::array::from_fn(|at| data[4 + at])),
            address: Address(core::array::from_fn(|at| data[12 + at])),
        }
    }
}

/// Value of map `BANS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BanEnd {
    /// Monotonic time at which the ban ends, ns. So it also ends while no daemon runs.
    pub until: u64,
    /// [`ClientKey::bits`] of its own key, which a look-up does not return.
    pub bits: u32,
    /// Zero.
    pub pad: u32,
}
