//! Metrics of the node: tasks, overlay, DNS.
use super::{
    Families, Written,
    balancer::{backends, connection_table, load_balancer, service_status},
    lookups::{drop_removed, of_lookups},
};
use prometheus::Registry;
use shoal_agent::Agent;
use shoal_model::TaskState;
use shoal_net::NetStatus;
use std::{collections::BTreeMap, time::Duration};
use tokio::{runtime::Handle, task::block_in_place, time::timeout};

/// If the `shoal net` process hangs, a scrape still gets the other metrics.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn of_agent(
    registry: &Registry,
    written: &mut Written,
    agent: &Agent,
) -> anyhow::Result<()> {
    let families = Families(registry);
    tasks(&families, &agent.tasks_by_state())?;
    let assignment = agent.assignment().unwrap_or_default();
    let (mut counters, flows) = (agent.counters()?, agent.flow_use()?);
    counters.tables.extend(&flows.tables);
    let backends = backends(&assignment);
    load_balancer(&families, written, &counters, &backends)?;
    super::responses::of_tasks(&families, &counters, &backends)?;
    super::responses::of_services(&families, written, &counters, &assignment.table)?;
    connection_table(&families, &flows)?;
    service_status(&families, written, &agent.backend_counts(&counters, &flows))?;
    of_plain(&families, &agent.plain_paths())?;
    of_exits(&families, &agent.exits())?;
    of_net(&families, &agent.net_status())?;
    let lookups = async { timeout(LOOKUPS_TIMEOUT, agent.lookups()).await };
    let mut lookups = block_in_place(|| Handle::current().block_on(lookups))??;
    drop_removed(&mut lookups, &assignment.table);
    of_lookups(&families, &lookups)
}

pub(super) fn tasks(
    families: &Families<'_>,
    by_state: &BTreeMap<TaskState, u64>,
) -> anyhow::Result<()> {
    let tasks = families.gauge("shoal_node_tasks", "Tasks of this node by state.", &["state"])?;
    for state in TaskState::ALL {
        let count = by_state.get(&state).copied().unwrap_or(0);
        tasks.with_label_values(&[state.as_str()]).set(i64::try_from(count)?);
    }
    Ok(())
}

/// The paths within trusted subnets.
pub(super) fn of_exits(
    families: &Families<'_>,
    exits: &[shoal_network::ExitStatus],
) -> anyhow::Result<()> {
    let up = families.gauge(
        "shoal_egress_exit_up",
        "Whether a service's tasks on this node can open connections through the exit that its label names.",
        &["service", "exit"],
    )?;
    for status in exits {
        up.with_label_values(&[&status.service, &status.exit]).set(status.is_usable.into());
    }
    Ok(())
}

pub(super) fn of_plain(
    families: &Families<'_>,
    paths: &[shoal_network::PlainPath],
) -> anyhow::Result<()> {
    let open = families.gauge(
        "shoal_overlay_peer_plain",
        "Whether packets to a peer in a trusted subnet are sent without encryption.",
        &["peer"],
    )?;
    let bytes = families.counter(
        "shoal_overlay_plain_bytes_total",
        "Bytes of packets without encryption by peer and direction.",
        &["peer", "direction"],
    )?;
    for path in paths {
        open.with_label_values(&[&path.node]).set(path.reading.is_open.into());
        bytes.with_label_values(&[path.node.as_str(), "rx"]).inc_by(path.reading.received);
        bytes.with_label_values(&[path.node.as_str(), "tx"]).inc_by(path.reading.sent);
    }
    Ok(())
}

/// The overlay's budget for its own packets.
fn own_traffic(families: &Families<'_>, net: &NetStatus) -> anyhow::Result<()> {
    let overloaded = families.gauge(
        "shoal_overlay_overloaded",
        "Whether the overlay has slowed its probes, because replies or its own timers are late.",
        &[],
    )?;
    overloaded.with_label_values::<&str>(&[]).set(net.overloaded.into());
    let packets = families.counter(
        "shoal_overlay_own_packets_total",
        "Handshakes and probes by outcome: sent, or deferred by the node's budget.",
        &["outcome"],
    )?;
    packets.with_label_values(&["sent"]).inc_by(net.own_packets_sent);
    packets.with_label_values(&["deferred"]).inc_by(net.own_packets_deferred);
    Ok(())
}

