//! Published ports of services and tasks: their column in lists, and whether the daemon knows addresses.
use crate::{
    client::Client,
    error::{CliError, CliResult},
    text::list,
};
use serde_json::Value;
use shoal_model::{
    MeshPorts, PUBLISH_ADDRESSES_LABEL, PortAddresses, PublishedPort, address_before_port, docker,
    gojson,
};
use shoal_stack_plan::Spec as _;
use shoal_stackfile::TypedStack;
use shoal_stackfile::publishing::numbers;

/// Refuses to send a service with ports at single addresses to Docker's daemon, which would open them
/// everywhere.
pub(super) async fn check_daemon(client: &Client, spec: &Value) -> CliResult<()> {
    if spec["Labels"][PUBLISH_ADDRESSES_LABEL].is_null() {
        return Ok(());
    }
    require_shoal(client).await
}

/// [`check_daemon`] for all services of a stack.
pub(super) async fn check_daemon_for_stack(client: &Client, stack: &TypedStack) -> CliResult<()> {
    if stack.services.values().all(|service| service.spec.label(PUBLISH_ADDRESSES_LABEL).is_none())
    {
        return Ok(());
    }
    require_shoal(client).await
}

async fn require_shoal(client: &Client) -> CliResult<()> {
    // A proxy may remove the headers with the level, so this reads the body.
    let version: Value = client.get("/version").await?;
    if list(&version, "/Components").iter().all(|part| part["Name"] != "Shoal") {
        return Err(CliError::usage(
            "this daemon cannot publish a port at one address: it needs Shoal",
        ));
    }
    Ok(())
}

/// `*:100-200->100-200/udp, 127.0.0.1:8080->80/tcp`. Ports in mode `host` are shown with their tasks.
pub(super) fn of_service(service: &Value) -> String {
    let given = list(service, "/Endpoint/Ports").iter().filter(|p| p["PublishMode"] != "host");
    let mut given = Vec::from_iter(given.filter_map(port));
    given.sort_unstable();
    if service["Spec"]["Labels"][PUBLISH_ADDRESSES_LABEL].is_null() {
        return ranges("*", &given).join(", ");
    }
    let spec = docker::ServiceSpec {
        labels: gojson::from_value(&service["Spec"]["Labels"]).unwrap_or_default(),
        endpoint_spec: gojson::from_value(&service["Spec"]["EndpointSpec"]).unwrap_or_default(),
        ..Default::default()
    };
    let MeshPorts { open, bound } = MeshPorts::of(&spec, &given);
    let mut texts = ranges("*", &open);
    for bound in bound {
        for at in bound.addresses {
            texts.extend(ranges(&address_before_port(at), &bound.ports));
        }
    }
    texts.join(", ")
}

/// Ports of the task's node that are published for it: `*:8080->80/tcp,…`.
pub(super) fn of_task(task: &Value) -> String {
    let label = task["Labels"][PUBLISH_ADDRESSES_LABEL].as_str();
    let label: PortAddresses = label.and_then(|label| label.parse().ok()).unwrap_or_default();
    let mut texts = Vec::new();
    for port in list(task, "/Status/PortStatus/Ports").iter().filter_map(port) {
        match label.at(port) {
            Some(all) => texts
                .extend(all.into_iter().flat_map(|at| ranges(&address_before_port(at), &[port]))),
            None => texts.extend(ranges("*", &[port])),
        }
    }
    texts.join(",")
}

fn port(json: &Value) -> Option<PublishedPort> {
    gojson::from_value(json).ok().map(|port| numbers(&port))
}

/// Sorted ports at one address, with neighbours as ranges.
fn ranges(at: &str, ports: &[PublishedPort]) -> Vec<String> {
    let after =
        |p: &PublishedPort, n| (p.protocol, u32::from(p.published) + n, u32::from(p.target) + n);
    let text = |range: &[PublishedPort]| {
        let PublishedPort { protocol, published, target } = range[0];
        let protocol = match protocol {
            6 => "tcp",
            17 => "udp",
            _ => "sctp",
        };
        match range {
            [_, .., last] => {
                format!("{at}:{published}-{}->{target}-{}/{protocol}", last.published, last.target)
            }
            _ => format!("{at}:{published}->{target}/{protocol}"),
        }
    };
    ports.chunk_by(|a, b| after(a, 1) == after(b, 0)).map(text).collect()
}
