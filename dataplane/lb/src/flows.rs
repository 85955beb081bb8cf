//! The connection table: size, timeouts, usage.
//!
//! The table is pinned, so that connections outlive the daemon. [`moving`] changes its size.
mod former;
mod listing;
mod moving;
mod renewal;
mod sweeper;

pub(crate) use former::{add_interfaces, share};
pub use listing::{FlowKind, TrackedFlow};
pub(crate) use listing::{datagram_vips, tracked};
pub(crate) use moving::{Step, provide};
pub use sweeper::FlowSweeper;

use crate::{LbError, kernel, maps::failed};
use aya::maps::{HashMap, Map, MapData};
use shoal_maps::{
    Address, CONNECTION_STATES, ConnectionState, Flow, FlowAction, FlowKey, MAX_FLOWS,
    MAX_HALF_OPEN, connection_state,
};
use std::{collections::BTreeMap, path::Path, str::FromStr};

/// Names of the maps.
const FLOWS: &str = "FLOWS";
const HALF_OPEN: &str = "HALF_OPEN";
/// The order in which to read both. The programs move flows from the first to the second, so that
/// a reader would miss some in the other order.
const TABLES: [&str; 2] = [HALF_OPEN, FLOWS];
/// Smallest table: eviction compares entries in groups, and needs many of them.
const MIN_FLOWS: u32 = 1_024;
/// Largest table: with keys and the kernel's overhead, about 2.5 GiB.
const MAX_MAX_FLOWS: u32 = 1 << 24;
pub(crate) const TCP: u8 = 6;
const UDP: u8 = 17;
const SECOND: u64 = 1_000_000_000;

/// Settings of the connection table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FlowSettings {
    /// Number of entries; most connections take two.
    pub size: u32,
    /// Idle timeouts, in seconds, that differ from the defaults ([`CONNECTION_STATES`]).
    pub timeouts: Vec<FlowTimeout>,
}

impl Default for FlowSettings {
    fn default() -> FlowSettings {
        FlowSettings { size: MAX_FLOWS, timeouts: Vec::new() }
    }
}

impl FlowSettings {
    /// Timeouts of all states, ns, in the order of [`CONNECTION_STATES`].
    fn nanoseconds(&self) -> [u64; CONNECTION_STATES.len()] {
        let mut all = CONNECTION_STATES.map(|(.., seconds)| u64::from(seconds) * SECOND);
        for timeout in &self.timeouts {
            all[timeout.state as usize] = u64::from(timeout.seconds) * SECOND;
        }
        all
    }
}

/// An idle timeout, written `STATE=SECONDS`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FlowTimeout {
    /// State of the connection.
    pub state: ConnectionState,
    /// Seconds, at least one.
    pub seconds: u32,
}

impl FromStr for FlowTimeout {
    type Err = String;

    fn from_str(text: &str) -> Result<FlowTimeout, String> {
        let Some((name, seconds)) = text.split_once('=') else {
            return Err("write STATE=SECONDS, such as established=432000".into());
        };
        let Some((state, ..)) = CONNECTION_STATES.into_iter().find(|(_, known, _)| *known == name)
        else {
            let known: Vec<_> = CONNECTION_STATES.iter().map(|(_, name, _)| *name).collect();
            return Err(format!("no state {name:?}; there are {}", known.join(", ")));
        };
        match seconds.parse() {
            Ok(seconds) if seconds > 0 => Ok(FlowTimeout { state, seconds }),
            _ => Err(format!("{seconds:?} is not a number of seconds from 1 to {}", u32::MAX)),
        }
    }
}

/// Parses a flag's size of the connection table.
///
/// # Errors
/// A message for the user, when it is no number or out of bounds.
pub fn parse_flows(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(size) if (MIN_FLOWS..=MAX_MAX_FLOWS).contains(&size) => Ok(size),
        _ => {
            Err(format!("{text:?} is not a number of entries from {MIN_FLOWS} to {MAX_MAX_FLOWS}"))
        }
    }
}

/// Removes all entries, open connections included.
pub(crate) fn clear(dir: &Path) -> Result<(), LbError> {
    for name in TABLES {
        let path = dir.join(name);
        let mut keys: Vec<FlowKey> = Vec::new();
        visit(&path, name, |key, _| keys.push(*key))?;
        let mut map = open(&path, name)?;
        for key in keys {
            // Fails only if the kernel has evicted the entry meanwhile.
            let _ = map.remove(&key);
        }
    }
    Ok(())
}

/// The flows by which containers' packets leave the cluster, of the tasks that `wanted` selects.
pub(crate) fn masqueraded(
    dir: &Path,
    wanted: impl Fn(u64) -> bool,
) -> Result<Vec<(FlowKey, Flow)>, LbError> {
    let mut found = Vec::new();
    visit(&dir.join(FLOWS), FLOWS, |key, flow| {
        if flow.action == FlowAction::Masquerade as u32 && wanted(flow.task) {
            found.push((*key, *flow));
        }
    })?;
    Ok(found)
}

/// Removes flows with their opposite directions.
pub(crate) fn end(dir: &Path, flows: impl Iterator<Item = (FlowKey, Flow)>) -> Result<(), LbError> {
    let mut flows = flows.peekable();
    if flows.peek().is_none() {
        return Ok(());
    }
    let mut map = open(&dir.join(FLOWS), FLOWS)?;
    for (key, flow) in flows {
        let mut answers = FlowKey::default();
        let has_answers = shoal_maps::reverse_key(&key, &flow, &mut answers);
        crate::maps::put(&mut map, FLOWS, key, None)?;
        // If the port has gone to another flow, that is not touched.
        if has_answers && map.get(&answers, 0).is_ok_and(|other| other.task == flow.task) {
            crate::maps::put(&mut map, FLOWS, answers, None)?;
        }
    }
    Ok(())
}

