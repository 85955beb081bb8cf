//! Reads a client's request to create a network of this node. Pure.

use chrono::{DateTime, Utc};
use ipnetwork::{Ipv4Network, Ipv6Network};
use shoal_model::{MTU_OPTION, config_from, docker, network_plugin};

use crate::error::{NetworkError, invalid, refused};
use crate::networks::{IPVLAN_MODE, MACVLAN_MODE, NetworkDefinition, NetworkDriver, PARENT};
use crate::own_networks::addresses::AddressPool;
use crate::own_networks::ipam::{Addresses, addresses};
use crate::own_networks::options::{self, ENABLE_IPV6, MAX_IFNAME, NEEDS_IPV4, PREFIX};
use crate::own_networks::subnets;
use crate::plugins::settings::{NO_SUBNET, NO_SUBNET6, NULL_IPAM};

/// Names that Docker reserves for its own networks.
pub const PREDEFINED: [&str; 4] = ["bridge", "host", "none", "default"];
/// Driver option of ipvlan that can only have the value of the default.
const IPVLAN_FLAG: &str = "ipvlan_flag";
/// Mode of macvlan in which one interface has the parent for itself.
const PASSTHRU: &str = "passthru";
/// Smallest MTU of IPv4 (RFC 791), and the largest that the kernel allows.
const MTU: std::ops::RangeInclusive<u32> = 68..=65_535;

/// What the subnets of a new network are chosen by.
#[derive(Default)]
pub(crate) struct AddressSpace {
    pub(crate) pools: Vec<AddressPool>,
    /// Subnets of this node's networks.
    pub(crate) used: Vec<Ipv4Network>,
    /// The same for IPv6.
    pub(crate) used6: Vec<Ipv6Network>,
    /// Subnets that the host reaches otherwise. They are avoided while others are free.
    pub(crate) routed: Vec<ipnetwork::IpNetwork>,
}

