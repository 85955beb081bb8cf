//! Checks requests for overlay networks. Pure.
use crate::error::ApiError;
use shoal_decisions::check_ipam;
use shoal_model::{MTU_OPTION, config_from, docker, multicast_rate};
use std::collections::BTreeSet;

/// Smallest MTU of IPv4 (RFC 791).
const MIN_MTU: u32 = 68;
/// Smallest MTU of IPv6 (RFC 8200, section 5).
const MIN_MTU_V6: u32 = 1_280;
/// The largest MTU that the kernel allows.
const MAX_MTU: u32 = 65_535;

/// Refuses fields that this version does not support. Returns warnings about options that have no
/// effect, in order. Docker's overlay driver ignores options that it does not know.
pub(super) fn check(request: &docker::NetworkCreateRequest) -> Result<BTreeSet<String>, ApiError> {
    let name = &request.name;
    let unsupported = |what: &str, why: &str| {
        Err(ApiError::bad(format!("network {name}: {what} is not supported: {why}")))
    };
    if let Some(scope) = request.scope.as_deref().filter(|s| !["", "swarm"].contains(s)) {
        return unsupported(
            &format!("the scope {scope:?} for an overlay network"),
            "it spans the cluster",
        );
    }
    if config_from(request).is_some() {
        return unsupported(
            "copying a configuration (ConfigFrom)",
            "all nodes share an overlay's settings",
        );
    }
    if request.enable_ipv4 == Some(false) {
        return Err(ApiError::bad("IPv4 cannot be disabled in a Swarm scoped network"));
    }
    multicast_rate(request).map_err(|reason| ApiError::bad(format!("network {name}: {reason}")))?;
    let mut warnings = BTreeSet::new();
    for (key, value) in request.options.iter().flatten() {
        match key.as_str() {
            // Docker encrypts whatever the value is.
            "encrypted" if ["0", "f", "false"].contains(&value.to_ascii_lowercase().as_str()) => {
                warnings.insert(format!(
                    "{key}={value} counts as true: the network is always encrypted"
                ));
            }
            "encrypted" => {}
            MTU_OPTION => check_mtu(request, value)?,
            _ => {
                warnings.insert(format!("the driver option {key} has no effect on an overlay"));
            }
        }
    }
    let Some(ipam) = &request.ipam else { return Ok(warnings) };
    let driver = ipam.driver.as_deref().unwrap_or_default();
    if !["", "default"].contains(&driver) {
        return unsupported(
            &format!("the IPAM driver {driver:?}"),
            "the managers assign the addresses",
        );
    }
    for key in ipam.options.iter().flatten().map(|(key, _)| key) {
        warnings.insert(format!("the IPAM option {key} has no effect"));
    }
    check_ipam(request).map_err(|reason| ApiError::bad(format!("network {name}: {reason}")))?;
    Ok(warnings)
}

/// 0 means the default, as in Docker.
fn check_mtu(request: &docker::NetworkCreateRequest, value: &str) -> Result<(), ApiError> {
    let min = if request.enable_ipv6 == Some(true) { MIN_MTU_V6 } else { MIN_MTU };
    if value.parse().is_ok_and(|mtu: u32| mtu == 0 || (min..=MAX_MTU).contains(&mtu)) {
        return Ok(());
    }
    let name = &request.name;
    Err(ApiError::bad(format!(
        "network {name}: {MTU_OPTION} must be a number from {min} to {MAX_MTU}, not {value:?}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn verdict(field: &str, value: Value) -> Result<Vec<String>, String> {
        let mut request = json!({ "Name": "a", "Driver": "overlay" });
        request[field] = value;
        let verdict = check(&serde_json::from_value(request).unwrap());
        verdict.map(|warnings| warnings.into_iter().collect()).map_err(|e| e.message)
    }

    #[test]
    fn what_the_client_sends_by_default_is_accepted() {
        let request = json!({
            "Name": "app", "Driver": "overlay", "Scope": "", "EnableIPv4": true,
            "EnableIPv6": false, "IPAM": { "Driver": "default", "Options": {}, "Config": [] },
            "Internal": false, "Attachable": true, "Ingress": false, "ConfigOnly": false,
            "ConfigFrom": null, "Options": { "encrypted": "", "com.docker.network.driver.mtu": "1200" }, "Labels": {},
        });
        let warnings = check(&serde_json::from_value(request).unwrap()).unwrap();
        assert_eq!(warnings, BTreeSet::new());
    }

    #[test]
    fn options_without_effect_are_named() {
        for (field, value, words) in [
            ("Options", json!({ "encrypted": "false" }), "the network is always encrypted"),
            (
                "Options",
                json!({ "com.docker.network.driver.overlay.vxlanid_list": "9" }),
                "com.docker.network.driver.overlay.vxlanid_list has no effect",
            ),
            ("IPAM", json!({ "Options": { "serial": "true" } }), "the IPAM option serial"),
        ] {
            let warnings = verdict(field, value).unwrap();
            assert!(warnings.len() == 1 && warnings[0].contains(words), "{warnings:?}");
        }
    }

    #[test]
    fn fields_that_would_be_ignored_are_refused_by_name() {
        for (field, value, words) in [
            ("ConfigFrom", json!({ "Network": "lan" }), "ConfigFrom"),
            ("Scope", json!("local"), "scope"),
            ("Labels", json!({ "shoal.multicast": "all" }), "shoal.multicast must be"),
            ("Options", json!({ "com.docker.network.driver.mtu": "60" }), "from 68"),
            ("Options", json!({ "com.docker.network.driver.mtu": "big" }), "not \"big\""),
            ("IPAM", json!({ "Driver": "x" }), "IPAM driver"),
            ("IPAM", json!({ "Config": [{ "Gateway": "10.1.0.1" }] }), "need a subnet"),
        ] {
            let text = verdict(field, value).unwrap_err();
            assert!(text.contains(words), "{field}: {text}");
        }
        let request = json!({
            "Name": "a", "EnableIPv6": true, "Options": { "com.docker.network.driver.mtu": "1200" },
        });
        let refusal = check(&serde_json::from_value(request).unwrap()).unwrap_err();
        assert!(refusal.message.contains("from 1280"), "{refusal}");
    }
}
