//! `docs/reference/metrics.md`: every metric, as the code describes it, and what to do about it.
use super::{
    Families, Register,
    balancer::{connection_table, load_balancer, service_status},
    build::of_build,
    cluster::{Leader, addresses, backups, certificates, leadership, replicas, sizes, standbys},
    findings::of_status,
    lookups::of_lookups,
    node::{of_exits, of_net, of_plain, tasks},
    requests::{of_pairs, of_spans},
    usage::of_tasks,
};
use crate::manual::{cell, check};
use prometheus::{core::Collector, proto::MetricType};
use shoal_labels::name;
use shoal_lb::DROP_REASONS;
use shoal_net::DropReason;
use std::{cell::RefCell, collections::BTreeMap, fmt::Write as _};

const BEGINNING: &str = "\
# Metrics

This page is generated from the code.

Every node's daemon serves them at `http://127.0.0.1:9323/metrics`; `--metrics-addr` opens them to other hosts. They
include those of the `shoal net` process, which carries the overlay and answers DNS, and of the HTTP proxy. Each
node counts what passes through itself, so add up the nodes: `sum by (service) (rate(shoal_lb_connections_total[5m]))`.
A metric without any value yet is left out.

| label | value |
|---|---|
| `service`, `backend`, `node` | name of the service and of its task, id of the task's node |
| `service_name` | name of the service, in every metric about one. Where the tables omit it, it repeats `service`, or else `caller`. In the HTTP proxy's requests and retries, `service` is the route's target: `shop_web@shoal`, or the name in Traefik's labels |
| `caller` | name of the calling service or standalone container; `outside`: by a route; `(others)`: pairs beyond 500 |
| `peer` | host name of the other node |
| `direction` | `rx`: received, `tx`: sent |
| `side` | who measured: `client`, a container of this node that connected to a service; `server`, a task of this node |
| `state` of `shoal_lb_backends` | `serving`: gets new connections, as a starting task may within its stack; `ejected`: avoided for a while, or its node does not respond; `draining`: has connections, but gets no new ones; `withdrawn`: by a readiness check; `out` |
| `answered` | `cluster`: a name of the cluster; `host`: a resolver; `cache`: its earlier response; `none` |

See [Prometheus and Grafana](../operate/prometheus.md) for one job that scrapes all nodes, alerting rules and a Grafana dashboard.
";

/// Sections by the beginning of the names. The first that fits counts.
const SECTIONS: [(&str, &str); 8] = [
    ("shoal_lb_", "Load balancer"),
    ("shoal_overlay_", "Overlay"),
    ("shoal_http_", "HTTP proxy"),
    ("shoal_mesh_", "Proxy between services"),
    ("shoal_request", "Requests by caller and service"),
    ("shoal_task_", "Tasks"),
    ("shoal_manager_", "Cluster, on managers"),
    ("", "Node"),
];

const COLUMNS: &str = "| metric | type | meaning | what to do |\n|---|---|---|---|\n";

/// Beginning of the descriptions of old names.
const OLD_NAME: &str = "The same as ";

