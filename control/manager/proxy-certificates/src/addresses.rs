//! Which IP addresses get a certificate from a public CA. Pure.
use crate::names;
use shoal_routes::{Challenge, Resolver};
use std::net::IpAddr;

/// The addresses among a router's names that its resolver can order from Let's Encrypt.
///
/// Clients send no server name for an address, so one certificate must cover all of them. A single
/// private address therefore leaves them all to the internal CA.
pub(crate) fn orderable(resolver: &Resolver, all: &[String]) -> Vec<String> {
    let addresses: Vec<IpAddr> = all.iter().filter_map(|name| name.parse().ok()).collect();
    let is_lets_encrypt = resolver.directory.as_deref().is_some_and(names::is_lets_encrypt);
    // There is no DNS challenge for an address (RFC 8738, 7).
    let can_validate = matches!(resolver.challenge, Challenge::Http | Challenge::TlsAlpn);
    if is_lets_encrypt && can_validate && addresses.iter().copied().all(is_public) {
        addresses.iter().map(IpAddr::to_string).collect()
    } else {
        Vec::new()
    }
}

/// Whether an address is global unicast, outside the special-purpose ranges (RFC 6890, 9637).
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_reserved = matches!(
                v4.octets(),
                [0 | 127 | 224..=255, ..]
                    | [100, 64..=127, ..]
                    | [192, 0, 0, _]
                    | [192, 88, 99, _]
                    | [198, 18..=19, ..]
            );
            !(is_reserved || v4.is_private() || v4.is_link_local() || v4.is_documentation())
        }
        IpAddr::V6(v6) => match v6.segments() {
            [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x2002, ..] | [0x3fff, 0..=0xfff, ..] => false,
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_purpose_addresses_are_not_public() {
        let special = "10.0.0.1 100.64.0.1 127.0.0.1 192.0.2.1 198.19.0.1 224.0.0.1 ::1 fd00::1 \
                       fe80::1 2001:db8::1 ::ffff:1.2.3.4";
        for address in special.split(' ') {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
        for address in ["1.2.3.4", "100.128.0.1", "172.32.0.1", "2001:200::1", "2a00::1"] {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
    }
}
