//! Decides which registries may do without verified TLS. Pure.
//!
//! DNS responses can be forged, and a second lookup can return other addresses. So an exemption
//! that depends on addresses applies only to connections to those addresses (CVE-2026-92543).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::config::InsecureRegistry;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Trust {
    /// Only HTTPS with a trusted certificate.
    Verified,
    /// Any certificate, or plain HTTP.
    Insecure,
    /// The same, but only for direct connections to these addresses.
    InsecureAt(Vec<IpAddr>),
}

impl Trust {
    /// Decides without DNS. `host` is `registry` without its port. Returns `None` if the decision
    /// depends on the host's addresses.
    pub(crate) fn by_name(
        insecure: &[InsecureRegistry],
        registry: &str,
        host: &str,
    ) -> Option<Trust> {
        if host == "localhost" {
            let loopback = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
            return Some(Trust::InsecureAt(loopback));
        }
        if insecure.contains(&InsecureRegistry::Host(registry.to_owned())) {
            return Some(Trust::Insecure);
        }
        let has_prefixes =
            insecure.iter().any(|entry| matches!(entry, InsecureRegistry::Network(_)));
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_loopback() || is_listed(insecure, address) => {
                Some(Trust::Insecure)
            }
            Err(_) if has_prefixes => None,
            _ => Some(Trust::Verified),
        }
    }

    /// Decides by the addresses that DNS returned.
    pub(crate) fn by_addresses(insecure: &[InsecureRegistry], mut addresses: Vec<IpAddr>) -> Trust {
        addresses.retain(|address| is_listed(insecure, *address));
        if addresses.is_empty() { Trust::Verified } else { Trust::InsecureAt(addresses) }
    }
}

fn is_listed(insecure: &[InsecureRegistry], address: IpAddr) -> bool {
    insecure.iter().any(|entry| match entry {
        InsecureRegistry::Network(prefix) => prefix.contains(address),
        InsecureRegistry::Host(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed() -> [InsecureRegistry; 2] {
        ["reg.example:5000", "10.1.0.0/16"].map(|text| text.parse().unwrap())
    }

    fn addresses(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn a_dns_response_with_a_loopback_address_does_not_turn_off_tls() {
        assert_eq!(Trust::by_name(&[], "reg.example", "reg.example"), Some(Trust::Verified));
        let forged = addresses(&["192.0.2.1", "127.0.0.1", "::1"]);
        assert_eq!(Trust::by_addresses(&listed(), forged), Trust::Verified);
    }

    #[test]
    fn a_prefix_exempts_only_the_addresses_in_it() {
        let trust = Trust::by_addresses(&listed(), addresses(&["192.0.2.1", "10.1.2.3"]));
        assert_eq!(trust, Trust::InsecureAt(addresses(&["10.1.2.3"])));
    }

    #[test]
    fn listed_names_and_literal_addresses_need_no_lookup() {
        let trust =
            |host: &str, port: u16| Trust::by_name(&listed(), &format!("{host}:{port}"), host);
        for host in ["reg.example", "10.1.2.3", "127.0.0.7", "[::1]"] {
            assert_eq!(trust(host, 5000), Some(Trust::Insecure), "{host}");
        }
        assert_eq!(trust("10.2.2.3", 5000), Some(Trust::Verified));
        assert_eq!(trust("reg.example", 443), None);
        let loopback = addresses(&["127.0.0.1", "::1"]);
        assert_eq!(trust("localhost", 5000), Some(Trust::InsecureAt(loopback)));
    }
}
