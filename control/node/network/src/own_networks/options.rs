//! Driver options of bridge networks, and the daemon's defaults for the options of all drivers. Pure.

use std::net::Ipv4Addr;
use std::str::FromStr;

use shoal_common::parse_bool;
use shoal_model::{config_from, docker};

use crate::error::{NetworkError, invalid, refused};
use crate::networks::{NetworkDefinition, NetworkDriver};

/// Address of this host on which ports are published, if a port names none.
pub const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
/// Whether the network's containers reach each other.
pub(crate) const ICC: &str = "com.docker.network.bridge.enable_icc";
/// Whether the network has IPv6, if the request leaves that open.
pub(crate) const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";
/// What the names of containers' interfaces begin with.
pub(crate) const PREFIX: &str = "com.docker.network.container_iface_prefix";
/// How the network is connected to the outside, for IPv4 and for IPv6.
const GATEWAY_MODES: [&str; 2] =
    ["com.docker.network.bridge.gateway_mode_ipv4", "com.docker.network.bridge.gateway_mode_ipv6"];
/// The mode of an internal network on which the host has no address.
const ISOLATED: &str = "isolated";
/// Maximum length of an interface's name, bytes (`IFNAMSIZ` without the final zero).
pub(crate) const MAX_IFNAME: usize = 15;

/// Why no network is without IPv4.
pub(crate) const NEEDS_IPV4: &str =
    "containers are known by their IPv4 addresses; --ipv6 adds IPv6 to them";
const MASQUERADED: &str = "packets leave with an address of the host, and come in only at published \
    ports; on a macvlan or ipvlan network containers use their own addresses";

/// Switches that can have only one value, and why.
const FIXED: [(&str, bool, &str); 4] = [
    (
        "com.docker.network.bridge.default_bridge",
        false,
        "the daemon's flags set the default bridge",
    ),
    ("com.docker.network.bridge.enable_ip_masquerade", true, MASQUERADED),
    (
        "com.docker.network.bridge.inhibit_ipv4",
        false,
        "the host is the gateway of a bridge network; a macvlan network has another one",
    ),
    ("com.docker.network.enable_ipv4", true, NEEDS_IPV4),
];

/// Checks an option of a bridge network. Returns a warning if it has no effect.
pub(crate) fn check(
    key: &str,
    value: &str,
    internal: bool,
) -> Result<Option<String>, NetworkError> {
    let refuse = |why: &str| refused(&format!("the driver option {key}={value}"), why);
    if let Some((_, only, why)) = FIXED.iter().find(|(fixed, ..)| *fixed == key) {
        return if switch(key, value)? == *only { Ok(None) } else { refuse(why) };
    }
    match key {
        ICC => switch(key, value).map(|_| None),
        HOST_BINDING if value.parse::<Ipv4Addr>().is_ok() => Ok(None),
        HOST_BINDING => invalid(format!("invalid address: {key}={value}")),
        _ if GATEWAY_MODES.contains(&key) => match value.to_ascii_lowercase().as_str() {
            "nat" => Ok(None),
            ISOLATED if internal => Ok(None),
            ISOLATED => invalid("gateway mode 'isolated' can only be used for an internal network"),
            "routed" | "nat-unprotected" => refuse(MASQUERADED),
            _ => invalid(format!("unknown gateway mode {value}")),
        },
        "com.docker.network.bridge.trusted_host_interfaces" => refuse(MASQUERADED),
        "com.docker.network.host_ipv4" | "com.docker.network.host_ipv6" => refuse(
            "packets leave with the source address that the host itself would use; choose it with \
             the src of a route, or with a policy rule of the host",
        ),
        // Some stacks name the interface for rules of a firewall.
        "com.docker.network.bridge.name" => {
            Ok(Some(format!("{key} has no effect: networks have no bridge interface")))
        }
        // Docker ignores them, too.
        _ => Ok(Some(format!("the driver option {key} has no effect on a bridge"))),
    }
}

/// Reads the value of an option that is true or false.
pub(crate) fn switch(key: &str, value: &str) -> Result<bool, NetworkError> {
    match parse_bool(&value.to_ascii_lowercase()) {
        Some(on) => Ok(on),
        None => invalid(format!("invalid driver option {key}={value}: expected true or false")),
    }
}