/// The definition of the network with each subnet that it may have, in the order in which they are
/// tried, and a warning for the client.
pub(crate) fn candidates(
    request: docker::NetworkCreateRequest,
    id: String,
    now: DateTime<Utc>,
    space: &AddressSpace,
) -> Result<(Vec<NetworkDefinition>, String), NetworkError> {
    let driver = check(&request)?;
    let config_from = config_from(&request).map(str::to_owned);
    let plugin = network_plugin(&request).map(str::to_owned);
    let options = request.options.unwrap_or_default();
    let (mut mtu, mut warnings) = (None, Vec::new());
    let mut v6 = request.enable_ipv6;
    for (key, value) in &options {
        match key.as_str() {
            // A plugin gets them all, and checks them itself.
            _ if plugin.is_some() && key != ENABLE_IPV6 => {}
            MTU_OPTION => match value.parse::<u32>() {
                Ok(0) => {}
                Ok(bytes) if MTU.contains(&bytes) => mtu = Some(bytes),
                _ => return invalid(format!("invalid MTU: {MTU_OPTION}={value}")),
            },
            ENABLE_IPV6 => v6 = v6.or(Some(options::switch(key, value)?)),
            PREFIX if options::is_ifname(&format!("{value}00")) => {}
            PREFIX => {
                return invalid(format!("invalid start of an interface's name: {key}={value}"));
            }
            PARENT | MACVLAN_MODE | IPVLAN_MODE | IPVLAN_FLAG if driver.has_parent() => {
                check_parent(driver, key, value)?;
            }
            // Docker ignores them, too.
            _ if driver.has_parent() => {
                let name = driver.name();
                warnings.push(format!("the driver option {key} has no effect on a {name} network"));
            }
            _ => warnings.extend(options::check(key, value, request.internal == Some(true))?),
        }
    }
    let Addresses { subnet, range, subnet6, size, size6, ipam, mut plugins } =
        addresses(request.ipam.unwrap_or_default())?;
    plugins.driver = plugin;
    if plugins.ipam.as_deref() == Some(NULL_IPAM) && plugins.driver.is_none() {
        let name = driver.name();
        return invalid(format!("ipv4 pool is empty: the driver {name} needs an IPAM driver"));
    }
    // Another IPAM driver has an address space of its own, and chooses from that.
    let is_foreign = plugins.ipam.is_some();
    let subnet = subnet.or(is_foreign.then_some(NO_SUBNET));
    let subnet6 = subnet6.or(is_foreign.then_some(NO_SUBNET6));
    let v6 = v6 == Some(true);
    let overlaps = subnet.is_some_and(|own| space.used.iter().any(|other| other.overlaps(own)))
        || v6 && subnet6.is_some_and(|own| space.used6.iter().any(|other| other.overlaps(own)));
    if overlaps && !is_foreign {
        return Err(NetworkError::Forbidden(
            "invalid pool request: Pool overlaps with other one on this address space".to_owned(),
        ));
    }
    // A site has a route to the prefix that it has set aside as a pool; only parts of it are taken.
    let mut avoided6 = subnets::v6(&space.routed);
    avoided6.retain(|route| {
        !space.pools.iter().any(|pool| {
            route.prefix() <= pool.base.prefix()
                && ipnetwork::IpNetwork::V6(*route).contains(pool.base.network())
        })
    });
    avoided6.extend(&space.used6);
    let pools = subnets::resized(&space.pools, size, size6);
    let free6 = |id: &str| {
        let free = subnets::free6(&pools, &avoided6, id);
        subnets::with_size6(free, size6.unwrap_or(free.prefix()))
    };
    let subnet6 = v6.then(|| subnet6.unwrap_or_else(|| free6(&id)));
    let subnets = match subnet {
        None => {
            let mut free = subnets::unrouted(&pools, &space.used, &subnets::v4(&space.routed));
            if free.is_empty() {
                free = subnets::free(&pools, &space.used);
                warnings.push(
                    "the host has routes to all free subnets of the address pools, so containers on \
                     this network do not reach some machines: name a --subnet"
                        .to_owned(),
                );
            }
            free
        }
        Some(subnet) => vec![subnet],
    };
    if subnets.is_empty() {
        return invalid(
            "all predefined address pools have been fully subnetted: remove unused networks with \
             `shoal network prune`, specify a --subnet, or set larger \"default-address-pools\" in \
             daemon.json and restart the daemon",
        );
    }
    let is_alone = driver.has_parent() && options.get(PARENT).is_none_or(String::is_empty);
    let base = NetworkDefinition {
        id,
        name: request.name,
        driver,
        subnet: subnets[0],
        subnet6,
        range,
        ipam,
        internal: request.internal == Some(true) || is_alone,
        mtu,
        created: now,
        labels: request.labels.into_iter().flatten().collect(),
        options: options.into_iter().collect(),
        attachable: request.attachable == Some(true),
        config_from,
        plugins,
    };
    let all = subnets.into_iter().map(|subnet| NetworkDefinition { subnet, ..base.clone() });
    // `HashMap` has no order.
    warnings.sort();
    Ok((all.collect(), warnings.join("; ")))
}

/// Checks an option of a network with a parent.
fn check_parent(driver: NetworkDriver, key: &str, value: &str) -> Result<(), NetworkError> {
    let name = driver.name();
    let modes: &[&str] = match (driver, key) {
        (_, PARENT) if value == "lo" => {
            return invalid(format!("loopback interface is not a valid {name} parent link"));
        }
        (_, PARENT) if value.len() > MAX_IFNAME || value.contains(['/', ' ', ':']) => {
            return invalid(format!("invalid parent interface: {value:?}"));
        }
        (NetworkDriver::Macvlan, MACVLAN_MODE) => &["bridge", "private", "vepa", PASSTHRU],
        (NetworkDriver::Ipvlan, IPVLAN_MODE) => &["l2", "l3", "l3s"],
        (NetworkDriver::Ipvlan, IPVLAN_FLAG) if !["", "bridge"].contains(&value) => {
            let why = "the interfaces of a parent always reach each other";
            return refused(&format!("the driver option {key}={value}"), why);
        }
        _ => return Ok(()),
    };
    match value.is_empty() || modes.contains(&value) {
        true => Ok(()),
        false => invalid(format!(
            "requested {name} mode '{value}' is not valid, '{}' mode is the {name} driver default",
            modes[0]
        )),
    }
}

/// Refuses a network if another one uses its parent in a way that excludes it, in Docker's words.
pub(crate) fn check_shared_parent(
    new: &NetworkDefinition,
    others: &[NetworkDefinition],
) -> Result<(), NetworkError> {
    let Some(parent) = new.parent() else { return Ok(()) };
    let beside = others.iter().filter(|other| other.driver == new.driver);
    for other in beside.filter(|other| other.parent().as_ref() == Some(&parent)) {
        let used = format!("network {} is already using parent interface {parent}", other.id);
        let reason = match (new.driver, new.mode(), other.mode()) {
            // All ipvlan interfaces of a parent have the mode of the last one.
            (NetworkDriver::Ipvlan, ..) => used,
            (_, PASSTHRU, _) => format!("cannot use mode passthru, macvlan {used}"),
            (_, _, PASSTHRU) => format!("macvlan {used} in mode passthru"),
            _ => continue,
        };
        return Err(NetworkError::Forbidden(reason));
    }
    Ok(())
}