/// What to do about a metric.
const ADVICE: [(&str, &str); 29] = [
    (
        "shoal_node_repairs_total",
        "Keeps rising: another program undoes the [repairs](../operate/repairs.md). `shoal status` \
         names the object.",
    ),
    (
        "shoal_http_certificate_end_seconds",
        "Near: `shoal http certificates` says why it is not renewed.",
    ),
    (
        "shoal_http_refused_total",
        "See [the limits](limits.md#rejection-reasons). `no_task`: no task of a service responds.",
    ),
    ("shoal_mesh_refused_total", "See [the reasons](limits.md#rejection-reasons)."),
    ("shoal_http_retries_total", "Rises outside of updates: a task refuses or closes connections."),
    (
        "shoal_dns_questions_total",
        "`none` rises: containers that are only on internal networks look up names outside the \
         cluster.",
    ),
    ("shoal_findings", "Above 0: `shoal status` names each finding and its remedy."),
    (
        "shoal_lb_backends",
        "No `serving` task: connections are refused. `shoal service explain SERVICE` says why.",
    ),
    (
        "shoal_lb_connections_total",
        "A connection that is tried at another backend counts for both.",
    ),
    (
        "shoal_lb_drops_total",
        "See [the reasons](#reasons-of-shoal_lb_drops_total). `shoal flows --verdict dropped` \
         shows whose packets they are.",
    ),
    (
        "shoal_lb_ejections_total",
        "Rises: the task runs, but does not serve. Look at its log, and give the service a health \
         check.",
    ),
    (
        "shoal_lb_backend_share",
        "`silent`: it has stopped responding. `failing`: it resets connections or returns errors. \
         `lossy`: its packets are lost. `slow`: it takes much longer than the other tasks.",
    ),
    (
        "shoal_lb_broken_connections_total",
        "Rises for one backend: look at its log. `abandoned` rises for all: the service is \
         overloaded, or its protocol has no responses.",
    ),
    (
        "shoal_lb_refused_connections_total",
        "Rises: `shoal service explain SERVICE` says why no task serves.",
    ),
    (
        "shoal_lb_response_seconds",
        "Rises for one backend: that replica or its node is slow. For all: the service is \
         overloaded, or waits for another one.",
    ),
    (
        "shoal_lb_failed_connections_total",
        "Rises: `shoal lb inspect SERVICE` on this node shows the task. `refused`: nothing \
         listens at its port. `unanswered`: its node or the path to it is overloaded or blocked.",
    ),
    (
        "shoal_lb_handshake_seconds",
        "Rises for one backend: its node is overloaded. For all: the network between the nodes \
         is.",
    ),
    (
        "shoal_lb_retransmits_total",
        "Rises: packets are lost. `shoal overlay ls` shows the loss on the paths to the other \
         nodes.",
    ),
    (
        "shoal_lb_table_entries",
        "Near its maximum: [what happens there](limits.md). `--lb-flows` \
         enlarges `FLOWS`.",
    ),
    (
        "shoal_manager_has_leader",
        "0 on all managers: the cluster has no quorum. `shoal status` on a manager says what to do.",
    ),
    (
        "shoal_manager_nodes",
        "A node is `down`: `shoal node ls` shows it, `shoal status` says since when.",
    ),
    (
        "shoal_manager_tasks",
        "Tasks stay `pending`: no node can take them. `shoal service explain SERVICE` says why.",
    ),
    ("shoal_overlay_drops_total", "See [the reasons](#reasons-of-shoal_overlay_drops_total)."),
    (
        "shoal_overlay_path_mtu_bytes",
        "Smaller than for other peers: `shoal overlay check` says what the path should carry.",
    ),
    (
        "shoal_overlay_peer_unresponsive",
        "1: look at that node, and at port 51820/udp between the two. `shoal overlay check` tries \
         it.",
    ),
    (
        "shoal_overlay_round_trip_seconds",
        "Rises: the network between the two nodes, or one of their CPUs, is overloaded.",
    ),
    (
        "shoal_request_duration_seconds",
        "Rises: see [troubleshooting](../operate/troubleshooting.md#requests-are-slow).",
    ),
    ("shoal_request_errors_total", "Rises: `shoal top --requests SERVICE` shows them by task."),
    (
        "shoal_request_spans_total",
        "`failed`: the daemon's log says why. `dropped`: the collector is too slow.",
    ),
];

