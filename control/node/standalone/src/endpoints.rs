//! A container's attachments to networks: what its request says of them, and what is stored of them
//! while it runs. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_containers::{AttachedAddress, AttachedNetwork};
use shoal_model::{INTERFACE_OPTIONS, docker::EndpointSettings};
use shoal_network::{
    BRIDGE, Endpoint, EndpointNetwork, EndpointOptions, InUse, NetworkDefinition, NetworkDriver,
    NetworkRequest, PREDEFINED, is_ifname,
};
use shoal_options::check_sysctl;

use crate::conversion::NetworkMode;
use crate::error::{StandaloneError, invalid, refused, unsupported};
use crate::hosts;
use crate::request::Request;

/// First octet of the MAC addresses that the data plane chooses. Clients that create a container's
/// successor send them back.
const OWN_MAC: u8 = 0x06;

/// Driver option of an attachment: kernel parameters of the container's interface.
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
/// Driver option of an attachment: the name of the container's interface.
const IFNAME: &str = "com.docker.network.endpoint.ifname";
/// In the names of these parameters, this word stands for the interface.
const ANY_INTERFACE: &str = "IFNAME";
/// A container's interface, unless it is given another name. All its networks share it.
const INTERFACE: &str = "eth0";

/// Why a container has one MAC address.
const ONE_INTERFACE: &str = "its bridges and overlays share one interface, which gets its address \
    when the container starts";

/// Docker's words for an address on a network that has none, or whose addresses are not chosen.
const FIXED_ADDRESS: &str = "user-specified IP address is supported on user-defined networks only";

/// The names by which other containers find a container on all its networks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Names<'a> {
    /// The name and short id, which the data plane knows. It needs no alias for them.
    pub(crate) known: [&'a str; 2],
    /// Name and host name.
    pub(crate) own: [&'a str; 2],
}

/// The networks of a request, by name, in Docker's order: first those with the highest `GwPriority`,
/// of which the first is used for the default route. Empty if the container has no networks of its
/// own.
pub(crate) fn wanted(request: &Request) -> Vec<(&str, &EndpointSettings)> {
    if NetworkMode::of(request) != NetworkMode::Networks {
        return Vec::new();
    }
    let all = request.networking_config.endpoints_config.iter().flatten();
    let mut all: Vec<_> = all.map(|(name, settings)| (name.as_str(), settings)).collect();
    all.sort_by_key(|(name, settings)| (Reverse(settings.gw_priority.unwrap_or(0)), *name));
    all
}

/// Checks the attachments of a request as far as the networks need not be known.
pub(crate) fn check_all(request: &Request) -> Result<(), StandaloneError> {
    if matches!(NetworkMode::of(request), NetworkMode::Host | NetworkMode::None) {
        for (_, settings) in request.networking_config.endpoints_config.iter().flatten() {
            let (v4, v6) = addresses(settings)?;
            if v4.is_some() || v6.is_some() {
                return invalid(FIXED_ADDRESS);
            }
        }
    }
    wanted(request).into_iter().try_for_each(|(name, settings)| {
        check(name, settings).map_err(|error| match error {
            StandaloneError::Invalid(reason) => {
                StandaloneError::Invalid(format!("invalid config for network {name}: {reason}"))
            }
            other => other,
        })
    })?;
    mac_address(wanted(request)).map(drop)
}

/// The MAC address of the interface that these attachments of a container share. One that a user has
/// chosen has precedence over one that a client has copied from an earlier container.
pub(crate) fn mac_address<'r>(
    attachments: impl IntoIterator<Item = (&'r str, &'r EndpointSettings)>,
) -> Result<Option<[u8; 6]>, StandaloneError> {
    let (mut chosen, mut copied): (Option<[u8; 6]>, Option<[u8; 6]>) = (None, None);
    for (_, settings) in attachments {
        match mac_of(settings)? {
            Some(mac) if mac[0] == OWN_MAC => copied = copied.or(Some(mac)),
            Some(mac) if chosen.is_some_and(|other| other != mac) => {
                return refused("a MAC address for each of a container's networks", ONE_INTERFACE);
            }
            given => chosen = chosen.or(given),
        }
    }
    Ok(chosen.or(copied))
}

