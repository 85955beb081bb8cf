//! Checks the labels that limit, watch or direct a service's connections to the outside. What would get around
//! them is refused.
use super::{Verdict, check};
use crate::error::invalid;
use shoal_decisions::unfiltered_network;
use shoal_labels::{ALLOW_TO, EGRESS_VIA, PRIVILEGED, WATCH};
use shoal_model::{Privileges, State, attachments, docker, own_resolvers};
use shoal_policy::Policy;
use std::net::SocketAddr;

/// Port of DNS (RFC 1035).
const DNS: u16 = 53;

pub(crate) fn egress_policy(state: &State, spec: &docker::ServiceSpec) -> Verdict {
    let policy = Policy::parse(|name| spec.labels.as_ref()?.get(name)).map_err(invalid)?;
    let Some(policy) = policy else { return Ok(()) };
    let label = if policy.watches { WATCH } else { ALLOW_TO };
    check_no_bypass(state, spec, label)?;
    for resolver in own_resolvers(spec).filter(|_| !policy.watches) {
        check(
            policy.allowed.has_address(resolver, DNS),
            format_args!(
                "label {ALLOW_TO}: the list is missing the service's DNS server. Add {}, which \
                 can then be asked for any name, or use the host's resolvers",
                SocketAddr::new(resolver, DNS)
            ),
        )?;
    }
    Ok(())
}

/// `id` is that of the service, if it exists already.
pub(crate) fn exit(state: &State, id: Option<&str>, spec: &docker::ServiceSpec) -> Verdict {
    if !spec.labels.as_ref().is_some_and(|labels| labels.contains_key(EGRESS_VIA)) {
        return Ok(());
    }
    let present = id.and_then(|id| state.services.get(id)).map(|service| &service.spec);
    shoal_decisions::exits::check(state, present, spec).map_err(invalid)?;
    check_no_bypass(state, spec, EGRESS_VIA)
}

fn check_no_bypass(state: &State, spec: &docker::ServiceSpec, label: &str) -> Verdict {
    for attachment in attachments(spec) {
        if let Some(name) = unfiltered_network(state, attachment) {
            return Err(invalid(format!(
                "label {label}: on the network {name} packets leave without passing Shoal; use \
                 an overlay network, and publish ports"
            )));
        }
    }
    let template = spec.task_template.as_ref();
    check(
        !template.is_some_and(|task| Privileges::of(task).is_ok_and(|asked| asked.privileged)),
        format_args!("label {label}: a task with {PRIVILEGED} can bypass it; remove one of them"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn refusal(state: &State, labels: Value, template: Value) -> String {
        let spec = json!({"Labels": labels, "TaskTemplate": template});
        let verdict = egress_policy(state, &serde_json::from_value(spec).unwrap());
        verdict.err().map(|error| error.message).unwrap_or_default()
    }

    #[test]
    fn what_would_get_around_a_list_is_refused() {
        let state = State::default();
        let with = |list: &str, template| refusal(&state, json!({ALLOW_TO: list}), template);
        assert!(with("a..b", json!({})).contains("label shoal.policy.allow-to: \"a..b\""));
        assert!(with("", json!({"Networks": [{"Target": "host"}]})).contains("network host"));
        let privileged = json!({"ContainerSpec": {"Labels": {PRIVILEGED: "true"}}});
        assert!(with("", privileged.clone()).contains("can bypass it"));
        assert_eq!(refusal(&state, json!({WATCH: "false"}), privileged), "");
        let resolver = json!({"ContainerSpec": {"DNSConfig": {"Nameservers": ["2001:db8::53"]}}});
        assert!(with("a.example", resolver.clone()).contains("Add [2001:db8::53]:53,"));
        assert_eq!(with("[2001:db8::53]:53", resolver.clone()), "");
        assert_eq!(refusal(&state, json!({WATCH: "true"}), resolver), "");
        assert!(
            refusal(&state, json!({WATCH: "yes"}), json!({})).contains("true, egress or false")
        );
    }
}
