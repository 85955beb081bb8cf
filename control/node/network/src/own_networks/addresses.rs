//! How this node's own networks get their addresses, as the daemon's flags say. Pure.

use std::net::IpAddr;
use std::str::FromStr;

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

use crate::own_networks::options::DefaultOption;
use crate::own_networks::subnets::{self, MAX_PREFIX, MAX_PREFIX6};

/// Subnets for networks whose clients name none: all subnets of one size in a larger one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressPool {
    pub(crate) base: IpNetwork,
    /// Length of the prefix of each subnet. At least the base's, and at least 1.
    pub(crate) size: u8,
}

impl FromStr for AddressPool {
    type Err = String;

    /// Reads dockerd's `base=10.8.0.0/16,size=24`.
    fn from_str(text: &str) -> Result<AddressPool, String> {
        let (mut base, mut size) = (None, None);
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("base", value)) => base = value.parse::<IpNetwork>().ok(),
                Some(("size", value)) => size = value.parse::<u8>().ok(),
                _ => return Err(format!("{part:?} is neither base=SUBNET nor size=PREFIX")),
            }
        }
        let (Some(base), Some(size)) = (base, size) else {
            return Err(
                "expected base=SUBNET,size=PREFIX, such as base=10.8.0.0/16,size=24".to_owned()
            );
        };
        let longest = if base.is_ipv4() { MAX_PREFIX } else { MAX_PREFIX6 };
        if !(base.prefix().max(1)..=longest).contains(&size) {
            return Err(format!(
                "invalid pool size: subnets of {base} have a prefix from {} to {longest}",
                base.prefix().max(1)
            ));
        }
        Ok(AddressPool { base, size })
    }
}

/// Addresses and options of this node's own networks. The default is Docker's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressSettings {
    /// Pools for the default bridge, and for networks whose clients name no subnet. Without any for
    /// IPv4, the built-in ones.
    pub pools: Vec<AddressPool>,
    /// The host's address on the default bridge. Its prefix is that of the bridge's subnet.
    pub bridge: Option<Ipv4Network>,
    /// The same for IPv6.
    pub bridge6: Option<Ipv6Network>,
    /// Where containers on the default bridge get their addresses. Without an address of the host
    /// this is the bridge's whole subnet.
    pub range: Option<Ipv4Network>,
    /// The same for IPv6.
    pub range6: Option<Ipv6Network>,
    /// Whether the default bridge has IPv6.
    pub ipv6: bool,
    /// MTU of the default bridge, bytes.
    pub mtu: Option<u32>,
    /// Whether there is no default bridge.
    pub without_bridge: bool,
    /// Whether containers on the default bridge must not reach each other.
    pub closed: bool,
    /// Where containers on the default bridge publish ports that name no address. Default: at all.
    pub publish_at: Option<IpAddr>,
    /// Driver options for new networks.
    pub default_options: Vec<DefaultOption>,
}

/// What the host says about the subnet of the default bridge.
#[derive(Default)]
pub(crate) struct BridgeHost {
    /// The networks that the host reaches otherwise.
    pub(crate) used: Vec<IpNetwork>,
    /// The address of a container that is on the bridge.
    pub(crate) present: Option<std::net::Ipv4Addr>,
}

