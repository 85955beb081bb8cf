//! Checks the labels of placement groups and shared networks.
use super::{Verdict, check};
use crate::error::invalid;
use shoal_labels::{
    ALLOW_CLIENTS, ALLOW_FROM, ALLOW_TO, DENY_CLIENTS, EGRESS_VIA, NETWORK_OF, NETWORK_WAIT,
    PLACEMENT_GROUP, PLACEMENT_HOME, WATCH,
};
use shoal_model::{
    NodeNetwork, PlacementGroup, SharedNetwork, attachments, borrowed_labels, docker,
};

/// Policies apply to a namespace, so only those of its owner have an effect.
const POLICIES: [&str; 6] = [ALLOW_FROM, ALLOW_TO, EGRESS_VIA, WATCH, ALLOW_CLIENTS, DENY_CLIENTS];

pub(super) fn labels(
    spec: &docker::ServiceSpec,
    container: &docker::TaskSpecContainerSpec,
) -> Verdict {
    let labels = borrowed_labels(spec.labels.as_ref());
    let has_group = PlacementGroup::of(spec).is_some();
    check(
        has_group || !labels.contains_key(PLACEMENT_HOME),
        format_args!("label {PLACEMENT_HOME} needs the label {PLACEMENT_GROUP}"),
    )?;
    let Some(SharedNetwork { owner, .. }) = SharedNetwork::of_service(spec) else {
        return check(
            !borrowed_labels(container.labels.as_ref()).contains_key(NETWORK_WAIT),
            format_args!("label {NETWORK_WAIT} needs the label {NETWORK_OF}"),
        );
    };
    let has_ports = spec.endpoint_spec.iter().flat_map(|it| &it.ports).any(|it| !it.is_empty());
    let fix = if super::dotted_name(owner).is_err() || spec.name.as_deref() == Some(owner) {
        "specify the full name of another service".to_owned()
    } else if NodeNetwork::exclusive(attachments(spec)) != Some(NodeNetwork::None) {
        "the service must be on the network `none`".to_owned()
    } else if !has_group {
        format!("give this service and {owner} the same label {PLACEMENT_GROUP}")
    } else if has_ports {
        format!("publish the ports on {owner}")
    } else if let Some(policy) = POLICIES.iter().find(|name| labels.contains_key(**name)) {
        format!("move the label {policy} to {owner}")
    } else {
        return Ok(());
    };
    Err(invalid(format!("label {NETWORK_OF}: {fix}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn refusal(network: &str, labels: Value) -> String {
        let container = json!({ "Image": "i", "Labels": { "shoal.network.of": "s_vpn.eu" } });
        let template = json!({ "ContainerSpec": container, "Networks": [{ "Target": network }] });
        let spec = json!({ "Name": "client", "Labels": labels, "TaskTemplate": template });
        let verdict = super::super::service(&serde_json::from_value(spec).unwrap());
        verdict.err().map(|error| error.message).unwrap_or_default()
    }

    #[test]
    fn a_service_that_shares_a_network_has_no_network_or_policy_of_its_own() {
        let group = json!({ "shoal.placement.group": "g" });
        assert_eq!(refusal("none", group.clone()), "");
        assert!(refusal("app", group).contains("must be on the network `none`"));
        assert!(refusal("none", json!({})).contains("the same label shoal.placement.group"));
        let limited = json!({ "shoal.placement.group": "g", "shoal.policy.allow-to": "a.example" });
        assert!(
            refusal("none", limited).contains("move the label shoal.policy.allow-to to s_vpn.eu")
        );
    }
}
