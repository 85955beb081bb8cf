//! Trusted subnets: nodes within one exchange packets without encryption.
//!
//! The setting is in the cluster's labels, which Docker's client and earlier managers keep as they are.
use crate::{ClientPrefix, PrefixError, docker};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use shoal_labels::{TRUSTED_PORT, TRUSTED_SUBNETS};
use std::{collections::BTreeSet, net::IpAddr};

/// Further ones are refused.
const MAX_SUBNETS: usize = 64;
/// VXLAN's (RFC 7348), which network cards know and hosts of a swarm have open.
const DEFAULT_PORT: u16 = 4_789;

/// What the operator has chosen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TrustedSubnets {
    /// The subnets.
    pub subnets: BTreeSet<ClientPrefix>,
    /// UDP port of plain packets.
    pub port: u16,
}

/// Why the setting is refused.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// An entry is no prefix.
    #[error("{TRUSTED_SUBNETS}: {0}")]
    Prefix(PrefixError),
    /// There are too many.
    #[error("{TRUSTED_SUBNETS} has more than {MAX_SUBNETS} subnets")]
    TooMany,
    /// The port is none.
    #[error("{TRUSTED_PORT} must be a number from 1024 to 65535, not {0:?}")]
    Port(String),
}

impl TrustedSubnets {
    /// Reads the cluster's labels.
    ///
    /// # Errors
    /// If one is invalid.
    pub fn of(spec: &docker::SwarmSpec) -> Result<TrustedSubnets, TrustError> {
        let label = |name: &str| spec.labels.as_ref()?.get(name);
        let subnets = label(TRUSTED_SUBNETS).into_iter().flat_map(|text| ClientPrefix::list(text));
        let subnets: BTreeSet<_> = subnets.collect::<Result<_, _>>().map_err(TrustError::Prefix)?;
        if subnets.len() > MAX_SUBNETS {
            return Err(TrustError::TooMany);
        }
        let port = label(TRUSTED_PORT).map_or(Ok(DEFAULT_PORT), |text| {
            let port = text.trim().parse().ok().filter(|port| *port >= 1_024);
            port.ok_or_else(|| TrustError::Port(text.clone()))
        })?;
        Ok(TrustedSubnets { subnets, port })
    }

    /// Whether one of the subnets has both addresses.
    pub fn has_both(&self, a: IpAddr, b: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| {
            let has =
                |address| ClientPrefix::containing(address, subnet.parts().1) == Some(*subnet);
            has(a) && has(b)
        })
    }
}

/// What a node has to know of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableTrust {
    /// The setting.
    pub trusted: TrustedSubnets,
    /// A secret of the nodes, from which the tokens in their packets are derived.
    pub key: [u8; 32],
    /// Subnets of the networks without the option `encrypted`.
    pub overlays: Vec<IpNetwork>,
}

/// A node's paths within its trusted subnets.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlainHealth {
    /// Host names of the first nodes to which it sends plain packets.
    pub open: Vec<String>,
    /// The number of all of them.
    pub open_count: usize,
    /// Host names of the first nodes that answer no plain probes.
    pub closed: Vec<String>,
    /// Why they do not, and what to do.
    pub remedy: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(label: &str, value: &str) -> Result<TrustedSubnets, TrustError> {
        TrustedSubnets::of(&serde_json::from_value(json!({ "Labels": { label: value } })).unwrap())
    }

    #[test]
    fn two_nodes_must_be_within_the_same_subnet() {
        let trusted = read(TRUSTED_SUBNETS, "192.0.2.0/25,192.0.2.128/25,2001:db8::/64").unwrap();
        let has = |a: &str, b: &str| trusted.has_both(a.parse().unwrap(), b.parse().unwrap());
        assert!(has("192.0.2.1", "192.0.2.127") && has("2001:db8::1", "2001:db8::2"));
        assert!(!has("192.0.2.1", "192.0.2.129") && !has("192.0.2.1", "2001:db8::2"));
    }

    #[test]
    fn nothing_is_trusted_by_default_or_by_mistake() {
        assert!(read("other", "192.0.2.0/24").unwrap().subnets.is_empty());
        assert!(read(TRUSTED_SUBNETS, "192.0.2.0/24,rack").is_err());
        assert!(read(TRUSTED_PORT, "53").is_err());
        let many = Vec::from_iter((0..=MAX_SUBNETS).map(|n| format!("10.{n}.0.0/16")));
        assert!(read(TRUSTED_SUBNETS, &many.join(",")).is_err());
    }
}