impl AddressSettings {
    /// Checks what the flags say together.
    ///
    /// # Errors
    /// If containers would get addresses outside the bridge's subnet, or it has room for none.
    pub fn check(&self) -> Result<(), String> {
        if self.without_bridge && (self.bridge.is_some() || self.bridge6.is_some()) {
            return Err("--bridge=none and --bip or --bip6 exclude each other".to_owned());
        }
        for subnet in [self.bridge, self.range].into_iter().flatten() {
            if !(1..=MAX_PREFIX).contains(&subnet.prefix()) {
                return Err(format!(
                    "invalid subnet {subnet} for the default bridge: its prefix must be from 1 to {MAX_PREFIX}"
                ));
            }
        }
        for subnet in [self.bridge6, self.range6].into_iter().flatten() {
            if !(1..=MAX_PREFIX6).contains(&subnet.prefix()) {
                return Err(format!(
                    "invalid subnet {subnet} for the default bridge: its prefix must be from 1 to {MAX_PREFIX6}"
                ));
            }
        }
        let (bridge, range) = (self.bridge.map(subnets::whole), self.range.map(subnets::whole));
        if let (Some(bridge), Some(range)) = (bridge, range)
            && !range.is_subnet_of(bridge)
        {
            return Err(format!("fixed-cidr {range} is not within the bridge's subnet {bridge}"));
        }
        let (bridge, range) = (self.bridge6.map(subnets::whole6), self.range6.map(subnets::whole6));
        if let (Some(bridge), Some(range)) = (bridge, range)
            && !range.is_subnet_of(bridge)
        {
            return Err(format!(
                "fixed-cidr-v6 {range} is not within the bridge's subnet {bridge}"
            ));
        }
        Ok(())
    }

    /// The pools for networks whose clients name no subnet.
    pub(crate) fn pools(&self) -> Vec<AddressPool> {
        self.pools_or(subnets::default_pools())
    }

    fn pools_or(&self, defaults: Vec<AddressPool>) -> Vec<AddressPool> {
        let mut pools = self.pools.clone();
        if !pools.iter().any(|pool| pool.base.is_ipv4()) {
            pools.extend(defaults);
        }
        pools
    }