/// Whether the kernel takes this as the name of an interface, and as it is.
pub fn is_ifname(name: &str) -> bool {
    let usable = |byte: u8| byte.is_ascii_graphic() && !b"/:%".contains(&byte);
    (1..=MAX_IFNAME).contains(&name.len())
        && name.bytes().all(usable)
        && ![".", "..", "lo"].contains(&name)
}

impl NetworkDefinition {
    /// Whether its containers must not reach each other (`enable_icc=false`).
    pub fn is_closed(&self) -> bool {
        let given = self.options.get(ICC).filter(|_| self.driver == NetworkDriver::Bridge);
        given.is_some_and(|value| matches!(switch(ICC, value), Ok(false)))
    }

    /// Whether the host has no address of this family on it (gateway mode `isolated`).
    pub(crate) fn is_isolated(&self, ipv6: bool) -> bool {
        let mode = self.options.get(GATEWAY_MODES[usize::from(ipv6)]);
        mode.is_some_and(|mode| mode.eq_ignore_ascii_case(ISOLATED))
    }

    /// What the names of its containers' interfaces begin with, if a client has chosen that.
    pub(crate) fn ifname_prefix(&self) -> Option<&str> {
        let prefix = self.options.get(PREFIX).filter(|_| self.driver != NetworkDriver::Overlay);
        prefix
            .map(String::as_str)
            .filter(|prefix| is_ifname(&format!("{prefix}00")) && !prefix.is_empty())
    }
}

/// A driver option for new networks whose clients do not set it (`--default-network-opt`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultOption {
    driver: String,
    key: String,
    value: String,
}

impl FromStr for DefaultOption {
    type Err = String;

    /// Reads dockerd's `bridge=com.docker.network.driver.mtu=1400`.
    fn from_str(text: &str) -> Result<DefaultOption, String> {
        let [driver, key, value] = text.splitn(3, '=').map(str::trim).collect::<Vec<_>>()[..]
        else {
            return Err("want DRIVER=KEY=VALUE".to_owned());
        };
        if !["bridge", "ipvlan", "macvlan", "overlay"].contains(&driver) {
            return Err(format!("there is no network driver {driver:?}"));
        }
        // Otherwise no network could be created.
        if driver == "bridge" {
            check(key, value, true).map_err(|error| error.to_string())?;
        }
        let [driver, key, value] = [driver, key, value].map(str::to_owned);
        Ok(DefaultOption { driver, key, value })
    }
}

/// Adds the default options of its driver to a request. As in Docker, a network with the settings of
/// a configuration network gets none.
pub(crate) fn complete(request: &mut docker::NetworkCreateRequest, defaults: &[DefaultOption]) {
    if request.config_only == Some(true) || config_from(request).is_some() {
        return;
    }
    let driver = request.driver.as_deref().filter(|driver| !driver.is_empty()).unwrap_or("bridge");
    // Of a repeated one the last counts.
    for default in defaults.iter().rev().filter(|default| default.driver == driver) {
        let options = request.options.get_or_insert_default();
        options.entry(default.key.clone()).or_insert_with(|| default.value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn default_options_are_for_their_driver_and_replace_none_of_the_client() {
        let defaults = ["bridge=a=1", "bridge=b=x=y", "overlay=c=3"].map(|o| o.parse().unwrap());
        let completed = |request: Value| {
            let mut request = serde_json::from_value(request).unwrap();
            complete(&mut request, &defaults);
            json!(request.options)
        };
        let own = json!({ "Name": "n", "Options": { "a": "own" } });
        assert_eq!(completed(own), json!({ "a": "own", "b": "x=y" }));
        assert_eq!(completed(json!({ "Name": "n", "Driver": "overlay" })), json!({ "c": "3" }));
        assert!(completed(json!({ "Name": "n", "ConfigFrom": { "Network": "c" } })).is_null());
        for wrong in ["bridge=a", "weave=a=1", "bridge=com.docker.network.host_ipv4=192.0.2.1"] {
            wrong.parse::<DefaultOption>().unwrap_err();
        }
    }
}