/// Checks the name of a new network.
pub(crate) fn check_name(name: &str) -> Result<(), NetworkError> {
    if name.trim().is_empty() {
        return invalid("invalid name: name is empty");
    }
    if PREDEFINED.contains(&name) {
        let reason = format!("operation is not permitted on predefined {name} network ");
        return Err(NetworkError::Forbidden(reason));
    }
    Ok(())
}

/// Returns the driver.
fn check(request: &docker::NetworkCreateRequest) -> Result<NetworkDriver, NetworkError> {
    check_name(&request.name)?;
    let driver = match request.driver.as_deref().unwrap_or_default() {
        "" | "bridge" => NetworkDriver::Bridge,
        "macvlan" => NetworkDriver::Macvlan,
        "ipvlan" => NetworkDriver::Ipvlan,
        driver @ ("host" | "null") => {
            let reason = format!("only one instance of \"{driver}\" network is allowed");
            return Err(NetworkError::Forbidden(reason));
        }
        _ if network_plugin(request).is_some() => NetworkDriver::Plugin,
        driver => {
            let why = "it is for networks of the cluster";
            return refused(&format!("the network driver {driver:?}"), why);
        }
    };
    let scope = request.scope.as_deref().unwrap_or_default();
    for (given, field) in [
        (!["", "local"].contains(&scope), "another Scope than \"local\" for a bridge network"),
        (request.ingress == Some(true), "Ingress for a bridge network"),
    ] {
        if given {
            return refused(field, "a bridge is a network of one node; services use an overlay");
        }
    }
    check_ipv4(request)?;
    Ok(driver)
}

