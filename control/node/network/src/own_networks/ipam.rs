//! Reads the addresses in a client's request for a network of this node. Pure.

use std::net::IpAddr;

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use shoal_model::docker;

use crate::PluginSettings;
use crate::error::{NetworkError, invalid, refused};
use crate::networks::IpamChoices;
use crate::own_networks::subnets::{MAX_PREFIX, MAX_PREFIX6, PRIVATE_PREFIX6};
use crate::plugins::settings::NULL_IPAM;

/// What a request says about the addresses of a network.
#[derive(Default)]
pub(crate) struct Addresses {
    pub(crate) subnet: Option<Ipv4Network>,
    pub(crate) range: Option<Ipv4Network>,
    pub(crate) subnet6: Option<Ipv6Network>,
    /// The prefix lengths of subnets that the node should choose, written as `0.0.0.0/24` and `::/64`.
    pub(crate) size: Option<u8>,
    pub(crate) size6: Option<u8>,
    pub(crate) ipam: IpamChoices,
    /// The IPAM driver and its options.
    pub(crate) plugins: PluginSettings,
}

const WHY_OWN: &str = "Shoal assigns the addresses itself, by --subnet and --ip-range";
const WHY_ONE: &str = "a network has one gateway; use a larger subnet, or several networks";

/// Reads and checks them.
pub(crate) fn addresses(ipam: docker::Ipam) -> Result<Addresses, NetworkError> {
    let mut all = Addresses::default();
    all.ipam.without_options = ipam.options.is_none();
    all.plugins.ipam = ipam.driver.filter(|driver| !["", "default"].contains(&driver.as_str()));
    all.plugins.ipam_options = ipam.options.into_iter().flatten().collect();
    if !all.plugins.ipam_options.is_empty() && all.plugins.ipam_plugin().is_none() {
        return refused("IPAM.Options (--ipam-opt) without an IPAM plugin", WHY_OWN);
    }
    let is_null = all.plugins.ipam.as_deref() == Some(NULL_IPAM);
    all.plugins.without_gateway = [is_null; 2];
    for config in ipam.config.into_iter().flatten() {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let (range, gateway) = (given(&config.ip_range), given(&config.gateway));
        let Some(subnet) = given(&config.subnet) else {
            let others = config.auxiliary_addresses.is_some_and(|list| !list.is_empty());
            if range.is_some() || gateway.is_some() || others {
                return invalid(
                    "invalid network config:\nan ip-range, gateway or auxiliary address needs a subnet",
                );
            }
            continue;
        };
        let Ok(subnet) = subnet.parse::<IpNetwork>() else {
            return invalid(format!(
                "invalid network config:\ninvalid subnet {subnet}: invalid CIDR block notation"
            ));
        };
        if is_null {
            return invalid("the IPAM driver null has no subnets: the network's driver has them");
        }
        check_subnet(subnet)?;
        if subnet.ip().is_unspecified() && all.plugins.ipam.is_none() {
            let has_others = config.auxiliary_addresses.is_some_and(|list| !list.is_empty());
            if range.is_some() || gateway.is_some() || has_others {
                return invalid(format!(
                    "invalid network config:\nan ip-range, gateway or auxiliary address needs a subnet, and {subnet} is only a size"
                ));
            }
            let size = if subnet.is_ipv4() { &mut all.size } else { &mut all.size6 };
            if size.replace(subnet.prefix()).is_some() {
                return refused("more than one subnet of an address family", WHY_ONE);
            }
            continue;
        }
        let range = range.map(|range| ip_range(&range, subnet)).transpose()?;
        let gateway =
            gateway.map(|gateway| own_address("gateway", &gateway, subnet)).transpose()?;
        for (name, text) in config.auxiliary_addresses.into_iter().flatten() {
            let address = own_address("auxiliary address", &text, subnet)?;
            all.ipam.auxiliary.push((name, address));
        }
        match subnet {
            IpNetwork::V4(subnet) if all.subnet.is_none() => {
                all.subnet = Some(subnet);
                all.range = range.and_then(|range| match range {
                    IpNetwork::V4(range) => Some(range),
                    IpNetwork::V6(_) => None,
                });
                all.ipam.gateway = gateway.and_then(|gateway| match gateway {
                    IpAddr::V4(gateway) => Some(gateway),
                    IpAddr::V6(_) => None,
                });
            }
            IpNetwork::V6(subnet) if all.subnet6.is_none() => {
                all.subnet6 = Some(subnet);
                all.ipam.range6 = range.and_then(|range| match range {
                    IpNetwork::V6(range) => Some(range),
                    IpNetwork::V4(_) => None,
                });
                all.ipam.gateway6 = gateway.and_then(|gateway| match gateway {
                    IpAddr::V6(gateway) => Some(gateway),
                    IpAddr::V4(_) => None,
                });
            }
            _ => return refused("more than one subnet of an address family", WHY_ONE),
        }
    }
    if all.size.and(all.subnet).is_some() || all.size6.and(all.subnet6).is_some() {
        return refused("more than one subnet of an address family", WHY_ONE);
    }
    all.ipam.auxiliary.sort();
    Ok(all)
}

