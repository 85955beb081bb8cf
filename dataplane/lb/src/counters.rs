//! Counters of the programs.
use crate::{
    Contents, LbError,
    maps::{Maps, SHAPES, Shape, failed, missing_is_fine},
};
use shoal_maps::{
    BackendStats, DROP_REASONS, Ejection, ResponseStats, TcpKey, TcpSide, TcpStats, Traffic,
};
use std::collections::BTreeMap;

/// A reading of all counters. Tasks are keyed by their hash ([`crate::id`]).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Connections that this node's load balancer sent to each task.
    pub backends: BTreeMap<u64, BackendStats>,
    /// Packets and bytes of each local task.
    pub traffic: BTreeMap<u64, Traffic>,
    /// Ejections of backends' ports on this node, past ones included.
    pub ejections: BTreeMap<(u64, u16), Ejection>,
    /// The entries of verdicts by task, expired ones included. See [`crate::verdict_of`].
    pub verdicts: BTreeMap<u64, Ejection>,
    /// What has become of this node's TCP connections to each task.
    pub responses: BTreeMap<u64, ResponseStats>,
    /// Connections that were refused because a VIP had no backend, by the hash of the service.
    pub refusals: BTreeMap<u64, u64>,
    /// TCP measurements of connections to each task, by the side of the socket.
    pub tcp: BTreeMap<(u64, TcpSide), TcpStats>,
    /// Dropped packets by reason.
    pub drops: BTreeMap<&'static str, u64>,
    /// Used and maximum entries of each table that user space fills.
    pub tables: BTreeMap<&'static str, (u64, u64)>,
}

impl Counters {
    /// Reads them; `contents` is what the maps hold.
    pub(crate) fn read(maps: &Maps, contents: &Contents) -> Result<Counters, LbError> {
        let mut counters = Counters::default();
        let counted = contents.stats.tasks().iter();
        counters.backends = counted.map(|(index, task)| (*task, maps.stats.read(*index))).collect();
        for entry in maps.traffic.iter() {
            let (task, of_cpus) = entry.map_err(failed("read", "TRAFFIC"))?;
            counters.traffic.insert(task, sum(of_cpus.iter()));
        }
        counters.ejections = read_ejections(maps, contents)?;
        for entry in maps.ejected.iter() {
            let (key, verdict) = entry.map_err(failed("read", "EJECTIONS"))?;
            if key.is_verdict != 0 {
                counters.verdicts.insert(key.task, verdict);
            }
        }
        counters.responses = maps.responses.read_tasks()?;
        counters.refusals = maps.responses.read_refusals()?;
        for entry in maps.tcp.iter() {
            let (TcpKey { task, side, .. }, of_cpus) =
                entry.map_err(failed("read", "TCP_STATS"))?;
            let side =
                if side == TcpSide::Client as u32 { TcpSide::Client } else { TcpSide::Server };
            counters.tcp.insert((task, side), sum_tcp(of_cpus.iter()));
        }
        for (reason, label) in DROP_REASONS {
            let of_cpus =
                maps.drops.get(&(reason as u32), 0).map_err(failed("read", "DROP_COUNTS"))?;
            counters.drops.insert(label, of_cpus.iter().sum());
        }
        for Shape { name, entries: max, .. } in SHAPES {
            let used = match name {
                "ENDPOINTS" => contents.endpoints.len(),
                "CALLERS" => contents.callers.len(),
                "VIPS" => contents.vips.len(),
                "BACKENDS" => contents.backends.len(),
                "BACKEND_STATS" => contents.stats.len(),
                "PORTS" => contents.ports.len(),
                "PORT_TASKS" => contents.port_tasks.len(),
                "INGRESS_TASKS" => contents.ingress_tasks.len(),
                "SLOTS" => contents.slots.len(),
                "ALLOWED" => contents.allowed.len(),
                "NODE_ADDRESSES" => contents.node_addresses.len(),
                "EGRESS_LINKS" => contents.egress_interfaces.len(),
                "ROUTES" => contents.routes.len(),
                // Arrays are always full. The flow tables evict, and counting their entries takes
                // long.
                _ => continue,
            };
            counters.tables.insert(name, (used as u64, u64::from(max)));
        }
        Ok(counters)
    }
}

/// Removes the TCP measurements of the tasks that are not in `contents`.
pub(crate) fn forget_ended_tasks(maps: &mut Maps, contents: &Contents) -> Result<(), LbError> {
    let keys: Result<Vec<TcpKey>, _> = maps.tcp.keys().collect();
    for key in keys.map_err(failed("read", "TCP_STATS"))? {
        if contents.stats.index(key.task).is_none() && !contents.traffic.contains(&key.task) {
            missing_is_fine(maps.tcp.remove(&key)).map_err(failed("write", "TCP_STATS"))?;
        }
    }
    maps.responses.forget_ended(contents)
}

/// Reads the ejections of ports alone.
pub(crate) fn read_ejections(
    maps: &Maps,
    contents: &Contents,
) -> Result<BTreeMap<(u64, u16), Ejection>, LbError> {
    let mut ejections = BTreeMap::new();
    for entry in maps.ejected.iter() {
        let (key, ejection) = entry.map_err(failed("read", "EJECTIONS"))?;
        // Entries of removed tasks stay until they are evicted.
        if key.is_verdict == 0 && contents.stats.index(key.task).is_some() {
            ejections.insert((key.task, u16::from_be_bytes(key.port)), ejection);
        }
    }
    Ok(ejections)
}

fn sum_tcp<'a>(of_cpus: impl Iterator<Item = &'a TcpStats>) -> TcpStats {
    of_cpus.fold(TcpStats::default(), |mut sum, of_cpu| {
        for (sum, bucket) in sum.handshakes.iter_mut().zip(of_cpu.handshakes) {
            *sum = sum.wrapping_add(bucket);
        }
        sum.handshake_us = sum.handshake_us.wrapping_add(of_cpu.handshake_us);
        sum.refused = sum.refused.wrapping_add(of_cpu.refused);
        sum.unanswered = sum.unanswered.wrapping_add(of_cpu.unanswered);
        sum.retransmits = sum.retransmits.wrapping_add(of_cpu.retransmits);
        sum
    })
}

fn sum<'a>(of_cpus: impl Iterator<Item = &'a Traffic>) -> Traffic {
    of_cpus.fold(Traffic::default(), |a, b| Traffic {
        rx_packets: a.rx_packets.wrapping_add(b.rx_packets),
        rx_bytes: a.rx_bytes.wrapping_add(b.rx_bytes),
        tx_packets: a.tx_packets.wrapping_add(b.tx_packets),
        tx_bytes: a.tx_bytes.wrapping_add(b.tx_bytes),
    })
}