/// Checks the MAC address of an attachment that is added to a running container.
pub(crate) fn check_present_mac(
    settings: &EndpointSettings,
    present: [u8; 6],
) -> Result<(), StandaloneError> {
    match mac_of(settings)? {
        Some(mac) if mac != present && mac[0] != OWN_MAC => {
            refused("changing the MAC address of a running container", ONE_INTERFACE)
        }
        _ => Ok(()),
    }
}

fn mac_of(settings: &EndpointSettings) -> Result<Option<[u8; 6]>, StandaloneError> {
    let text = settings.mac_address.as_deref().unwrap_or_default();
    if text.is_empty() {
        return Ok(None);
    }
    let octet = |octet: &str| match octet.len() {
        2 => u8::from_str_radix(octet, 16).ok(),
        _ => None,
    };
    let octets: Option<Vec<u8>> = text.split([':', '-']).map(octet).collect();
    match octets.and_then(|octets| <[u8; 6]>::try_from(octets).ok()) {
        // The lowest bit of the first octet marks the address of a group (IEEE 802).
        Some(mac) if mac[0] & 1 == 0 => Ok(Some(mac)),
        _ => invalid(format!("invalid MAC address: {text}")),
    }
}

/// Checks one attachment.
pub(crate) fn check(network: &str, settings: &EndpointSettings) -> Result<(), StandaloneError> {
    let (v4, v6) = addresses(settings)?;
    let predefined = PREDEFINED.contains(&network);
    if predefined && (v4.is_some() || v6.is_some()) {
        return invalid(FIXED_ADDRESS);
    }
    if predefined && settings.aliases.as_ref().is_some_and(|names| !names.is_empty()) {
        return invalid("network-scoped aliases are only supported for user-defined networks");
    }
    link_local_addresses(settings)?;
    let mut of_interface = options(settings).filter(|(key, _)| key.starts_with(INTERFACE_OPTIONS));
    if let Some((key, _)) = of_interface.find(|(key, _)| ![SYSCTLS, IFNAME].contains(&key.as_str()))
    {
        return unsupported(&format!("EndpointSettings.DriverOpts ({key})"));
    }
    if let Some(name) = ifname(settings).filter(|name| !is_ifname(name)) {
        return invalid(format!(
            "invalid interface name {name:?}: expected at most 15 characters, without spaces, '/' \
             or ':'"
        ));
    }
    mac_of(settings)?;
    settings.links.iter().flatten().try_for_each(|link| hosts::link(link).map(drop))
}

/// Whether kernel parameters turn IPv6 off on the container's interface.
pub(crate) fn disable_v6(sysctls: &BTreeMap<String, String>) -> bool {
    let off = |scope: &str| {
        let name = format!("net.ipv6.conf.{scope}.disable_ipv6");
        sysctls.get(&name).is_some_and(|value| value.trim() == "1")
    };
    ["all", INTERFACE].into_iter().any(off)
}

/// Checks an attachment that is added to an existing container. Its interface keeps its parameters.
pub(crate) fn check_added(settings: &EndpointSettings) -> Result<(), StandaloneError> {
    match options(settings).any(|(key, _)| key == SYSCTLS) {
        true => unsupported(&format!("{SYSCTLS} for an existing container")),
        false => Ok(()),
    }
}

