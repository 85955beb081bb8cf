//! Metrics of the load balancer.
use super::{Families, Written, histogram::Histograms};
use shoal_lb::{Counters, FlowUsage, HANDSHAKE_FIRST, TcpSide, id};
use shoal_model::{BackendState, NodeAssignment};
use shoal_network::BackendCounts;
use std::collections::BTreeMap;

/// Labels of connection metrics.
const LABELS: [&str; 3] = ["service", "backend", "node"];

/// A task, looked up by the hash of its id.
pub(super) struct Backend<'a> {
    pub(super) service: &'a str,
    pub(super) task: &'a str,
    pub(super) node: &'a str,
}

pub(super) fn backends(assignment: &NodeAssignment) -> BTreeMap<u64, Backend<'_>> {
    let services = assignment.table.services.iter();
    let tasks = services.flat_map(|s| s.tasks.iter().map(move |t| (s, t)));
    tasks
        .map(|(s, t)| (id(&t.id), Backend { service: &s.name, task: &t.name, node: &t.node_id }))
        .collect()
}

pub(super) fn load_balancer(
    families: &Families<'_>,
    written: &mut Written,
    counters: &Counters,
    backends: &BTreeMap<u64, Backend<'_>>,
) -> anyhow::Result<()> {
    let connections = families.counter(
        "shoal_lb_connections_total",
        "Connections (TCP, UDP flows) this node's load balancer sent to a backend.",
        &LABELS,
    )?;
    let active = families.gauge(
        "shoal_lb_active_connections",
        "Connections of this node's containers open to a backend through a VIP.",
        &LABELS,
    )?;
    let mut all = Vec::from_iter(counters.backends.iter().filter_map(|(task, stats)| {
        let backend = backends.get(task)?;
        Some(([backend.task, backend.node, backend.service], stats.connections, stats.active))
    }));
    all.sort_by_key(|(labels, ..)| *labels);
    // A single container may have the name of one that is being removed.
    all.dedup_by(|next, first| {
        let is_same = next.0 == first.0;
        if is_same {
            (first.1, first.2) = (first.1 + next.1, next.2);
        }
        is_same
    });
    written.add(&connections, all.iter().map(|(labels, total, _)| (*labels, *total)));
    written.add(
        &active,
        all.iter().map(|(labels, _, open)| (*labels, u64::try_from(*open).unwrap_or(0))),
    );
    let ejections = families.counter(
        "shoal_lb_ejections_total",
        "Times this node ejected a backend because it refused, reset or did not respond to \
         connections.",
        &LABELS,
    )?;
    // Zeros too, so that Prometheus sees a backend's first ejection as an increase.
    let mut totals = BTreeMap::from_iter(all.iter().map(|(labels, ..)| (*labels, 0)));
    let of_ports = counters.ejections.iter().map(|((task, _port), ejection)| (task, ejection));
    for (task, ejection) in of_ports.chain(&counters.verdicts) {
        let Some(backend) = backends.get(task) else { continue };
        *totals.entry([backend.task, backend.node, backend.service]).or_default() += ejection.total;
    }
    written.add(&ejections, totals.into_iter());
    tcp(families, counters, backends)?;
    let labels = ["service", "backend", "direction"];
    let bytes = families.counter(
        "shoal_lb_bytes_total",
        "Bytes to (rx) and from (tx) a backend on this node, IP headers included.",
        &labels,
    )?;
    let packets = families.counter(
        "shoal_lb_packets_total",
        "Packets to (rx) and from (tx) a backend on this node.",
        &labels,
    )?;
    for (task, traffic) in &counters.traffic {
        let Some(backend) = backends.get(task) else { continue };
        let directions = [
            ("rx", traffic.rx_bytes, traffic.rx_packets),
            ("tx", traffic.tx_bytes, traffic.tx_packets),
        ];
        for (direction, count, number) in directions {
            let labels = [backend.service, backend.task, direction];
            bytes.with_label_values(&labels).inc_by(count);
            packets.with_label_values(&labels).inc_by(number);
        }
    }
    let drops = families.counter(
        "shoal_lb_drops_total",
        "Packets this node's programs dropped, by reason.",
        &["reason"],
    )?;
    for (reason, count) in &counters.drops {
        drops.with_label_values(&[reason]).inc_by(*count);
    }
    let entries =
        families.gauge("shoal_lb_table_entries", "Entries in use of a table.", &["table"])?;
    let limits =
        families.gauge("shoal_lb_table_max_entries", "Entries a table can hold.", &["table"])?;
    for (table, (used, max)) in &counters.tables {
        entries.with_label_values(&[table]).set(i64::try_from(*used)?);
        limits.with_label_values(&[table]).set(i64::try_from(*max)?);
    }
    Ok(())
}

/// Tasks of each service by whether they get new connections.
pub(super) fn service_status(
    families: &Families<'_>,
    written: &mut Written,
    counts: &BackendCounts,
) -> anyhow::Result<()> {
    let backends = families.gauge(
        "shoal_lb_backends",
        "Tasks of a service by whether this node gives them new connections.",
        &["service", "state"],
    )?;
    let mut states =
        Vec::from_iter(BackendState::ALL.map(BackendState::as_str).into_iter().zip(0_usize..));
    states.sort_unstable();
    let series = counts.iter().flat_map(|(service, counts)| {
        states.iter().map(move |(state, at)| ([service.as_str(), *state], counts[*at]))
    });
    written.add(&backends, series);
    Ok(())
}

