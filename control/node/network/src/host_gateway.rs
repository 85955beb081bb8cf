//! The addresses that `host-gateway` stands for in a container's `/etc/hosts`. Pure.
use crate::NetworkDefinition;
use std::net::IpAddr;

impl NetworkDefinition {
    /// Its gateways: that of IPv4, and that of IPv6 if it has one.
    pub fn gateways(&self) -> Vec<IpAddr> {
        [IpAddr::V4(self.gateway())].into_iter().chain(self.gateway6().map(IpAddr::V6)).collect()
    }
}

/// Those of the default bridge's gateways that the host has. It lacks them while one of its routes
/// leads to the bridge's subnet. Then containers reach it at its `other` address.
pub(crate) fn host_gateway(
    gateways: Vec<IpAddr>,
    has: impl Fn(&IpAddr) -> bool,
    other: Option<IpAddr>,
) -> Vec<IpAddr> {
    let mut found: Vec<IpAddr> = gateways.into_iter().filter(has).collect();
    if !found.iter().any(IpAddr::is_ipv4) {
        found.splice(..0, other);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_bridges_gateway_unless_the_host_lacks_that_address() {
        let [v4, v6, other] = ["172.17.0.1", "fd00::1", "192.0.2.1"].map(|a| a.parse().unwrap());
        assert_eq!(host_gateway(vec![v4, v6], |_| true, Some(other)), [v4, v6]);
        assert_eq!(host_gateway(vec![v4, v6], IpAddr::is_ipv6, Some(other)), [other, v6]);
        assert_eq!(host_gateway(vec![], |_| true, Some(other)), [other]);
    }
}
