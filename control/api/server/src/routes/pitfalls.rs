//! Warnings about specifications that are valid, but that a well-known protocol does not work with.
use shoal_model::{HTTP_PORTS_LABEL, docker::ServiceSpec, replicas_of, requested_ports};
use shoal_routes::RequestOptions;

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

pub(super) fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let single = [tftp(spec), redis_cluster(spec), rabbitmq_cluster(spec)];
    single.into_iter().flatten().chain(not_http(spec)).collect()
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
