//! Checks the labels for requests between services against the rest of a service.
use super::{Verdict, check};
use crate::error::invalid;
use shoal_labels::ALLOW_FROM;
use shoal_model::{HTTP_PORTS_LABEL, ServiceOptions, attachments, docker, uses_vip};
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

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