/// Upper bound of a handshake bucket, seconds. Each is twice the one before.
fn bound(bucket: usize) -> f64 {
    f64::from(HANDSHAKE_FIRST) * f64::exp2(bucket as f64) / 1e6
}

/// Handshake times, retransmissions and failures of TCP sockets on both sides.
fn tcp(
    families: &Families<'_>,
    counters: &Counters,
    backends: &BTreeMap<u64, Backend<'_>>,
) -> anyhow::Result<()> {
    let failed = families.counter(
        "shoal_lb_failed_connections_total",
        "TCP connections of this node's containers through a VIP that were refused or got no \
         response.",
        &["service", "backend", "node", "reason"],
    )?;
    let sides = ["service", "backend", "node", "side"];
    let retransmits = families.counter(
        "shoal_lb_retransmits_total",
        "TCP segments sent again, by this node's containers (client) or its backends (server).",
        &sides,
    )?;
    let mut handshakes = Histograms::new(
        "shoal_lb_handshake_seconds",
        "Round-trip time of TCP handshakes, measured by this node's containers (client) or its \
         backends (server).",
        &sides,
    )?;
    for ((task, side), stats) in &counters.tcp {
        let Some(backend) = backends.get(task) else { continue };
        let labels = |last| [backend.service, backend.task, backend.node, last];
        let labels_of_side = labels(match side {
            TcpSide::Client => "client",
            TcpSide::Server => "server",
        });
        retransmits.with_label_values(&labels_of_side).inc_by(stats.retransmits);
        let buckets = stats.handshakes.iter().enumerate();
        let buckets = buckets.map(|(at, count)| (bound(at), *count));
        handshakes.add(&labels_of_side, buckets, stats.handshake_us as f64 / 1e6);
        if *side == TcpSide::Client {
            failed.with_label_values(&labels("refused")).inc_by(stats.refused);
            failed.with_label_values(&labels("unanswered")).inc_by(stats.unanswered);
        }
    }
    families.0.register(Box::new(handshakes))?;
    Ok(())
}

pub(super) fn connection_table(families: &Families<'_>, flows: &FlowUsage) -> anyhow::Result<()> {
    let connections = families.gauge(
        "shoal_lb_tracked_connections",
        "Connections this node's programs translate packet by packet, by state.",
        &["state"],
    )?;
    for (state, count) in &flows.connections {
        connections.with_label_values(&[state]).set(i64::try_from(*count)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus::{Registry, TextEncoder};

    #[test]
    fn the_text_of_backends_is_that_of_the_library() {
        let tasks = [
            ["web", "web.2.b", "n1"],
            ["a\"\\\n", "z", "n2"],
            ["web", "web.10.c", "n3"],
            ["web", "web.2.b", "n1"],
        ];
        let (mut counters, mut backends) = (Counters::default(), BTreeMap::new());
        for (hash, [service, task, node]) in (0_u64..).zip(tasks) {
            backends.insert(hash, Backend { service, task, node });
            let stats = counters.backends.entry(hash).or_default();
            (stats.connections, stats.active) = ((hash + 1) << 40, hash as i64 - 2);
        }
        counters.drops.insert("denied", 3);
        let counts = BackendCounts::from([("web".into(), [1, 2, 3, 4, 5]), ("db".into(), [0; 5])]);
        let (registry, mut written) = (Registry::new(), Written::default());
        load_balancer(&Families(&registry), &mut written, &counters, &backends).unwrap();
        service_status(&Families(&registry), &mut written, &counts).unwrap();
        let text = written.with(&registry).unwrap();

        let library = Registry::new();
        let families = Families(&library);
        let help = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} "))).unwrap()
        };
        let counter =
            |name: &str, labels: &[&str]| families.counter(name, help(name), labels).unwrap();
        let gauge = |name: &str, labels: &[&str]| families.gauge(name, help(name), labels).unwrap();
        counter("shoal_lb_drops_total", &["reason"]).with_label_values(&["denied"]).inc_by(3);
        let total = counter("shoal_lb_connections_total", &LABELS);
        let active = gauge("shoal_lb_active_connections", &LABELS);
        let ejections = counter("shoal_lb_ejections_total", &LABELS);
        for (labels, stats) in tasks.iter().zip(counters.backends.values()) {
            ejections.with_label_values(labels).inc_by(0);
            total.with_label_values(labels).inc_by(stats.connections);
            active.with_label_values(labels).set(stats.active.max(0));
        }
        let by_state = gauge("shoal_lb_backends", &["service", "state"]);
        for (service, counts) in &counts {
            for (state, count) in BackendState::ALL.iter().zip(counts) {
                by_state.with_label_values(&[service.as_str(), state.as_str()]).set(*count as i64);
            }
        }
        assert_eq!(text, TextEncoder::new().encode_to_string(&library.gather()).unwrap());
    }
}
