//! Checks networks.
use super::{Verdict, check, dotted_name, unsupported};
use crate::error::invalid;
use shoal_decisions::{check_ipam, check_without_settings};
use shoal_model::{ControlError, config_from, docker, is_node_local};

/// Checks a network's specification, without the state.
pub(crate) fn network(spec: &docker::NetworkCreateRequest) -> Verdict {
    dotted_name(&spec.name)?;
    shoal_model::FixedAddresses::parse(spec.labels.as_ref()).map_err(invalid)?;
    if ["host", "bridge", "none"].contains(&spec.name.as_str()) {
        let text = format!("operation is not permitted on predefined {} network", spec.name);
        return Err(ControlError::new(shoal_model::ErrorKind::PermissionDenied, text));
    }
    let driver = spec.driver.as_deref().unwrap_or_default();
    if is_node_local(spec) {
        return node_local(spec, driver);
    }
    unsupported(!["", "overlay"].contains(&driver), &format!("the network driver {driver:?}"))?;
    if spec.ingress == Some(true) {
        let text = |what| format!("ingress network {} cannot be {what}", spec.name);
        check(spec.attachable != Some(true), text("attachable: it is for published ports"))?;
        check(spec.internal != Some(true), text("internal: it is reached from outside"))?;
    }
    unsupported(spec.config_only == Some(true), "ConfigOnly")?;
    unsupported(config_from(spec).is_some(), "ConfigFrom")?;
    unsupported(spec.enable_ipv4 == Some(false), "EnableIPv4 false")?;
    let ipam = spec.ipam.as_ref();
    let driver = ipam.and_then(|i| i.driver.as_deref()).unwrap_or_default();
    unsupported(!["", "default"].contains(&driver), &format!("the IPAM driver {driver:?}"))?;
    check_ipam(spec).map_err(invalid)
}

/// Checks a network on which each node assigns addresses, by a configuration network of its own.
fn node_local(spec: &docker::NetworkCreateRequest, driver: &str) -> Verdict {
    check(spec.ingress != Some(true), "Ingress network can only be global scope network")?;
    let text = format!("a {driver} network of the swarm needs ConfigFrom (--config-from)");
    check(config_from(spec).is_some(), text)?;
    check_without_settings(spec).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_network_with_a_parent_has_the_settings_that_each_node_has_for_it() {
        let verdict = |field: &str, value: Value| {
            let mut request = json!({
                "Name": "lan", "Driver": "macvlan", "Scope": "swarm", "Attachable": true,
                "ConfigFrom": { "Network": "settings" },
            });
            request[field] = value;
            let verdict = network(&serde_json::from_value(request).unwrap());
            verdict.map_err(|error| error.message)
        };
        assert_eq!(verdict("Driver", json!("ipvlan")), Ok(()));
        assert_eq!(verdict("Driver", json!("weave")), Ok(()));
        for (field, value, reason) in [
            ("Driver", json!("bridge"), "the network driver \"bridge\""),
            ("ConfigFrom", Value::Null, "needs ConfigFrom"),
            ("Ingress", json!(true), "Ingress network"),
            ("Options", json!({ "parent": "eth0" }), "driver options are not supported"),
        ] {
            let error = verdict(field, value).unwrap_err();
            assert!(error.contains(reason), "{field}: {error}");
        }
    }
}
