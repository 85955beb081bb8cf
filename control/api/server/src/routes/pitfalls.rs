//! Warnings about specifications that are valid, but that a well-known protocol does not work with.
use shoal_labels::AFFINITY;
use shoal_model::{
    HTTP_PORTS_LABEL, NodeNetwork, ServiceOptions, attachments,
    docker::{HostConfig, ServiceSpec},
    host_mode_ports, is_proxied, publishes_ports, replicas_of, requested_ports,
};
use shoal_routes::RequestOptions;
use std::collections::BTreeSet;

const UDP: u8 = 17;
/// RFC 1350.
const TFTP_PORT: u16 = 69;
/// Usual ports of what the mesh does not carry: forward proxies, and protocols that are not HTTP.
const NOT_HTTP: [(u16, &str); 12] = [
    (21, "FTP"),
    (22, "SSH"),
    (25, "SMTP"),
    (110, "POP3"),
    (143, "IMAP"),
    (587, "SMTP"),
    (1080, "SOCKS"),
    (3128, "a forward proxy"),
    (3306, "MySQL"),
    (5432, "PostgreSQL"),
    (6379, "Redis"),
    (8118, "a forward proxy"),
];
/// UDP ports at which clients look for a server by broadcast or multicast (IANA's registry).
const LAN_DISCOVERY: [(u16, &str); 6] = [
    (67, "DHCP"),
    (137, "NetBIOS"),
    (547, "DHCPv6"),
    (1900, "SSDP"),
    (3702, "WS-Discovery"),
    (5353, "mDNS"),
];

pub(super) fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let single = [tftp(spec), redis_cluster(spec), rabbitmq_cluster(spec)];
    single.into_iter().flatten().chain(not_http(spec)).chain(lan_discovery(spec)).collect()
}