/// Why the load balancer's programs drop packets.
const LB_REASONS: [(&str, &str); 22] = [
    (
        "bad_encapsulation",
        "A container sent a packet of the routing mesh, or one arrived for a task that has left.",
    ),
    ("banned", "To a published port, from a client that `shoal ban ls` lists."),
    (
        "client_refused",
        concat!(
            "To a published port, from a client that `",
            name!(ALLOW_CLIENTS),
            "` or `deny-clients` \
         keeps out."
        ),
    ),
    ("denied", concat!("The service's `", name!(ALLOW_FROM), "` does not name the sender.")),
    ("fragment", "A fragment whose ports are unknown, mostly because its first part is missing."),
    ("helper", "The kernel rejected to change or redirect the packet."),
    (
        "internal",
        "To an address outside the cluster, from a container that is only on internal networks.",
    ),
    ("malformed", "Too short, or with lengths that contradict each other."),
    (
        "multicast_rate",
        concat!(
            "Multicast or broadcast above the network's `",
            name!(MULTICAST_RATE),
            "`. Other nodes did not get it."
        ),
    ),
    ("no_backend", "To a service without a running task."),
    (
        "no_endpoint",
        "To an address of the cluster that no task has any more (use names), or from a task not known yet.",
    ),
    (
        "no_exit",
        concat!(
            "To an address outside the cluster, while the exit in the service's `",
            name!(EGRESS_VIA),
            "` is unavailable."
        ),
    ),
    (
        "no_flow",
        "Belongs to no known connection, for example after a long pause: `--lb-timeout` sets how \
         long.",
    ),
    ("no_port", "All ports for new connections out of the cluster are in use."),
    (
        "not_allowed",
        concat!(
            "To an address outside the cluster that the service's `",
            name!(ALLOW_TO),
            "` lacks."
        ),
    ),
    ("not_ip", "Neither IPv4 nor IPv6, and not for a neighbour on a bridge network."),
    ("other_network", "Sender and receiver share no network. Attach both services to one."),
    ("spoofed_source", "The source address is not the sender's own."),
    ("syn_retried", "No error: a task refused a connection, which is tried at another."),
    (
        "too_big",
        "Does not fit the tunnel or the outgoing interface. The sender gets the size that \
         fits.",
    ),
    ("unroutable", "The host has no route to the address, or no address of that family."),
    ("waiting", "No error: a new connection waits for a task, and its client sends the SYN again."),
];

/// Why the tunnel drops packets.
const OVERLAY_REASONS: [(&str, &str); 18] = [
    (
        "device_refused",
        "The kernel rejected a decrypted packet: the device `shoal0` is down or full.",
    ),
    (
        "kernel_received",
        "With `--overlay-engine kernel`: received packets that the kernel dropped.",
    ),
    ("kernel_sent", "With `--overlay-engine kernel`: packets to send that the kernel dropped."),
    ("line_full", "A flow sent more than its share of a full line. TCP then slows down."),
    ("malformed", "No valid IP packet or WireGuard message. Something else sends to the port."),
    (
        "no_answer",
        "The peer did not respond to a handshake. Open port 51820/udp between the nodes.",
    ),
    ("no_endpoint", "The peer's address is not known yet."),
    ("no_peer", "To an address that no node has, mostly of a task that has just stopped."),
    ("not_authentic", "A message was changed on its way, or forged."),
    ("queue_full", "Too many packets waited for a handshake."),
    (
        "relay_denied",
        "A relay request from a stranger or an unproven address, or one that this node cannot forward.",
    ),
    ("relay_limit", "Relayed traffic exceeds this node's [limit](limits.md)."),
    ("replayed", "A message came twice, or far too late."),
    ("send_failed", "The kernel rejected a datagram: no route, a firewall, or a full buffer."),
    ("source_not_allowed", "A node sent a packet with an address that is not one of its tasks'."),
    ("under_load", "Too many handshakes at once. They are tried again."),
    ("unknown_peer", "A handshake of a node that is not, or no longer, in the cluster."),
    (
        "unknown_session",
        "A message of a session from before a restart. A new one begins automatically.",
    ),
];

/// Reasons that only the kernel's WireGuard has.
const KERNEL_REASONS: [&str; 2] = ["kernel_received", "kernel_sent"];

/// Keeps all families, also those that have no values.
#[derive(Default)]
struct Catalogue(RefCell<Vec<Box<dyn Collector>>>);

impl Register for Catalogue {
    fn register(&self, family: Box<dyn Collector>) -> prometheus::Result<()> {
        self.0.borrow_mut().push(family);
        Ok(())
    }
}