/// Refuses a network without IPv4.
pub(crate) fn check_ipv4(request: &docker::NetworkCreateRequest) -> Result<(), NetworkError> {
    match request.enable_ipv4 {
        Some(false) => refused("a network without IPv4 (--ipv4=false)", NEEDS_IPV4),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::net::IpAddr;

    fn read(request: Value) -> Result<(Vec<NetworkDefinition>, String), NetworkError> {
        let request = serde_json::from_value(request).unwrap();
        let space = AddressSpace {
            pools: subnets::default_pools(),
            used: vec!["172.17.0.0/16".parse().unwrap(), "10.9.0.0/16".parse().unwrap()],
            used6: vec!["2001:db8:ffff::/64".parse().unwrap()],
            routed: vec!["172.18.0.0/15".parse().unwrap()],
        };
        candidates(request, "ab".repeat(32), DateTime::<Utc>::UNIX_EPOCH, &space)
    }

    #[test]
    fn a_network_without_addresses_may_have_any_free_subnet() {
        let (all, warning) =
            read(json!({ "Name": "app_default", "Labels": { "a": "b" } })).unwrap();
        assert_eq!((all.len(), warning.as_str()), (996, ""));
        assert_eq!(all[0].subnet.to_string(), "172.20.0.0/16");
        assert_eq!((all[0].name.as_str(), all[0].labels["a"].as_str()), ("app_default", "b"));
        assert_eq!(all[0].subnet6, None);
    }

    #[test]
    fn an_unspecified_subnet_asks_only_for_its_size() {
        let request = |configs: Value| {
            read(json!({ "Name": "app", "EnableIPv6": true, "IPAM": { "Config": configs } }))
        };
        let (all, _) = request(json!([{ "Subnet": "0.0.0.0/27" }, { "Subnet": "::/80" }])).unwrap();
        assert_eq!(all[0].subnet.to_string(), "172.20.0.0/27");
        assert_eq!(all[0].subnet6.unwrap().to_string(), "fdab:abab:abab::/80");
        assert!(request(json!([{ "Subnet": "0.0.0.0/27", "Gateway": "0.0.0.1" }])).is_err());
        assert!(request(json!([{ "Subnet": "0.0.0.0/27" }, { "Subnet": "10.1.0.0/24" }])).is_err());
    }

    #[test]
    fn exhausted_pools_name_the_remedy() {
        let space = AddressSpace {
            pools: vec!["base=10.9.0.0/24,size=24".parse().unwrap()],
            used: vec!["10.9.0.0/24".parse().unwrap()],
            used6: Vec::new(),
            routed: Vec::new(),
        };
        let request = serde_json::from_value(json!({ "Name": "app" })).unwrap();
        let error = candidates(request, "ab".repeat(32), DateTime::UNIX_EPOCH, &space).unwrap_err();
        assert!(error.to_string().contains("default-address-pools"), "{error}");
    }

    #[test]
    fn addresses_and_options_are_honoured() {
        let (all, warning) = read(json!({
            "Name": "app", "Driver": "bridge", "Internal": true, "EnableIPv6": true,
            "IPAM": { "Driver": "default", "Config": [
                {
                    "Subnet": "10.8.0.0/16", "Gateway": "10.8.5.254", "IPRange": "10.8.5.0/24",
                    "AuxiliaryAddresses": { "router": "10.8.1.5" },
                },
                { "Subnet": "fd00:1::/64", "Gateway": "fd00:1::ffff", "IPRange": "fd00:1::/96" },
            ]},
            "Options": {
                "com.docker.network.driver.mtu": "1400",
                "com.docker.network.bridge.enable_icc": "true",
                "com.docker.network.bridge.name": "br-app",
                "colour": "red",
                "com.docker.network.bridge.host_binding_ipv4": "127.0.0.1",
            },
        }))
        .unwrap();
        let [network] = all.as_slice() else { panic!("one subnet was given: {all:?}") };
        assert_eq!(network.subnet.to_string(), "10.8.0.0/16");
        assert_eq!(network.range.unwrap().to_string(), "10.8.5.0/24");
        assert_eq!(network.subnet6.unwrap().to_string(), "fd00:1::/64");
        assert_eq!(network.gateway().to_string(), "10.8.5.254");
        assert_eq!(network.gateway6().unwrap().to_string(), "fd00:1::ffff");
        assert_eq!(network.ipam.range6.unwrap().to_string(), "fd00:1::/96");
        assert_eq!(network.ipam.auxiliary, [("router".to_owned(), IpAddr::from([10, 8, 1, 5]))]);
        assert!(network.internal && network.mtu == Some(1400));
        assert!(warning.contains("com.docker.network.bridge.name has no effect"), "{warning}");
        assert!(warning.ends_with("; the driver option colour has no effect on a bridge"));
        let (all, _) = read(json!({ "Name": "app", "EnableIPv6": true })).unwrap();
        assert_eq!(all[0].subnet6.unwrap().to_string(), "fdab:abab:abab::/64");
        let by_option = |field: Value| {
            let request =
                json!({ "Name": "app", "EnableIPv6": field, "Options": { ENABLE_IPV6: "true" } });
            read(request).unwrap().0[0].subnet6.is_some()
        };
        assert!(by_option(Value::Null) && !by_option(false.into()));
    }

    #[test]
    fn a_network_on_an_interface_of_the_host_has_its_options_checked() {
        let lan = |driver: &str, options: Value| {
            let config = json!([{ "Subnet": "192.168.1.0/24", "Gateway": "192.168.1.254" }]);
            read(json!({
                "Name": "lan", "Driver": driver, "Options": options, "IPAM": { "Config": config },
            }))
        };
        let options = json!({ "parent": "eth0.10", "macvlan_mode": "vepa", "colour": "red" });
        let (all, warning) = lan("macvlan", options).unwrap();
        assert_eq!(warning, "the driver option colour has no effect on a macvlan network");
        let network = &all[0];
        assert_eq!((network.driver, network.internal), (NetworkDriver::Macvlan, false));
        assert_eq!((network.parent().as_deref(), network.mode()), (Some("eth0.10"), "vepa"));
        let (alone, _) = lan("ipvlan", json!({ "ipvlan_mode": "l3" })).unwrap();
        assert_eq!(alone[0].parent().as_deref(), Some("dm-abababababab"));
        assert!(alone[0].internal && alone[0].mode() == "l3");
        assert_eq!(read(json!({ "Name": "app" })).unwrap().0[0].parent(), None);
        for (driver, key, value, reason) in [
            ("macvlan", "parent", "lo", "loopback interface is not a valid macvlan parent link"),
            ("macvlan", "parent", "a-name-that-is-long", "invalid parent interface"),
            ("macvlan", "macvlan_mode", "l2", "'bridge' mode is the macvlan driver default"),
            ("ipvlan", "ipvlan_mode", "x", "requested ipvlan mode 'x' is not valid, 'l2' mode"),
            ("ipvlan", "ipvlan_flag", "vepa", "ipvlan_flag=vepa is not supported"),
        ] {
            let error = lan(driver, json!({ key: value })).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }

        let on = |driver: &str, mode: &str| {
            let key = format!("{driver}_mode");
            lan(driver, json!({ "parent": "eth0", key: mode })).unwrap().0
        };
        for (new, other, reason) in [
            (on("macvlan", "bridge"), on("macvlan", "vepa"), None),
            (on("macvlan", "bridge"), on("ipvlan", "l2"), None),
            (on("macvlan", "passthru"), on("macvlan", "vepa"), Some("cannot use mode passthru")),
            (on("macvlan", "vepa"), on("macvlan", "passthru"), Some("eth0 in mode passthru")),
            (on("ipvlan", "l2"), on("ipvlan", "l3"), Some("already using parent interface eth0")),
        ] {
            let error = check_shared_parent(&new[0], &other).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), reason.is_some(), "{error:?}");
            assert!(error.unwrap_or_default().contains(reason.unwrap_or_default()));
        }
    }

    #[test]
    fn what_a_network_cannot_have_is_named() {
        let subnet = |config: Value| json!({ "Name": "x", "IPAM": { "Config": [config] } });
        let option = |key: &str, value: &str| json!({ "Name": "x", "Options": { key: value } });
        for (request, reason) in [
            (json!({ "Name": " " }), "name is empty"),
            (json!({ "Name": "bridge" }), "not permitted on predefined bridge network"),
            (json!({ "Name": "x", "IPAM": { "Driver": "null" } }), "ipv4 pool is empty"),
            (json!({ "Name": "x", "IPAM": { "Options": { "a": "b" } } }), "without an IPAM plugin"),
            (
                json!({
                    "Name": "x", "Driver": "weave",
                    "IPAM": { "Driver": "null", "Config": [{ "Subnet": "10.8.0.0/24" }] },
                }),
                "the IPAM driver null has no subnets",
            ),
            (json!({ "Name": "x", "Driver": "host" }), "only one instance of \"host\" network"),
            (json!({ "Name": "x", "EnableIPv4": false }), "without IPv4"),
            (subnet(json!({ "Subnet": "10.9.1.0/24" })), "Pool overlaps with other one"),
            (
                json!({
                    "Name": "x", "EnableIPv6": true,
                    "IPAM": { "Config": [{ "Subnet": "2001:db8:ffff::/48" }] },
                }),
                "Pool overlaps with other one",
            ),
            (subnet(json!({ "Subnet": "10.8.0.1/24" })), "it should be 10.8.0.0/24"),
            (subnet(json!({ "Subnet": "10.8.0.0/31" })), "prefix must be from 1 to 30"),
            (subnet(json!({ "Subnet": "x" })), "invalid subnet x"),
            (subnet(json!({ "Gateway": "10.8.0.1" })), "needs a subnet"),
            (
                subnet(json!({ "Subnet": "10.8.0.0/24", "Gateway": "10.8.0.255" })),
                "failed to allocate gateway (10.8.0.255): Address already in use",
            ),
            (
                subnet(json!({ "Subnet": "10.8.0.0/24", "Gateway": "10.7.0.1" })),
                "doesn't contain this address",
            ),
            (
                subnet(json!({ "Subnet": "10.8.0.0/24", "IPRange": "10.8.0.0/16" })),
                "bigger than its parent",
            ),
            (
                subnet(
                    json!({ "Subnet": "10.8.0.0/24", "AuxiliaryAddresses": { "a": "10.9.0.5" } }),
                ),
                "invalid auxiliary address 10.9.0.5",
            ),
            (option("com.docker.network.bridge.enable_icc", "maybe"), "expected true or false"),
            (option("com.docker.network.host_ipv4", "192.0.2.1"), "the src of a route"),
            (option("com.docker.network.bridge.gateway_mode_ipv4", "routed"), "macvlan or ipvlan"),
            (option("com.docker.network.bridge.gateway_mode_ipv6", "isolated"), "internal network"),
            (option("com.docker.network.container_iface_prefix", "a/b"), "interface's name"),
            (option("com.docker.network.driver.mtu", "20"), "mtu=20"),
        ] {
            let error = read(request).unwrap_err().to_string();
            assert!(error.contains(reason), "{reason:?} is not in: {error}");
        }
    }
}
