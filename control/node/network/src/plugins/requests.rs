//! The requests to plugins, as Docker's daemon writes them. Pure.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ipnetwork::IpNetwork;
use serde_json::{Map, Value, json};

use super::answers::Interface;
use super::settings::{EndpointOptions, NULL_IPAM};
use crate::networks::{NetworkDefinition, NetworkRequest, PortBinding};

/// The kind of address that a gateway has, and its key in the data of a pool.
pub(super) const GATEWAY: &str = "com.docker.network.gateway";
const MAC_ADDRESS: &str = "com.docker.network.endpoint.macaddress";
/// Docker's name for the address space of its own IPAM driver.
const OWN_SPACE: &str = "LocalDefault";

fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|octet| format!("{octet:02x}")).join(":")
}

/// `RequestPool`, for one of a network's subnets.
pub(super) fn pool(network: &NetworkDefinition, subnet: IpNetwork, space: &str) -> Value {
    let range = match subnet {
        IpNetwork::V4(_) => text(network.range),
        IpNetwork::V6(_) => text(network.ipam.range6),
    };
    let options = &network.plugins.ipam_options;
    json!({
        "AddressSpace": space,
        "Pool": text(Some(subnet).filter(|subnet| subnet.prefix() > 0)),
        "SubPool": range,
        "Options": (!network.ipam.without_options).then_some(options),
        "V6": subnet.is_ipv6(),
    })
}

/// `RequestAddress`. Without an address it asks for any.
pub(super) fn address(pool: &str, address: Option<IpAddr>, options: &Value) -> Value {
    json!({ "PoolID": pool, "Address": text(address), "Options": options })
}

/// The options of [`address`] for a gateway.
pub(super) fn for_gateway() -> Value {
    json!({ "RequestAddressType": GATEWAY })
}

/// The same for a container, if the plugin needs its MAC address.
pub(super) fn for_mac(mac: [u8; 6]) -> Value {
    json!({ MAC_ADDRESS: mac_text(mac) })
}

/// The options of `CreateNetwork` and `GwAllocCheck`.
pub(super) fn network_options(network: &NetworkDefinition) -> Value {
    let mut options = json!({
        "com.docker.network.enable_ipv4": true,
        "com.docker.network.enable_ipv6": network.subnet6.is_some(),
        "com.docker.network.generic": network.options,
    });
    if network.internal {
        options["com.docker.network.internal"] = true.into();
    }
    options
}

/// `CreateNetwork`. `space` is the address space of the IPAM plugin, if there is one.
pub(super) fn network(network: &NetworkDefinition, space: &str) -> Value {
    let space = match network.plugins.ipam.as_deref() {
        None => OWN_SPACE,
        Some(NULL_IPAM) => NULL_IPAM,
        Some(_) => space,
    };
    let data = |subnet: IpNetwork, gateway: Option<IpAddr>| {
        let on_subnet = |address: IpAddr| Value::from(format!("{address}/{}", subnet.prefix()));
        let mut data = json!({ "AddressSpace": space, "Pool": subnet.to_string() });
        let has_gateway = !network.plugins.without_gateway[usize::from(subnet.is_ipv6())];
        if let Some(gateway) = gateway.filter(|_| has_gateway) {
            data["Gateway"] = on_subnet(gateway);
        }
        for (name, address) in network.ipam.auxiliary.iter().filter(|a| subnet.contains(a.1)) {
            data["AuxAddresses"][name] = on_subnet(*address);
        }
        data
    };
    let v6 = network.subnet6.map(|subnet| data(subnet.into(), network.gateway6().map(IpAddr::V6)));
    json!({
        "NetworkID": network.id,
        "Options": network_options(network),
        "IPv4Data": [data(network.subnet.into(), Some(network.gateway().into()))],
        "IPv6Data": v6.as_slice(),
    })
}

/// The calls that only name an endpoint.
pub(super) fn of_endpoint(network: &str, endpoint: &str) -> Value {
    json!({ "NetworkID": network, "EndpointID": endpoint })
}

/// `CreateEndpoint`.
pub(super) fn endpoint(request: &NetworkRequest, endpoint: &str, interface: Interface) -> Value {
    let mut options = if request.network.internal { Map::new() } else { ports(&request.plugin) };
    options.extend(request.mac.map(|mac| (MAC_ADDRESS.to_owned(), STANDARD.encode(mac).into())));
    options.extend(request.plugin.driver.iter().map(|(key, value)| (key.clone(), json!(value))));
    let mut all = of_endpoint(&request.network.id, endpoint);
    all["Options"] = options.into();
    all["Interface"] = json!({
        "Address": text(interface.addresses[0]),
        "AddressIPv6": text(interface.addresses[1]),
        "MacAddress": text(interface.mac.map(mac_text)),
    });
    all
}

/// `Join`.
pub(super) fn join(request: &NetworkRequest, endpoint: &str, netns: &std::path::Path) -> Value {
    let mut all = of_endpoint(&request.network.id, endpoint);
    all["SandboxKey"] = netns.to_string_lossy().into();
    all["Options"] = ports(&request.plugin).into();
    all
}

/// `ProgramExternalConnectivity`. `v6_elsewhere`: another network has the default route of IPv6.
pub(super) fn connectivity(
    (network, endpoint): (&str, &str),
    options: &EndpointOptions,
    v6_elsewhere: bool,
) -> Value {
    let mut all = of_endpoint(network, endpoint);
    all["Options"] = ports(options).into();
    all["Options"]["com.docker.network.driver.private.no_proxy_6to4"] = v6_elsewhere.into();
    all
}

fn ports(options: &EndpointOptions) -> Map<String, Value> {
    let exposed = |(protocol, port): &(u8, u16)| json!({ "Proto": protocol, "Port": port });
    let published = |(port, last): &(PortBinding, u16)| {
        json!({
            "Proto": port.protocol, "IP": "", "Port": port.target,
            "HostIP": text(port.host_ip), "HostPort": port.published, "HostPortEnd": last,
        })
    };
    let exposed = options.exposed.iter().map(exposed).collect();
    let published = options.published.iter().map(published).collect();
    Map::from_iter([
        ("com.docker.network.endpoint.exposedports".to_owned(), exposed),
        ("com.docker.network.portmap".to_owned(), published),
    ])
}