    /// The subnets of the default bridge, whose id is given. `used` and `used6` are those of users'
    /// networks.
    pub(crate) fn of_bridge(
        &self,
        id: &str,
        used: &[Ipv4Network],
        used6: &[Ipv6Network],
        host: &BridgeHost,
    ) -> (Ipv4Network, Option<Ipv6Network>) {
        let from_pools = || {
            let pools = self.pools_or(subnets::default_bridge_pools());
            let routed = subnets::v4(&host.used);
            let free = subnets::free(&pools, used);
            let unrouted = subnets::free(&pools, &[used, &routed[..]].concat());
            // It does not move while containers are on it, whatever routes the host gets.
            let is_present =
                |subnet: &&Ipv4Network| host.present.is_some_and(|at| subnet.contains(at));
            let chosen = unrouted.iter().chain(&free).find(is_present);
            let chosen = chosen.or(unrouted.first()).or(free.first());
            chosen.copied().unwrap_or_else(|| subnets::network(subnets::DEFAULT_BRIDGE))
        };
        let given = self.bridge.or(self.range).map(subnets::whole);
        // Tasks without networks have this one if the data plane is told no other.
        let given = if self.without_bridge {
            Some(subnets::network(subnets::DEFAULT_BRIDGE))
        } else {
            given
        };
        let given6 = self.bridge6.or(self.range6).map(subnets::whole6);
        let subnet6 = || given6.unwrap_or_else(|| subnets::free6(&self.pools, used6, id));
        (given.unwrap_or_else(from_pools), self.ipv6.then(subnet6))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The subnets of the default bridge on a node with a user's network.
    fn of_bridge(settings: &AddressSettings) -> (String, Option<String>) {
        settings.check().unwrap();
        let used = ["10.8.0.0/24".parse().unwrap()];
        let (subnet, subnet6) =
            settings.of_bridge("0123456789ab", &used, &[], &BridgeHost::default());
        (subnet.to_string(), subnet6.map(|subnet| subnet.to_string()))
    }

    #[test]
    fn the_default_bridge_avoids_the_hosts_routes_unless_containers_are_on_it() {
        let subnet = |used: &[&str], present: Option<[u8; 4]>| {
            let used = used.iter().map(|network| network.parse().unwrap()).collect();
            let host = BridgeHost { used, present: present.map(Into::into) };
            AddressSettings::default().of_bridge("", &[], &[], &host).0.to_string()
        };
        assert_eq!(subnet(&["172.17.3.0/24"], None), "172.18.0.0/16");
        assert_eq!(subnet(&["172.17.3.0/24"], Some([172, 17, 0, 2])), "172.17.0.0/16");
        assert_eq!(subnet(&[], Some([172, 18, 0, 2])), "172.18.0.0/16");
        assert_eq!(subnet(&["172.16.0.0/12", "192.168.0.0/16"], None), "172.17.0.0/16");
    }

    #[test]
    fn a_pool_is_written_as_for_dockerd() {
        let pool: AddressPool = "base=10.8.0.0/16,size=24".parse().unwrap();
        assert_eq!(pool, "size=24,base=10.8.0.0/16".parse().unwrap());
        assert_eq!((pool.base.to_string().as_str(), pool.size), ("10.8.0.0/16", 24));
        for (text, reason) in [
            ("10.8.0.0/16", "neither base=SUBNET nor size=PREFIX"),
            ("base=10.8.0.0/16", "expected base=SUBNET,size=PREFIX"),
            ("base=10.8.0.0/16,size=8", "a prefix from 16 to 30"),
            ("base=10.8.0.0/16,size=31", "a prefix from 16 to 30"),
            ("base=0.0.0.0/0,size=0", "a prefix from 1 to 30"),
        ] {
            let error = text.parse::<AddressPool>().unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn the_default_bridge_has_dockers_subnet_unless_a_flag_gives_another() {
        let mut settings = AddressSettings::default();
        assert_eq!(of_bridge(&settings), ("172.17.0.0/16".to_owned(), None));
        settings.pools = vec!["base=10.8.0.0/16,size=24".parse().unwrap()];
        assert_eq!(of_bridge(&settings).0, "10.8.1.0/24", "the first is a user's");
        settings.range = Some("192.0.2.128/25".parse().unwrap());
        assert_eq!(of_bridge(&settings).0, "192.0.2.128/25");
        settings.bridge = Some("192.0.2.200/24".parse().unwrap());
        assert_eq!(of_bridge(&settings).0, "192.0.2.0/24");
    }

    #[test]
    fn the_default_bridge_has_ipv6_only_if_that_is_wanted() {
        let range6 = Some("2001:db8:1::/64".parse().unwrap());
        let mut settings = AddressSettings { range6, ..AddressSettings::default() };
        assert_eq!(of_bridge(&settings).1, None);
        settings.ipv6 = true;
        assert_eq!(of_bridge(&settings).1.as_deref(), Some("2001:db8:1::/64"));
        settings.range6 = None;
        assert_eq!(of_bridge(&settings).1.as_deref(), Some("fd01:2345:6789::/64"));
        settings.pools = vec!["base=2001:db8:8::/48,size=64".parse().unwrap()];
        let both = ("172.17.0.0/16".to_owned(), Some("2001:db8:8::/64".to_owned()));
        assert_eq!(of_bridge(&settings), both);
    }

    #[test]
    fn containers_get_no_addresses_outside_the_bridge() {
        let settings = |bridge: &str, range: &str| AddressSettings {
            bridge: Some(bridge.parse().unwrap()),
            range: Some(range.parse().unwrap()),
            ..AddressSettings::default()
        };
        assert_eq!(settings("192.0.2.99/24", "192.0.2.0/26").check(), Ok(()));
        let error = settings("192.0.2.1/24", "198.51.100.0/26").check().unwrap_err();
        assert!(error.contains("fixed-cidr 198.51.100.0/26 is not within"), "{error}");
        assert!(settings("192.0.2.1/32", "192.0.2.1/32").check().is_err());
        let bridge6 = Some("2001:db8::1/128".parse().unwrap());
        assert!(AddressSettings { bridge6, ..AddressSettings::default() }.check().is_err());
    }
}