fn check_subnet(subnet: IpNetwork) -> Result<(), NetworkError> {
    let (network, prefix) = (subnet.network(), subnet.prefix());
    if subnet.ip() != network {
        return invalid(format!(
            "invalid network config:\ninvalid subnet {subnet}: it should be {network}/{prefix}"
        ));
    }
    if subnet.is_ipv4() && (prefix > MAX_PREFIX || prefix == 0) {
        return invalid(format!(
            "invalid subnet {subnet}: its prefix must be from 1 to {MAX_PREFIX}, as network, \
             gateway and broadcast take an address each"
        ));
    }
    if subnet.is_ipv6()
        && network.is_unspecified()
        && !(PRIVATE_PREFIX6..=MAX_PREFIX6).contains(&prefix)
    {
        return invalid(format!(
            "invalid subnet {subnet}: its prefix must be from {PRIVATE_PREFIX6} to {MAX_PREFIX6}"
        ));
    }
    Ok(())
}

/// Reads an address that no container gets: a gateway or an auxiliary one.
fn own_address(kind: &str, text: &str, subnet: IpNetwork) -> Result<IpAddr, NetworkError> {
    let address = text.parse::<IpAddr>().ok().filter(|address| subnet.contains(*address));
    let Some(address) = address else {
        return invalid(format!(
            "invalid network config:\ninvalid {kind} {text}: parent subnet {subnet} doesn't contain this address"
        ));
    };
    let is_broadcast = address.is_ipv4() && address == subnet.broadcast();
    if address == subnet.network() || is_broadcast {
        let reason = format!("failed to allocate {kind} ({address}): Address already in use");
        return Err(NetworkError::Forbidden(reason));
    }
    Ok(address)
}

fn ip_range(range: &str, subnet: IpNetwork) -> Result<IpNetwork, NetworkError> {
    let wrong = |reason: String| {
        invalid(format!("invalid network config:\ninvalid ip-range {range}: {reason}"))
    };
    let parsed = range.parse::<IpNetwork>().ok();
    let Some(parsed) = parsed.filter(|range| range.is_ipv4() == subnet.is_ipv4()) else {
        let family = if subnet.is_ipv4() { "IPv4" } else { "IPv6" };
        return wrong(format!("parent subnet {subnet} is an {family} block"));
    };
    if parsed.prefix() < subnet.prefix() {
        return wrong(format!("CIDR block is bigger than its parent subnet {subnet}"));
    }
    if !subnet.contains(parsed.ip()) {
        return wrong(format!("parent subnet {subnet} doesn't contain ip-range"));
    }
    Ok(parsed)
}
