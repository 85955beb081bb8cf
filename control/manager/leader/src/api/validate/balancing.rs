//! Rejects load-balancing labels that clients would bypass.
use super::{Verdict, check};
use shoal_decisions::network_of;
use shoal_labels::{
    CANARY_OF, CHECK, GROUP, HTTP_PORTS, PREFER, SCALE_MIN, SECOND_NAME, TRANSPORT, WAIT,
};
use shoal_model::{
    NodeNetwork, ServiceOptions, State, Transport, attachments, checks::MAX_MEMBERS, docker,
    uses_routing_mesh, uses_vip,
};

/// `id` is the service's, if it exists.
pub(crate) fn balancing(state: &State, id: Option<&str>, spec: &docker::ServiceSpec) -> Verdict {
    let options = ServiceOptions::of(spec);
    if options.is_checked {
        needs_balancer(state, spec, CHECK)?;
    }
    if options.wait_seconds.is_some() {
        needs_balancer(state, spec, WAIT)?;
        check(
            options.transport != Transport::Direct,
            format_args!(
                "label {WAIT}: with {TRANSPORT}=direct, a task's refusal bypasses the load balancer"
            ),
        )?;
    }
    for added in options.added_names() {
        added_name(state, spec, added.label, added.name)?;
    }
    if options.group().is_some() {
        group(state, id, spec, &options)?;
    }
    Ok(())
}

fn label<'a>(spec: &'a docker::ServiceSpec, name: &str) -> Option<&'a str> {
    Some(spec.labels.as_ref()?.get(name)?.trim())
}

fn group(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
    options: &ServiceOptions,
) -> Verdict {
    // These consider only the tasks of one service.
    let conflicts = [
        (HTTP_PORTS, label(spec, HTTP_PORTS).is_some()),
        (CANARY_OF, options.canary.is_some()),
        (PREFER, options.near_limit.is_some()),
        (TRANSPORT, options.transport == Transport::Direct),
        (SCALE_MIN, options.wakes),
    ];
    for (other, is_set) in conflicts {
        let value = label(spec, other).unwrap_or_default();
        check(!is_set, format_args!("label {GROUP} cannot be combined with {other}={value}"))?;
    }
    check(
        options.second_name().map(str::to_ascii_lowercase).as_deref() != options.group(),
        format_args!("labels {GROUP} and {SECOND_NAME} need different names"),
    )?;
    let others = state.services.keys().filter(|other| Some(*other) != id);
    let members = others
        .map(|other| &state.service_config(other).traffic)
        .filter(|other| other.is_grouped_with(options));
    check(
        members.count() < MAX_MEMBERS,
        format_args!("label {GROUP}: a group can have at most {MAX_MEMBERS} services"),
    )
}

fn needs_balancer(state: &State, spec: &docker::ServiceSpec, label: &str) -> Verdict {
    check(
        uses_vip(spec),
        format_args!("label {label} needs a VIP, and endpoint mode dnsrr has none"),
    )?;
    let is_overlay = |attachment| match network_of(state, attachment) {
        Some(network) => !network.is_node_local(),
        None => NodeNetwork::of(attachment).is_none(),
    };
    check(
        uses_routing_mesh(spec) || attachments(spec).iter().any(is_overlay),
        format_args!(
            "label {label} needs an overlay network, a route or a port in the routing mesh"
        ),
    )
}

/// A name with both VIPs would send writes to replicas.
fn added_name(state: &State, spec: &docker::ServiceSpec, label: &str, name: &str) -> Verdict {
    let networks = attachments(spec);
    check(!networks.is_empty(), format_args!("label {label} needs an overlay network"))?;
    let aliases = networks.iter().flat_map(|network| network.aliases.iter().flatten());
    let is_own = aliases.chain(&spec.name).any(|own| own.eq_ignore_ascii_case(name));
    let mut full_names = ServiceOptions::of(spec).candidates(name);
    check(
        !is_own && full_names.all(|full| state.service_with_dns_name(&full).is_none()),
        format_args!("label {label}: {name} is already the name of a service"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn refusal(state: &State, labels: &Value, network: &str, mode: &str) -> String {
        let spec = json!({
            "Labels": labels,
            "TaskTemplate": {"Networks": [{"Target": network, "Aliases": ["db"]}]},
            "EndpointSpec": {"Mode": mode},
        });
        let verdict = balancing(state, None, &serde_json::from_value(spec).unwrap());
        verdict.err().map(|error| error.message).unwrap_or_default()
    }

    #[test]
    fn a_check_that_clients_would_bypass_is_rejected() {
        let state = State::default();
        let labels = json!({CHECK: "tcp:1"});
        assert_eq!(refusal(&state, &labels, "app", "vip"), "");
        assert!(refusal(&state, &labels, "app", "dnsrr").contains("needs a VIP"));
        assert!(refusal(&state, &labels, "host", "vip").contains("needs an overlay"));
        let labels = json!({CHECK: "tcp:1", SECOND_NAME: "DB", "shoal.lb.second-check": "tcp:2"});
        assert!(refusal(&state, &labels, "app", "vip").contains("already the name"));
    }

    #[test]
    fn a_group_is_rejected_with_labels_that_would_ignore_it() {
        let refusal = |labels| refusal(&State::default(), &labels, "app", "vip");
        assert_eq!(refusal(json!({CHECK: "tcp:1", GROUP: "pg"})), "");
        assert!(refusal(json!({CHECK: "tcp:1", GROUP: "db"})).contains("already the name"));
        for (other, value) in [(HTTP_PORTS, "80"), (PREFER, "near"), (SCALE_MIN, "0")] {
            assert!(refusal(json!({CHECK: "tcp:1", GROUP: "pg", other: value})).contains(other));
        }
    }
}
