//! The addresses at which clouds give out an instance's credentials.
use crate::Address;
use core::net::Ipv6Addr;

/// Replaces the interface in a [`crate::source_key`] for the host's resolvers. No real index has the
/// highest bit, and no [`crate::stub_index`] is this one, because no interface has the index 0.
pub const RESOLVERS: u32 = 1 << 31;
/// The port that stays open at such a resolver, in network order (RFC 1035, 4.2).
pub const RESOLVER_PORT: [u8; 2] = 53_u16.to_be_bytes();

// Words, which the programs compare without using their stack.
const ALIBABA: [u64; 2] = Address::v4([100, 100, 100, 200]).halves();
/// Azure's WireServer, which has the secrets of an instance's extensions.
const AZURE: [u64; 2] = Address::v4([168, 63, 129, 16]).halves();
const AKAMAI: [u64; 2] = v6([0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1]);
const AWS: [u64; 2] = v6([0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254]);
const GOOGLE: [u64; 2] = v6([0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254]);
const ORACLE: [u64; 2] = v6([0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe]);
const SCALEWAY: [u64; 2] = v6([0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42]);

/// Whether an address is link-local in IPv4 (RFC 3927), where most clouds have their metadata service, or
/// belongs to a metadata service elsewhere.
#[inline(always)]
pub fn is_link_local_or_metadata(address: &Address) -> bool {
    match address.halves() {
        ALIBABA | AZURE | AKAMAI | AWS | GOOGLE | ORACLE | SCALEWAY => true,
        _ => address.is_v4() && address.0[12] == 169 && address.0[13] == 254,
    }
}

const fn v6([a, b, c, d, e, f, g, h]: [u16; 8]) -> [u64; 2] {
    Address(Ipv6Addr::new(a, b, c, d, e, f, g, h).octets()).halves()
}
