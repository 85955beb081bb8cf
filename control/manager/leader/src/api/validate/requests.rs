//! Checks the labels for requests between services against the rest of a service.
use super::{Verdict, check};
use crate::error::invalid;
use shoal_labels::ALLOW_FROM;
use shoal_model::{
    HTTP_PORTS_LABEL, Role, ServiceOptions, State, attachments, docker, some_of, uses_vip,
};
use shoal_routes::RequestOptions;

pub(super) fn requests(spec: &docker::ServiceSpec, options: &ServiceOptions) -> Verdict {
    let labels = options.requests.iter().map(|(label, value)| (label.as_str(), value.as_str()));
    let ports = RequestOptions::read(labels).map_err(invalid)?.ports;
    if !ports.is_empty() {
        let text = "it is for connections to the service's virtual address, and";
        let no_vip = format!("label {HTTP_PORTS_LABEL}: {text} endpoint mode dnsrr has none");
        check(uses_vip(spec), no_vip)?;
        let no_network = format!("label {HTTP_PORTS_LABEL}: {text} it has one only on a network");
        check(!attachments(spec).is_empty(), no_network)?;
    }
    for entry in options.limited.iter().filter(|entry| entry.is_by_request()) {
        check(
            entry.port.map_or(!ports.is_empty(), |port| ports.contains(&port)),
            format_args!(
                "label {ALLOW_FROM}: {:?}: methods and paths are known only at the \
                 ports of label {HTTP_PORTS_LABEL}",
                entry.to_string()
            ),
        )?;
    }
    Ok(())
}

/// Refuses a new policy with ports while a manager of 0.2.0 could lead. That would pass it on as it is, and
/// nodes of its version would then apply none of it. `id` is the service's, if it exists.
pub(crate) fn policy_for_managers(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Verdict {
    let limited = |spec: &docker::ServiceSpec| {
        ServiceOptions::parse(spec.labels.iter().flatten()).unwrap_or_default().limited
    };
    // Such policies came with the proxy.
    let earlier = state.nodes.values().filter(|node| {
        node.role == Role::Manager && node.description.as_ref().is_some_and(|own| !own.knows_http)
    });
    let Some(nodes) = some_of(earlier.map(|node| node.hostname())) else { return Ok(()) };
    let (wanted, present) = (limited(spec), id.and_then(|id| state.services.get(id)));
    check(
        wanted.is_empty() || present.is_some_and(|present| limited(&present.spec) == wanted),
        format_args!(
            "label {ALLOW_FROM}: manager {nodes} has an earlier version, which would leave a service \
             with ports, methods or paths in its policy open: upgrade or demote it first"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[tokio::test]
    async fn a_policy_with_ports_is_refused_while_an_earlier_manager_exists() {
        use shoal_model::{Change, Node, NodeDescription, Object};
        let (_directory, store) = crate::testing::new_store().await;
        let passes = |policy: &str| {
            let spec = serde_json::from_value(json!({"Labels": {ALLOW_FROM: policy}})).unwrap();
            store.read(|state| policy_for_managers(state, None, &spec)).is_ok()
        };
        for (id, role, knows_http, expected) in [
            ("a", Role::Manager, true, true),
            ("b", Role::Worker, false, true),
            ("c", Role::Manager, false, false),
        ] {
            let description = Some(NodeDescription { knows_http, ..Default::default() });
            let node = Node { role, description, ..crate::testing::node(id) };
            store.propose(vec![Change::Put(Object::Node(Box::new(node)))]).await.unwrap();
            assert_eq!([passes("web"), passes("web,cron:80")], [true, expected], "{id}");
        }
    }

    #[test]
    fn what_could_not_work_is_refused() {
        let refusal = |ports: &str, policy: &str, mode: &str, networks: Value| {
            let mut spec = json!({
                "Labels": {"shoal.policy.allow-from": policy},
                "TaskTemplate": {"Networks": networks},
                "EndpointSpec": {"Mode": mode},
            });
            if !ports.is_empty() {
                spec["Labels"][HTTP_PORTS_LABEL] = ports.into();
            }
            let spec: docker::ServiceSpec = serde_json::from_value(spec).unwrap();
            let options = ServiceOptions::parse(spec.labels.iter().flatten()).unwrap();
            requests(&spec, &options).err().map(|error| error.message).unwrap_or_default()
        };
        let app = || json!([{"Target": "app"}]);
        assert_eq!(refusal("80", "web GET,cron:80 /a,db:5432", "vip", app()), "");
        assert_eq!(refusal("", "db:5432", "dnsrr", json!([])), "");
        assert!(refusal("80", "", "dnsrr", app()).contains("dnsrr has none"));
        assert!(refusal("80", "", "vip", json!([])).contains("only on a network"));
        assert!(refusal("80", "web:81 GET", "vip", app()).contains("\"web:81 GET\": methods"));
        assert!(refusal("", "web /a", "vip", app()).contains("methods and paths"));
    }
}
