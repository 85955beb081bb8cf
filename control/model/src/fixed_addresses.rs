//! Addresses that a user has chosen for a service. Each belongs to the network whose subnet has it.
use ipnetwork::{Ipv4Network, Ipv6Network};
use shoal_labels::FIXED_ADDRESSES;
use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// Maximum number of addresses in one label.
const MAX_ADDRESSES: usize = 256;

/// The value of the label `shoal.fixed-addresses`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FixedAddresses(pub BTreeSet<IpAddr>);

/// Why the label cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "label {FIXED_ADDRESSES}: specify up to {MAX_ADDRESSES} IP addresses separated by commas, \
     such as 172.20.0.53,fd00::53"
)]
pub struct InvalidFixedAddresses;

impl FixedAddresses {
    /// Reads the labels of a service or network.
    ///
    /// # Errors
    /// If the label is there and is not valid.
    pub fn parse<'a>(
        labels: Option<impl IntoIterator<Item = (&'a String, &'a String)>>,
    ) -> Result<FixedAddresses, InvalidFixedAddresses> {
        let label = labels.into_iter().flatten().find(|(label, _)| *label == FIXED_ADDRESSES);
        label.map_or("", |(_, value)| value).parse()
    }

    /// The same for stored labels. An earlier version may have stored any value.
    pub fn of<'a>(
        labels: Option<impl IntoIterator<Item = (&'a String, &'a String)>>,
    ) -> FixedAddresses {
        FixedAddresses::parse(labels).unwrap_or_default()
    }

    /// The first address in an IPv4 subnet.
    pub fn v4_in(&self, subnet: Ipv4Network) -> Option<Ipv4Addr> {
        self.0.iter().find_map(|address| match address {
            IpAddr::V4(v4) if subnet.contains(*v4) => Some(*v4),
            _ => None,
        })
    }

    /// The first address in an IPv6 subnet.
    pub fn v6_in(&self, subnet: Option<Ipv6Network>) -> Option<Ipv6Addr> {
        self.0.iter().find_map(|address| match address {
            IpAddr::V6(v6) if subnet?.contains(*v6) => Some(*v6),
            _ => None,
        })
    }
}

impl FromStr for FixedAddresses {
    type Err = InvalidFixedAddresses;

    fn from_str(text: &str) -> Result<FixedAddresses, InvalidFixedAddresses> {
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        match entries.map(str::parse).collect::<Result<BTreeSet<IpAddr>, _>>() {
            Ok(all) if all.len() <= MAX_ADDRESSES => Ok(FixedAddresses(all)),
            _ => Err(InvalidFixedAddresses),
        }
    }
}

impl fmt::Display for FixedAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(IpAddr::to_string)).join(","))
    }
}
