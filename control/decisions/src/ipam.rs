//! Addresses that the specification of a network keeps free (`--gateway`, `--aux-address`), and the
//! range from which all others are allocated (`--ip-range`). Pure.
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use shoal_model::{Network, docker};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    ops::RangeInclusive,
};

/// First host number for allocation: 0 is the network's, 1 the gateway's.
pub(crate) const FIRST_HOST: u32 = 2;

/// Host numbers of a network's containers and services.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HostNumbers {
    /// Numbers for addresses that no client has chosen.
    pub(crate) range: RangeInclusive<u32>,
    /// Numbers that are never allocated.
    pub(crate) reserved: BTreeSet<u32>,
}

impl HostNumbers {
    /// Reads them from the specification of a network with these subnets.
    pub(crate) fn of(
        spec: &docker::NetworkCreateRequest,
        v4: Ipv4Network,
        v6: Option<Ipv6Network>,
    ) -> HostNumbers {
        let number = |address: Ipv4Addr| address.to_bits().saturating_sub(v4.network().to_bits());
        let last = number(v4.broadcast()).saturating_sub(1);
        let mut numbers = HostNumbers { range: FIRST_HOST..=last, reserved: BTreeSet::new() };
        for config in configs(spec) {
            let reserved =
                addresses(config).filter_map(|text| match text.parse::<IpAddr>().ok()? {
                    IpAddr::V4(address) => v4.contains(address).then(|| number(address)),
                    IpAddr::V6(address) => {
                        let subnet = v6.filter(|subnet| subnet.contains(address))?;
                        u32::try_from(address.to_bits() - subnet.network().to_bits()).ok()
                    }
                });
            numbers.reserved.extend(reserved);
            let range = given(&config.ip_range).and_then(|text| text.parse::<Ipv4Network>().ok());
            if let Some(range) = range.filter(|range| v4.contains(range.network())) {
                let (first, end) = (number(range.network()), number(range.broadcast()));
                numbers.range = first.max(FIRST_HOST)..=end.min(last);
            }
        }
        numbers
    }

    /// How many addresses can be allocated.
    pub(crate) fn count(&self) -> u64 {
        let (first, last) = (u64::from(*self.range.start()), u64::from(*self.range.end()));
        let reserved = self.reserved.iter().filter(|number| self.range.contains(number)).count();
        (last + 1).saturating_sub(first).saturating_sub(reserved as u64)
    }
}

/// The host number of an address. `None` if the network does not have it, or the number is too large.
pub(crate) fn host_number(network: &Network, address: IpAddr) -> Option<u32> {
    match address {
        IpAddr::V4(v4) => {
            network.subnet.contains(v4).then(|| v4.to_bits() - network.subnet.network().to_bits())
        }
        IpAddr::V6(v6) => {
            let subnet = network.subnet6.filter(|subnet| subnet.contains(v6))?;
            u32::try_from(v6.to_bits() - subnet.network().to_bits()).ok()
        }
    }
}

/// Checks the addresses that a request for an overlay network names.
///
/// # Errors
///
/// The reason, if one is not in its subnet, or is not supported.
pub fn check_ipam(request: &docker::NetworkCreateRequest) -> Result<(), String> {
    for config in configs(request) {
        let (range, mut addresses) = (given(&config.ip_range), addresses(config));
        let is_size =
            |text: &&str| text.parse::<IpNetwork>().is_ok_and(|net| net.ip().is_unspecified());
        let Some(subnet) = given(&config.subnet).filter(|text| !is_size(text)) else {
            if range.is_some() || addresses.next().is_some() {
                return Err(
                    "an address range, a gateway and auxiliary addresses need a subnet".to_owned()
                );
            }
            continue;
        };
        // An invalid subnet is refused when it is allocated.
        let Ok(subnet) = subnet.parse::<IpNetwork>() else { continue };
        let is_inside = |text: &str| text.parse::<IpAddr>().is_ok_and(|a| subnet.contains(a));
        if let Some(outside) = addresses.find(|text| !is_inside(text)) {
            return Err(format!("invalid address {outside}: it is not in the subnet {subnet}"));
        }
        let Some(range) = range else { continue };
        let IpNetwork::V4(subnet) = subnet else {
            return Err("an IPv6 address range is not supported in this version".to_owned());
        };
        let fits = |range: Ipv4Network| {
            range.prefix() >= subnet.prefix() && subnet.contains(range.network())
        };
        if !range.parse::<Ipv4Network>().is_ok_and(fits) {
            return Err(format!("invalid address range {range}: it is not in the subnet {subnet}"));
        }
    }
    Ok(())
}

/// Refuses settings of a network that takes them from a configuration network, in Docker's words.
pub fn check_without_settings(request: &docker::NetworkCreateRequest) -> Result<(), String> {
    let ipam = request.ipam.as_ref();
    let has_settings = ipam.and_then(|i| given(&i.driver)).is_some_and(|name| name != "default")
        || ipam.and_then(|i| i.options.as_ref()).is_some_and(|options| !options.is_empty())
        || configs(request).next().is_some()
        || request.enable_ipv4 == Some(false)
        || request.enable_ipv6 == Some(true)
        || request.labels.as_ref().is_some_and(|labels| !labels.is_empty());
    let reason = match has_settings {
        true => "user-specified configurations",
        false if request.options.as_ref().is_some_and(|options| !options.is_empty()) => {
            "network driver options"
        }
        false => return Ok(()),
    };
    Err(format!("{reason} are not supported if the network depends on a configuration network"))
}

/// The part of a network's specification for this subnet; `None` if the subnet was allocated.
pub fn ipam_config(
    spec: &docker::NetworkCreateRequest,
    subnet: IpNetwork,
) -> Option<&docker::IpamConfig> {
    configs(spec).find(|config| {
        let asked = given(&config.subnet).and_then(|text| text.parse::<IpNetwork>().ok());
        asked.is_some_and(|asked| asked.network() == subnet.network())
    })
}

fn configs(spec: &docker::NetworkCreateRequest) -> impl Iterator<Item = &docker::IpamConfig> {
    spec.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten())
}

/// The gateway and auxiliary addresses.
fn addresses(config: &docker::IpamConfig) -> impl Iterator<Item = &str> {
    let auxiliary = config.auxiliary_addresses.iter().flat_map(|all| all.values());
    given(&config.gateway).into_iter().chain(auxiliary.map(String::as_str))
}

fn given(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests;