/// Opens a pinned table for changes.
fn open(path: &Path, name: &'static str) -> Result<HashMap<MapData, FlowKey, Flow>, LbError> {
    let map = MapData::from_pin(path).map_err(failed("open", name))?;
    Map::HashMap(map).try_into().map_err(failed("use", name))
}

/// Usage of the connection table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FlowUsage {
    /// Connections by state.
    pub connections: BTreeMap<&'static str, u64>,
    /// Used and maximum entries of each map.
    pub tables: BTreeMap<&'static str, (u64, u64)>,
    /// Open connections from published ports of this node, by task.
    pub published: BTreeMap<u64, u64>,
}

/// Writes the timeouts for the programs.
pub(crate) fn set_timeouts(ebpf: &mut aya::Ebpf, settings: &FlowSettings) -> Result<(), LbError> {
    let name = "FLOW_TIMEOUTS";
    let map = ebpf.map_mut(name).ok_or(LbError::Missing { kind: "map", name })?;
    let mut map: aya::maps::Array<_, u64> = map.try_into().map_err(failed("use", name))?;
    for (index, timeout) in (0..).zip(settings.nanoseconds()) {
        map.set(index, &timeout, 0).map_err(failed("write", name))?;
    }
    Ok(())
}

/// Reads the usage of the tables. Takes about 0.1 µs for each entry.
pub(crate) fn usage(dir: &Path, settings: &FlowSettings) -> Result<FlowUsage, LbError> {
    let timeouts = settings.nanoseconds();
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let now = time.tv_sec as u64 * SECOND + time.tv_nsec as u64;
    let mut found = FlowUsage {
        connections: CONNECTION_STATES.iter().map(|(_, name, _)| (*name, 0)).collect(),
        ..FlowUsage::default()
    };
    for (name, max) in [(FLOWS, settings.size), (HALF_OPEN, MAX_HALF_OPEN)] {
        let mut entries = 0;
        visit(&dir.join(name), name, |key, flow| {
            let state = connection_state(key.protocol == TCP, flow.state_flags);
            let (_, label, _) = CONNECTION_STATES[state as usize];
            let is_recent = |time| now.saturating_sub(time) <= timeouts[state as usize];
            entries += u64::from(is_recent(flow.seen));
            // A renewed flow takes an entry, but is no open connection.
            if is_recent(renewal::last_packet(key, flow)) {
                *found.connections.entry(label).or_default() +=
                    u64::from(counts_as_connection(flow));
                if flow.action == FlowAction::MeshForward as u32 && is_open(state) {
                    *found.published.entry(flow.task).or_default() += 1;
                }
            }
        })?;
        found.tables.insert(name, (entries, u64::from(max)));
    }
    Ok(found)
}

/// Whether data can still arrive on a connection.
fn is_open(state: ConnectionState) -> bool {
    use ConnectionState as S;
    matches!(state, S::Established | S::FinWait | S::CloseWait | S::Udp | S::UdpStream)
}

/// Whether this entry counts as its connection. Where a connection has two entries, only that of
/// the client's packets does. If the client came in by another node, the task's node has only the
/// entry of the answers, and that one counts.
fn counts_as_connection(flow: &Flow) -> bool {
    const REPLY: u32 = FlowAction::MeshReply as u32;
    const RETURN: u32 = FlowAction::MeshReturn as u32;
    const VIP_REPLY: u32 = FlowAction::VipReply as u32;
    match flow.action {
        REPLY => flow.node != Address::NONE,
        RETURN | VIP_REPLY => false,
        _ => true,
    }
}

/// Calls a function for every entry of a pinned table.
fn visit(
    path: &Path,
    name: &'static str,
    mut each: impl FnMut(&FlowKey, &Flow),
) -> Result<(), LbError> {
    let failed = |e| LbError::Path { action: "read", path: path.into(), source: e };
    let map = kernel::pinned(path).map_err(failed)?;
    tracing::trace!(name, "reading a table");
    kernel::entries(&map, &mut each).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_read_as_linux_names_it() {
        let read = "established=3600".parse();
        let expected = FlowTimeout { state: ConnectionState::Established, seconds: 3_600 };
        assert_eq!(read, Ok(expected));
        let settings = FlowSettings { timeouts: vec![expected], ..FlowSettings::default() };
        let all = settings.nanoseconds();
        assert_eq!((all[0], all[1]), (3_600 * SECOND, 120 * SECOND));
    }

    #[test]
    fn a_wrong_timeout_is_refused_with_the_valid_form() {
        for (wrong, remedy) in [
            ("3600", "write STATE=SECONDS"),
            ("syn=3", "syn_sent, syn_recv"),
            ("udp=0", "from 1 to"),
            ("udp=1h", "\"1h\" is not a number of seconds"),
        ] {
            let refused = wrong.parse::<FlowTimeout>().expect_err(wrong);
            assert!(refused.contains(remedy), "{refused}");
        }
    }

    #[test]
    fn a_table_size_has_bounds() {
        assert_eq!(parse_flows("1048576"), Ok(1 << 20));
        for wrong in ["0", "1023", "16777217", "many"] {
            assert!(parse_flows(wrong).is_err(), "{wrong}");
        }
    }
}
