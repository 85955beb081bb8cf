//! Hashes that select the task of a flow.
use crate::Address;

/// Hash of the client's address alone; the same on every node, whatever its byte order.
#[inline(always)]
pub const fn client_hash(client: &Address) -> u64 {
    let a = &client.0;
    let high = u64::from_be_bytes([a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7]]);
    let low = u64::from_be_bytes([a[8], a[9], a[10], a[11], a[12], a[13], a[14], a[15]]);
    mix(mix(high) ^ low)
}

/// Hash of a flow; the same on every node and at every hook. The node's own address is left out, so
/// that a flow reaches the same task through every node. Ports are in network order.
#[inline(always)]
pub const fn flow_hash(client: &Address, from: [u8; 2], to: [u8; 2], protocol: u8) -> u64 {
    let ports = (u16::from_be_bytes(from) as u64) << 24
        | (u16::from_be_bytes(to) as u64) << 8
        | protocol as u64;
    mix(client_hash(client) ^ ports)
}

/// Azure drops UDP datagrams from this port.
const RESERVED_BY_AZURE: u16 = 65_330;

/// The source port of a flow's outer UDP header: one of the dynamic range (RFC 6335, 6).
#[inline(always)]
pub const fn outer_source_port(hash: u16) -> u16 {
    let port = 0xc000 | hash;
    if port == RESERVED_BY_AZURE { port + 1 } else { port }
}

/// The finalizer of SplitMix64 (Steele, Lea, Flood, 2014): every bit depends on every other.
#[inline(always)]
pub const fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outer_source_port_is_any_dynamic_one_but_azures() {
        for hash in 0..=u16::MAX {
            let expected = match 49_152 + hash % 16_384 {
                65_330 => 65_331,
                port => port,
            };
            assert_eq!(outer_source_port(hash), expected);
        }
    }
}