#[test]
fn docs_metrics_has_every_metric() {
    let catalogue = Catalogue::default();
    register_all(&Families(&catalogue)).unwrap();
    let mut rows: BTreeMap<String, String> =
        catalogue.0.borrow().iter().map(|family| row(family.as_ref())).collect();
    rows.extend(
        shoal_http::METRICS.map(|[name, kind, labels, help]| {
            line(&format!("shoal_http_{name}"), kind, labels, help)
        }),
    );
    rows.extend(
        shoal_http::MESH_METRICS.map(|[name, kind, labels, help]| {
            line(&format!("shoal_mesh_{name}"), kind, labels, help)
        }),
    );
    for (name, _) in ADVICE {
        assert!(rows.contains_key(name), "there is advice for {name}, which does not exist");
    }
    let mut page = BEGINNING.to_owned();
    let section = |name: &str| SECTIONS.iter().position(|(start, _)| name.starts_with(start));
    for (index, (_, title)) in SECTIONS.iter().enumerate() {
        // Writing to a String cannot fail.
        let _ = write!(page, "\n## {title}\n\n{COLUMNS}");
        let rows = rows.iter().filter(|(name, _)| section(name) == Some(index));
        page.extend(rows.map(|(_, row)| row.as_str()));
    }
    let of_programs = DROP_REASONS.iter().map(|(_, label)| *label);
    page += &reasons("shoal_lb_drops_total", of_programs.collect(), &LB_REASONS);
    let of_tunnel = DropReason::ALL.iter().map(|reason| reason.name()).chain(KERNEL_REASONS);
    page += &reasons("shoal_overlay_drops_total", of_tunnel.collect(), &OVERLAY_REASONS);
    check("reference/metrics.md", &page);
}

/// Registers the families of a node without tasks and peers.
fn register_all(families: &Families<'_>) -> anyhow::Result<()> {
    tasks(families, &BTreeMap::new())?;
    of_tasks(families, &[], &[])?;
    load_balancer(families, &mut Default::default(), &Default::default(), &BTreeMap::new())?;
    super::responses::of_tasks(families, &Default::default(), &BTreeMap::new())?;
    let table = Default::default();
    super::responses::of_services(families, &mut Default::default(), &Default::default(), &table)?;
    connection_table(families, &Default::default())?;
    service_status(families, &mut Default::default(), &Default::default())?;
    of_plain(families, &[])?;
    of_exits(families, &[])?;
    of_net(families, &Default::default())?;
    of_lookups(families, &Default::default())?;
    sizes(families, BTreeMap::new(), BTreeMap::new(), &[])?;
    leadership(families, Leader::Nobody)?;
    certificates(families, Vec::new())?;
    super::access::tokens(families, &[])?;
    super::access::certificate(families, None)?;
    standbys(families, &[], &[])?;
    backups(families, &Default::default())?;
    addresses(families, &[])?;
    replicas(families, &BTreeMap::new())?;
    super::disks::space(families, &[])?;
    of_build(families)?;
    super::repairs::of_repairs(families)?;
    of_pairs(families, &mut Default::default(), std::time::Instant::now())?;
    of_spans(families, None)?;
    of_status(families, &Default::default())
}

/// A family's name and its line in the table.
fn row(family: &dyn Collector) -> (String, String) {
    let description = family.desc().remove(0);
    let kind = match family.collect().remove(0).get_field_type() {
        MetricType::COUNTER => "counter",
        MetricType::GAUGE => "gauge",
        MetricType::HISTOGRAM => "histogram",
        other => panic!("{other:?} has no name yet"),
    };
    line(&description.fq_name, kind, &description.variable_labels.join(", "), &description.help)
}

fn line(name: &str, kind: &str, labels: &str, help: &str) -> (String, String) {
    let labels = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
    let old = if help.starts_with(OLD_NAME) { ", old name" } else { "" };
    let advice = ADVICE.iter().find(|(of, _)| *of == name).map_or("", |(_, advice)| advice);
    let help = cell(help);
    (name.to_owned(), format!("| `{name}{labels}` | {kind}{old} | {help} | {advice} |\n"))
}

/// A table of all values of the label `reason`.
fn reasons(metric: &str, mut all: Vec<&str>, meanings: &[(&str, &str)]) -> String {
    let mut table = format!("\n## Reasons of {metric}\n\n| reason | meaning |\n|---|---|\n");
    all.sort_unstable();
    for reason in all {
        let found = meanings.iter().find(|(of, _)| *of == reason);
        let (_, meaning) = found.unwrap_or_else(|| panic!("say what {reason} of {metric} means"));
        let _ = writeln!(table, "| `{reason}` | {meaning} |");
    }
    table
}