/// The warning for a service that joins the host network. Most such services call no other service,
/// so later updates do not repeat it.
pub(super) fn first_on_host(present: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<String> {
    let is_on_host =
        |spec: &ServiceSpec| NodeNetwork::exclusive(attachments(spec)) == Some(NodeNetwork::Host);
    (is_on_host(new) && !present.is_some_and(is_on_host)).then(|| {
        "tasks on the host network cannot resolve service names or use VIPs. If they call another \
         service, publish that service's port, and connect to it at 127.0.0.1"
            .to_owned()
    })
}

/// The warning for affinity that rests on a hash, which gives each new task its share of the clients.
/// It also comes when the affinity begins, since an autoscaler or a new node adds tasks unasked.
pub(super) fn moving_clients(present: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<String> {
    let is_hashed = |spec: &ServiceSpec| {
        ServiceOptions::of(spec).affinity.is_some() && (publishes_ports(spec) || is_proxied(spec))
    };
    let is_known = present
        .is_some_and(|present| is_hashed(present) && replicas_of(new) <= replicas_of(present));
    (is_hashed(new) && !is_known).then(|| {
        format!(
            "label {AFFINITY}: at published ports, routes and mesh ports, each new task takes over \
             some clients of the other tasks. If a session must survive that, store it outside the \
             task, or use a route with a sticky cookie"
        )
    })
}

/// The warnings for a standalone container.
pub(super) fn of_container(host: &HostConfig) -> Vec<String> {
    if host.network_mode.as_deref() == Some("host") {
        return Vec::new();
    }
    let mut ports = BTreeSet::new();
    for (target, bindings) in host.port_bindings.iter().flatten() {
        let Some(target) = target.strip_suffix("/udp") else { continue };
        let mut bindings = bindings.iter().flatten();
        if bindings.any(|binding| binding.host_port.as_deref() == Some(target)) {
            // Creating the container fails if this is no number.
            ports.extend(target.parse::<u16>().ok());
        }
    }
    missed_broadcasts(&ports)
}

fn lan_discovery(spec: &ServiceSpec) -> Vec<String> {
    let in_mesh = requested_ports(spec)
        .into_iter()
        .filter(|port| port.protocol == UDP && port.published == port.target)
        .map(|port| port.target);
    let on_host = host_mode_ports(spec)
        .into_iter()
        .filter(|port| port.protocol == UDP && port.published == port.target)
        .map(|port| port.target);
    missed_broadcasts(&in_mesh.chain(on_host).collect())
}

/// `ports` are the UDP ports that are published under their own number. With another number, or in
/// the middle of a range, a port is not meant for its usual protocol.
fn missed_broadcasts(ports: &BTreeSet<u16>) -> Vec<String> {
    let is_in_range = |port: u16| ports.contains(&(port - 1)) && ports.contains(&(port + 1));
    let listed =
        LAN_DISCOVERY.iter().filter(|(port, _)| ports.contains(port) && !is_in_range(*port));
    let warnings = listed.map(|(port, protocol)| {
        format!(
            "port {port}/udp: {protocol} clients look for a server by broadcast or multicast, which \
             a published port does not receive. To serve them on your LAN, use the host network or \
             a macvlan network instead of published ports"
        )
    });
    warnings.collect()
}

fn tftp(spec: &ServiceSpec) -> Option<String> {
    let ports = requested_ports(spec);
    ports.iter().any(|port| port.protocol == UDP && port.target == TFTP_PORT).then(|| {
        format!(
            "port {TFTP_PORT}/udp: a TFTP server replies from a new port, so transfers stall \
             through nodes that do not run the task. Publish the port with mode=host, or use a \
             server that replies from a single port"
        )
    })
}

fn redis_cluster(spec: &ServiceSpec) -> Option<String> {
    let container = spec.task_template.as_ref()?.container_spec.as_ref()?;
    let arguments = container.command.iter().chain(&container.args).flatten();
    // The whole command may be one argument of a shell.
    let words = arguments.flat_map(|argument| argument.split_whitespace());
    let words: Vec<&str> = words.map(|word| word.trim_matches(['"', '\'', ';'])).collect();
    let is_cluster = words
        .array_windows()
        .any(|[option, value]| *option == "--cluster-enabled" && value.eq_ignore_ascii_case("yes"));
    (is_cluster && !words.contains(&"--cluster-announce-ip")).then(|| {
        "--cluster-enabled: Redis and Valkey store their peers' task addresses, so the cluster \
         stays down after all of its members restart. Give each member a service with a fixed \
         ipv4_address, and pass that address to --cluster-announce-ip"
            .to_owned()
    })
}

fn rabbitmq_cluster(spec: &ServiceSpec) -> Option<String> {
    let container = spec.task_template.as_ref()?.container_spec.as_ref()?;
    let repository = container.image.as_deref()?.split('@').next()?;
    let software = repository.rsplit('/').next()?.split(':').next()?;
    let has_own_names = container.hostname.as_deref().is_some_and(|name| name.contains("{{"));
    (software == "rabbitmq" && replicas_of(spec) > 1 && !has_own_names).then(|| {
        "RabbitMQ's DNS peer discovery forms no cluster, because a reverse lookup gives a task's \
         name instead of its hostname. Set the hostname to mq-{{.Task.Slot}}, and list \
         rabbit@mq-1, rabbit@mq-2 and so on in cluster_formation.classic_config.nodes"
            .to_owned()
    })
}

fn not_http(spec: &ServiceSpec) -> Vec<String> {
    let label = spec.labels.as_ref().and_then(|labels| labels.get(HTTP_PORTS_LABEL));
    let label = label.map(|value| (HTTP_PORTS_LABEL, value.as_str()));
    // The leader refuses a label that cannot be read.
    let Ok(options) = RequestOptions::read(label.into_iter()) else { return Vec::new() };
    let listed = NOT_HTTP.iter().filter(|(port, _)| options.ports.contains(port));
    let warnings = listed.map(|(port, protocol)| {
        format!(
            "label {HTTP_PORTS_LABEL}: port {port} usually serves {protocol}. The service mesh \
             waits for an HTTP request, so other clients hang or fail. Remove the port from the \
             label unless it serves HTTP"
        )
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn of(spec: Value) -> Vec<String> {
        warnings(&serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn only_tftp_on_the_routing_mesh_gets_a_warning() {
        for (protocol, published, target, mode, count) in [
            ("udp", 6969, 69, "ingress", 1),
            ("udp", 69, 69, "host", 0),
            ("tcp", 69, 69, "ingress", 0),
            ("udp", 69, 53, "ingress", 0),
        ] {
            let port = json!({
                "Protocol": protocol, "PublishedPort": published, "TargetPort": target, "PublishMode": mode,
            });
            assert_eq!(of(json!({"EndpointSpec": {"Ports": [port]}})).len(), count, "{port}");
        }
    }

    #[test]
    fn only_a_discovery_port_under_its_own_number_gets_a_warning() {
        for (protocol, published, target, count) in [
            ("udp", 67, 67, 1),
            ("udp", 1900, 1900, 1),
            ("tcp", 67, 67, 0),
            ("udp", 5353, 53, 0),
            ("udp", 53, 5353, 0),
        ] {
            for mode in ["ingress", "host"] {
                let port = json!({
                    "Protocol": protocol, "PublishedPort": published, "TargetPort": target, "PublishMode": mode,
                });
                assert_eq!(of(json!({"EndpointSpec": {"Ports": [port]}})).len(), count, "{port}");
            }
            let bindings =
                json!({format!("{target}/{protocol}"): [{"HostPort": published.to_string()}]});
            for (mode, count) in [("bridge", count), ("host", 0)] {
                let host = json!({"NetworkMode": mode, "PortBindings": bindings});
                let found = of_container(&serde_json::from_value(host).unwrap());
                assert_eq!(found.len(), count, "{mode} {bindings}");
            }
        }
    }

    #[test]
    fn a_discovery_port_in_the_middle_of_a_range_gets_no_warning() {
        assert_eq!(missed_broadcasts(&(1024..6000).collect()).len(), 0);
        assert_eq!(missed_broadcasts(&(67..=68).collect()).len(), 1);
    }

    #[test]
    fn a_service_gets_a_warning_only_when_it_joins_the_host_network() {
        let on = |network: &str| -> ServiceSpec {
            serde_json::from_value(json!({"TaskTemplate": {"Networks": [{"Target": network}]}}))
                .unwrap()
        };
        for (present, new, is_warned) in [
            (None, "host", true),
            (Some("backend"), "host", true),
            (Some("host"), "host", false),
            (Some("host"), "backend", false),
            (None, "none", false),
        ] {
            let found = first_on_host(present.map(on).as_ref(), &on(new));
            assert_eq!(found.is_some(), is_warned, "{present:?} to {new}");
        }
    }

    #[test]
    fn affinity_by_a_hash_gets_a_warning_when_it_begins_and_when_tasks_are_added() {
        let service = |affinity: &str, replicas: u64| -> ServiceSpec {
            serde_json::from_value(json!({
                "Labels": {AFFINITY: affinity},
                "Mode": {"Replicated": {"Replicas": replicas}},
                "EndpointSpec": {"Ports": [{"PublishedPort": 7000, "TargetPort": 7000}]},
            }))
            .unwrap()
        };
        let three = service("client-ip", 3);
        assert!(moving_clients(None, &three).is_some());
        assert!(moving_clients(Some(&service("none", 3)), &three).is_some());
        assert!(moving_clients(Some(&three), &service("client-ip", 4)).is_some());
        assert_eq!(moving_clients(Some(&three), &three), None);
        assert_eq!(moving_clients(Some(&three), &service("client-ip", 2)), None);
        assert_eq!(moving_clients(Some(&three), &service("none", 4)), None);

        // A VIP remembers its clients.
        let mut internal = ServiceSpec { endpoint_spec: None, ..three };
        assert_eq!(moving_clients(None, &internal), None);
        let labels = internal.labels.get_or_insert_default();
        labels.insert(HTTP_PORTS_LABEL.to_owned(), "80".to_owned());
        assert!(moving_clients(None, &internal).is_some());
    }

    #[test]
    fn only_a_redis_cluster_without_an_announced_address_gets_a_warning() {
        for (container, count) in [
            (json!({"Args": ["--cluster-enabled", "yes"]}), 1),
            (
                json!({"Command": ["sh", "-c"], "Args": ["valkey-server --cluster-enabled 'yes'"]}),
                1,
            ),
            (json!({"Command": ["redis-server", "--cluster-enabled yes"]}), 1),
            (json!({"Args": ["--cluster-enabled", "yes", "--cluster-announce-ip", "10.0.0.9"]}), 0),
            (json!({"Args": ["--cluster-enabled", "no", "--appendonly", "yes"]}), 0),
            (json!({}), 0),
        ] {
            let found = of(json!({"TaskTemplate": {"ContainerSpec": container}}));
            assert_eq!(found.len(), count, "{container}");
        }
    }

    #[test]
    fn only_rabbitmq_replicas_without_hostnames_of_their_own_get_a_warning() {
        for (image, replicas, hostname, count) in [
            ("rabbitmq:4-management", 3, None, 1),
            ("registry.test:5000/bitnami/rabbitmq@sha256:00", 2, Some("mq"), 1),
            ("rabbitmq", 3, Some("mq-{{.Task.Slot}}"), 0),
            ("rabbitmq", 1, None, 0),
            ("rabbitmq/exporter", 3, None, 0),
        ] {
            let found = of(json!({
                "TaskTemplate": {"ContainerSpec": {"Image": image, "Hostname": hostname}},
                "Mode": {"Replicated": {"Replicas": replicas}},
            }));
            assert_eq!(found.len(), count, "{image} {replicas} {hostname:?}");
        }
    }

    #[test]
    fn only_well_known_ports_of_other_protocols_get_a_warning_in_the_mesh() {
        let listing = |ports: &str| of(json!({"Labels": {HTTP_PORTS_LABEL: ports}}));
        let found = listing("80, 3306/tcp,22");
        assert_eq!(found.len(), 2);
        assert!(found[1].contains("port 3306 usually serves MySQL"), "{found:?}");
        assert!(listing("3128")[0].contains("port 3128 usually serves a forward proxy"));
        for harmless in ["80,2222,33060", "", "ssh"] {
            assert_eq!(listing(harmless).len(), 0, "{harmless}");
        }
    }
}