/// The kernel parameters that the attachments of a request set for the container's interface.
pub(crate) fn sysctls(request: &Request) -> Result<BTreeMap<String, String>, StandaloneError> {
    let all = wanted(request);
    let shared = all.iter().find_map(|(_, settings)| ifname(settings)).unwrap_or(INTERFACE);
    let texts = all.iter().flat_map(|(_, settings)| {
        let interface = ifname(settings).unwrap_or(shared);
        let texts = options(settings).filter(|(key, _)| *key == SYSCTLS);
        texts.flat_map(|(_, text)| text.split(',')).map(move |text| (interface, text.trim()))
    });
    let mut sysctls = BTreeMap::new();
    for (interface, text) in texts.filter(|(_, text)| !text.is_empty()) {
        let Some((name, value)) = text.split_once('=') else {
            return invalid(format!("invalid {SYSCTLS}: {text:?} is not NAME=VALUE"));
        };
        let part = |part| match part {
            part if ANY_INTERFACE.eq_ignore_ascii_case(part) => interface,
            part => part,
        };
        let name = name.split('.').map(part).collect::<Vec<&str>>().join(".");
        if !name.starts_with("net.") || !name.split('.').any(|part| part == interface) {
            return invalid(format!(
                "invalid {SYSCTLS}: {text:?} is not a parameter of an interface, such as \
                 net.ipv4.conf.{ANY_INTERFACE}.forwarding=1"
            ));
        }
        check_sysctl(&name, value).map_err(StandaloneError::Invalid)?;
        sysctls.insert(name, value.to_owned());
    }
    Ok(sysctls)
}

fn options(settings: &EndpointSettings) -> impl Iterator<Item = (&String, &String)> {
    settings.driver_opts.iter().flatten()
}

/// The name that an attachment gives the container's interface.
fn ifname(settings: &EndpointSettings) -> Option<&str> {
    let name = settings.driver_opts.as_ref()?.get(IFNAME)?;
    Some(name.as_str()).filter(|name| !name.is_empty())
}

/// Warnings about driver options of an attachment that Docker's own drivers ignore, too.
pub(crate) fn ignored_options(settings: &EndpointSettings) -> BTreeSet<String> {
    options(settings)
        .filter(|(key, _)| !key.starts_with(INTERFACE_OPTIONS))
        .map(|(key, _)| {
            format!("the driver option {key} of a network has no effect on a container")
        })
        .collect()
}

/// The fixed addresses of an attachment.
fn addresses(
    settings: &EndpointSettings,
) -> Result<(Option<Ipv4Addr>, Option<Ipv6Addr>), StandaloneError> {
    fn read<A: std::str::FromStr>(
        text: &Option<String>,
        kind: &str,
    ) -> Result<Option<A>, StandaloneError> {
        match text.as_deref().unwrap_or_default() {
            "" => Ok(None),
            text => match text.parse() {
                Ok(address) => Ok(Some(address)),
                Err(_) => invalid(format!("invalid {kind} address: {text}")),
            },
        }
    }
    let Some(ipam) = &settings.ipam_config else { return Ok((None, None)) };
    Ok((read(&ipam.ipv4_address, "IPv4")?, read(&ipam.ipv6_address, "IPv6")?))
}

/// The link-local addresses that an attachment has besides.
fn link_local_addresses(settings: &EndpointSettings) -> Result<Vec<Ipv4Addr>, StandaloneError> {
    let asked = settings.ipam_config.iter().flat_map(|ipam| ipam.link_local_ips.iter().flatten());
    let one = |text: &String| match text.parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) if address.is_link_local() => Ok(address),
        Ok(IpAddr::V6(address)) if address.is_unicast_link_local() => {
            unsupported("an IPv6 address in EndpointSettings.IPAMConfig.LinkLocalIPs")
        }
        _ => invalid(format!("invalid link-local IP address: {text}")),
    };
    asked.map(one).collect()
}

