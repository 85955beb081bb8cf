//! A network's `Status`: how many addresses of each subnet are in use, and how many are left.
use ipnetwork::IpNetwork;
use serde_json::{Map, Value, json};
use std::{collections::BTreeSet, net::IpAddr};

/// The status of a network in Docker's form. `held` has the IPv4 addresses that it does not list among
/// its containers; each has an IPv6 address with the same host number.
pub(crate) fn status(network: &Value, held: &[IpAddr]) -> Value {
    let mut subnets = Map::new();
    for config in network["IPAM"]["Config"].as_array().into_iter().flatten() {
        let Some(subnet) = prefix(&config["Subnet"]) else { continue };
        let range = prefix(&config["IPRange"]).unwrap_or(subnet);
        let mut used = BTreeSet::from([subnet.network()]);
        if subnet.is_ipv4() {
            used.insert(subnet.broadcast());
        }
        used.extend(listed(network, config));
        used.extend(held.iter().filter_map(|address| in_family(network, subnet, *address)));
        used.retain(|address| subnet.contains(*address));
        let in_range = used.iter().filter(|address| range.contains(**address)).count();
        let counts = json!({
            "IPsInUse": used.len(),
            "DynamicIPsAvailable": free(range, in_range),
        });
        subnets.insert(subnet.to_string(), counts);
    }
    json!({ "IPAM": { "Subnets": subnets } })
}

/// Also reads an address without a prefix length.
fn prefix(text: &Value) -> Option<IpNetwork> {
    text.as_str()?.parse().ok()
}

/// The gateway, the auxiliary addresses and those of the containers.
fn listed(network: &Value, config: &Value) -> Vec<IpAddr> {
    let auxiliary = config["AuxiliaryAddresses"].as_object().into_iter().flat_map(Map::values);
    let containers = network["Containers"].as_object().into_iter().flat_map(Map::values);
    let of_containers =
        containers.flat_map(|endpoint| [&endpoint["IPv4Address"], &endpoint["IPv6Address"]]);
    let all = [&config["Gateway"]].into_iter().chain(auxiliary).chain(of_containers);
    all.filter_map(prefix).map(|address| address.ip()).collect()
}

/// The address in `subnet` that has the host number of an IPv4 address.
fn in_family(network: &Value, subnet: IpNetwork, address: IpAddr) -> Option<IpAddr> {
    let (IpNetwork::V6(subnet), IpAddr::V4(v4)) = (subnet, address) else { return Some(address) };
    let IpNetwork::V4(first) = prefix(&network["IPAM"]["Config"][0]["Subnet"])? else {
        return None;
    };
    let number = v4.to_bits().checked_sub(first.network().to_bits())?;
    subnet.nth(number.into()).map(IpAddr::V6)
}

/// As in Docker, the count saturates.
fn free(range: IpNetwork, used: usize) -> u64 {
    let bits = if range.is_ipv4() { 32 } else { 128 };
    let size = 1_u128.checked_shl(bits - u32::from(range.prefix())).unwrap_or(u128::MAX);
    u64::try_from(size.saturating_sub(used as u128)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_counts_once_and_only_the_range_is_available() {
        let network = json!({
            "IPAM": { "Config": [
                { "Subnet": "10.0.1.0/24", "IPRange": "10.0.1.0/28", "Gateway": "10.0.1.254" },
                { "Subnet": "fd00::/120", "Gateway": "fd00::1" },
            ] },
            "Containers": { "a": { "IPv4Address": "10.0.1.2/24", "IPv6Address": "fd00::2/120" } },
        });
        let held = ["10.0.1.2", "10.0.1.3"].map(|address| address.parse().unwrap());
        let expected = json!({
            "10.0.1.0/24": { "IPsInUse": 5, "DynamicIPsAvailable": 13 },
            "fd00::/120": { "IPsInUse": 4, "DynamicIPsAvailable": 252 },
        });
        assert_eq!(status(&network, &held)["IPAM"]["Subnets"], expected);
    }
}