/// The distant paths under load.
fn loads(families: &Families<'_>, net: &NetStatus) -> anyhow::Result<()> {
    let rate = families.gauge(
        "shoal_overlay_path_rate_bytes_per_second",
        "Estimated rate towards a distant peer, from when its path was last full.",
        &["peer"],
    )?;
    let round_trip = families.seconds(
        "shoal_overlay_loaded_round_trip_seconds",
        "Mean round-trip time to a distant peer during its last traffic.",
        &["peer"],
    )?;
    for peer in &net.peers {
        if let Some(bytes) = peer.rate {
            rate.with_label_values(&[&peer.hostname]).set(bytes as i64);
        }
        if let Some(time) = peer.loaded_round_trip {
            round_trip.with_label_values(&[&peer.hostname]).set(time);
        }
    }
    Ok(())
}

/// What the `shoal net` process reports: overlay and DNS.
pub(super) fn of_net(families: &Families<'_>, net: &NetStatus) -> anyhow::Result<()> {
    let generation = families.gauge(
        "shoal_table_generation",
        "Generation of the table the overlay works from.",
        &[],
    )?;
    generation.with_label_values::<&str>(&[]).set(i64::try_from(net.generation)?);
    let bytes = families.counter(
        "shoal_overlay_bytes_total",
        "Bytes of WireGuard datagrams by peer and direction, as UDP payload.",
        &["peer", "direction"],
    )?;
    let handshakes = families.counter(
        "shoal_overlay_handshakes_total",
        "Completed WireGuard handshakes by peer.",
        &["peer"],
    )?;
    let unresponsive = families.gauge(
        "shoal_overlay_peer_unresponsive",
        "Whether a peer does not respond: its tasks get no new connections.",
        &["peer"],
    )?;
    let old_name = families.gauge(
        "shoal_overlay_peer_silent",
        "The same as shoal_overlay_peer_unresponsive, for existing dashboards and alerts.",
        &["peer"],
    )?;
    let round_trip = families.seconds(
        "shoal_overlay_round_trip_seconds",
        "Mean round-trip time to a peer, as last measured.",
        &["peer"],
    )?;
    let path_mtu = families.gauge(
        "shoal_overlay_path_mtu_bytes",
        "Longest packet that reaches a peer without fragmentation, as last measured.",
        &["peer"],
    )?;
    let path = families.gauge(
        "shoal_overlay_path_info",
        "1 for the path to a peer, with its kind (lan, direct, relayed or tls) and why it is not better.",
        &["peer", "kind", "relay", "obstacle"],
    )?;
    for peer in &net.peers {
        if !peer.path.is_empty() {
            path.with_label_values(&[&peer.hostname, &peer.path, &peer.relay, &peer.obstacle])
                .set(1);
        }
        if let Some(time) = peer.round_trip {
            round_trip.with_label_values(&[&peer.hostname]).set(time);
        }
        if let Some(mtu) = peer.mtu {
            path_mtu.with_label_values(&[&peer.hostname]).set(mtu.into());
        }
        for gauge in [&unresponsive, &old_name] {
            gauge.with_label_values(&[&peer.hostname]).set(i64::from(peer.unresponsive));
        }
        bytes.with_label_values(&[peer.hostname.as_str(), "rx"]).inc_by(peer.rx_bytes);
        bytes.with_label_values(&[peer.hostname.as_str(), "tx"]).inc_by(peer.tx_bytes);
        handshakes.with_label_values(&[&peer.hostname]).inc_by(peer.handshakes);
    }
    loads(families, net)?;
    own_traffic(families, net)?;
    let drops = families.counter(
        "shoal_overlay_drops_total",
        "Packets the overlay engine dropped, by reason.",
        &["reason"],
    )?;
    for (reason, count) in &net.drops {
        drops.with_label_values(&[reason]).inc_by(*count);
    }
    let queries = families.counter(
        "shoal_dns_questions_total",
        "DNS queries from containers, by source of the response: the cluster, upstream resolvers, \
         the cache, or none.",
        &["answered"],
    )?;
    let others = net.forwarded + net.cached + net.refused;
    queries.with_label_values(&["cluster"]).inc_by(net.questions.saturating_sub(others));
    queries.with_label_values(&["host"]).inc_by(net.forwarded);
    queries.with_label_values(&["cache"]).inc_by(net.cached);
    queries.with_label_values(&["none"]).inc_by(net.refused);
    let in_kernel = families.counter(
        "shoal_dns_kernel_answers_total",
        "DNS queries that the kernel answered. They count as answered by the cluster, too.",
        &[],
    )?;
    in_kernel.with_label_values::<&str>(&[]).inc_by(net.answered_in_kernel);
    Ok(())
}