/// What the data plane is asked for. The containers of the default bridge have no names.
pub(crate) fn network_request(
    network: NetworkDefinition,
    settings: &EndpointSettings,
    names: Names<'_>,
) -> Result<NetworkRequest, StandaloneError> {
    let (v4, v6) = addresses(settings)?;
    let inside = v4.is_none_or(|ip| network.subnet.contains(ip))
        && v6.is_none_or(|ip| network.subnet6.is_some_and(|subnet| subnet.contains(ip)));
    if !inside {
        let address = v4.map(IpAddr::from).or(v6.map(IpAddr::from));
        let address = address.map(|ip| ip.to_string()).unwrap_or_default();
        return invalid(format!("no configured subnet contains IP address {address}"));
    }
    let mut aliases: Vec<String> = Vec::new();
    if network.name != BRIDGE {
        let asked = settings.aliases.iter().flatten().map(String::as_str);
        for alias in asked.chain(names.own).filter(|alias| !alias.is_empty()) {
            if !names.known.contains(&alias) && !aliases.iter().any(|known| known == alias) {
                aliases.push(alias.to_owned());
            }
        }
    }
    let link_local = link_local_addresses(settings)?;
    if !link_local.is_empty() && network.driver != NetworkDriver::Bridge {
        let driver = network.driver_name();
        return unsupported(&format!("--link-local-ip for a network with the driver {driver}"));
    }
    let mac = mac_of(settings)?.filter(|_| network.driver.has_own_interface());
    let (links, ifname) = (Vec::new(), ifname(settings).map(str::to_owned));
    let driver = options(settings).map(|(key, value)| (key.clone(), value.clone())).collect();
    Ok(NetworkRequest {
        network,
        v4,
        v6,
        link_local,
        without_v6: false,
        aliases,
        links,
        mac,
        ifname,
        plugin: EndpointOptions { driver, ..EndpointOptions::default() },
    })
}

/// A container's networks as `inspect` shows them. `asked` has name and requested aliases by the
/// network's id.
pub(crate) fn attached(
    endpoint: &Endpoint,
    asked: &BTreeMap<String, (String, Vec<String>)>,
) -> BTreeMap<String, AttachedNetwork> {
    let one = |network: &EndpointNetwork| {
        let v4 = AttachedAddress {
            address: network.v4.into(),
            prefix: network.prefix,
            gateway: network.gateway.into(),
        };
        let v6 = network.v6.map(|(address, prefix)| AttachedAddress {
            address: address.into(),
            prefix,
            gateway: network.gateway6.unwrap_or(Ipv6Addr::UNSPECIFIED).into(),
        });
        let id = network.network_id.clone();
        let (name, aliases) = asked.get(&id).cloned().unwrap_or_else(|| (id.clone(), Vec::new()));
        let addresses = [Some(v4), v6].into_iter().flatten().collect();
        (name, AttachedNetwork { id, addresses, aliases })
    };
    endpoint.networks.iter().map(one).collect()
}

/// Docker's beginning of all errors of a container's networks at its start.
const SET_UP_FAILED: &str = "failed to set up container networking";

/// The error of a start if a network of the container does not exist, or is for configuration only.
pub(crate) fn set_up_error(error: StandaloneError) -> StandaloneError {
    match error {
        StandaloneError::NotFound(reason) => {
            StandaloneError::NotFound(format!("{SET_UP_FAILED}: {reason}"))
        }
        StandaloneError::Forbidden(reason) => {
            StandaloneError::Forbidden(format!("{SET_UP_FAILED}: {reason}"))
        }
        other => other,
    }
}

/// The error of an attachment in Docker's words. Ports that are in use have a text that clients
/// search for.
pub(crate) fn attach_error(name: &str, endpoint: &str, error: &anyhow::Error) -> StandaloneError {
    let reason = match error.downcast_ref::<InUse>() {
        Some(port) => format!(
            "driver failed programming external connectivity on endpoint {name} ({endpoint}): {}",
            port.in_dockers_words()
        ),
        None => format!("{error:#}"),
    };
    StandaloneError::Internal(format!("{SET_UP_FAILED}: {reason}"))
}

#[cfg(test)]
mod tests;
