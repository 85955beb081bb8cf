//! Removes flows that are of no more use: those of ended connections, and UDP flows to ended tasks.
//! Also [renews](super::renewal) idle UDP flows of published ports.

use super::{
    FLOWS, FlowSettings, HALF_OPEN, SECOND, TABLES, TCP, UDP, open,
    renewal::{Renewals, last_packet, renewed},
    visit,
};
use crate::{LbError, kernel, maps::failed};
use aya::maps::{HashMap, Map, MapData};
use shoal_maps::{
    Flow, FlowAction, FlowKey, MAX_FLOWS, MAX_HALF_OPEN, UdpForward, UdpForwardKey,
    connection_state, id, state_flags,
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

const BPF_NOEXIST: u64 = 1;
const BPF_EXIST: u64 = 2;
/// Name of the map with the backends of unconnected UDP sockets.
pub(super) const UDP_FORWARD: &str = "UDP_FORWARD";
/// A table is crowded if more than one of this many entries is in use.
const CROWDED: usize = 2;
/// Idle timeout of an ended connection in a crowded table, ns. The time of a flow's last packet is
/// up to a second too early. Late packets of a removed connection go to the task that a new one
/// would get. That is most likely the same task, whose kernel answers.
const ENDED_TIMEOUT: u64 = 2 * SECOND;
/// Pause between two sweeps of a table of the default size, and the shortest one of any table.
const PAUSE: Duration = Duration::from_secs(10);
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// Sweeping a large table uses about this fraction (1/n) of one CPU's time.
const CPU_SHARE: u32 = 100;

/// Removes ended connections, so that the table never becomes full of them. This frees their memory,
/// and spares the programs the scan with which they make room in a full table.
#[derive(Clone, Debug)]
pub struct FlowSweeper {
    dir: PathBuf,
    settings: FlowSettings,
}

impl FlowSweeper {
    pub(crate) fn new(dir: PathBuf, settings: FlowSettings) -> FlowSweeper {
        FlowSweeper { dir, settings }
    }

    /// Removes expired entries. While a table is [crowded](CROWDED), it also removes connections
    /// that both sides have closed or one side has reset, and UDP flows that were renewed. Returns the
    /// number of removed entries. Takes about 0.1 µs for each entry of the tables.
    ///
    /// # Errors
    /// When a table cannot be read or written.
    pub fn sweep(&self) -> Result<usize, LbError> {
        let flows = sweep(&self.dir, FLOWS, self.settings.size, &self.settings)?;
        Ok(flows + sweep(&self.dir, HALF_OPEN, MAX_HALF_OPEN, &self.settings)?)
    }

    /// The pause after a sweep that `took` so long. A smaller table is full sooner, so the pause is
    /// at most proportional to the size.
    #[must_use]
    pub fn pause(&self, took: Duration) -> Duration {
        let by_size = PAUSE.mul_f64(f64::from(self.settings.size) / f64::from(MAX_FLOWS));
        by_size.clamp(MIN_PAUSE, PAUSE.max(took * CPU_SHARE))
    }

    /// Removes the UDP flows to these tasks, so that a task is chosen for their next datagrams. UDP
    /// has no end of a connection: a sender that keeps its port would keep its task. Returns the
    /// number of removed entries.
    ///
    /// # Errors
    /// When a table cannot be read or written.
    pub fn remove_udp_flows(&self, tasks: &BTreeSet<String>) -> Result<usize, LbError> {
        let tasks: BTreeSet<u64> = tasks.iter().map(|task| id(task)).collect();
        let forward = [FlowAction::MeshForward as u32, FlowAction::VipForward as u32];
        let mut removed = remove_of_sockets(&self.dir, &tasks)?;
        for name in TABLES {
            let (path, mut keys) = (self.dir.join(name), Vec::new());
            visit(&path, name, |key, flow| {
                let is_to_task = forward.contains(&flow.action) && tasks.contains(&flow.task);
                keys.extend((key.protocol == UDP && is_to_task).then_some(*key));
            })?;
            let mut map = open(&path, name)?;
            removed += keys.iter().filter(|key| map.remove(key).is_ok()).count();
        }
        Ok(removed)
    }
}

/// Removes the entries of unconnected sockets that send to these tasks.
fn remove_of_sockets(dir: &Path, tasks: &BTreeSet<u64>) -> Result<usize, LbError> {
    let (path, mut keys) = (dir.join(UDP_FORWARD), Vec::new());
    let mut each = |key: &UdpForwardKey, forward: &UdpForward| {
        keys.extend(tasks.contains(&forward.task).then_some(*key));
    };
    let read = kernel::pinned(&path).and_then(|map| kernel::entries(&map, &mut each));
    read.map_err(|source| LbError::Path { action: "read", path: path.clone(), source })?;
    let map = MapData::from_pin(path).map_err(failed("open", UDP_FORWARD))?;
    let mut map: HashMap<_, UdpForwardKey, UdpForward> =
        Map::LruHashMap(map).try_into().map_err(failed("use", UDP_FORWARD))?;
    Ok(keys.iter().filter(|key| map.remove(key).is_ok()).count())
}

fn sweep(
    dir: &Path,
    name: &'static str,
    size: u32,
    settings: &FlowSettings,
) -> Result<usize, LbError> {
    let timeouts = settings.nanoseconds();
    let path = dir.join(name);
    let now = kernel::monotonic();
    let idle = |flow: &Flow| now.saturating_sub(flow.seen);
    let limit = |key: &FlowKey, flow: &Flow| {
        timeouts[connection_state(key.protocol == TCP, flow.state_flags) as usize]
    };
    let (mut entries, mut expired, mut ended) = (0, Vec::new(), Vec::new());
    let mut renewals = Renewals::new(settings, now);
    visit(&path, name, |key, flow| {
        entries += 1;
        let over = flow.state_flags & state_flags::RESET != 0
            || flow.state_flags & state_flags::BOTH_FIN == state_flags::BOTH_FIN;
        if idle(flow) > limit(key, flow) {
            return expired.push(*key);
        }
        let is_overdue = now.saturating_sub(last_packet(key, flow)) > limit(key, flow);
        if is_overdue || over && idle(flow) > ENDED_TIMEOUT {
            ended.push(*key);
        }
        renewals.handle_entry(key, flow, limit(key, flow));
    })?;
    let due = if entries - expired.len() > size as usize / CROWDED {
        expired.append(&mut ended);
        Vec::new()
    } else {
        renewals.due(size)
    };
    if expired.is_empty() && due.is_empty() {
        return Ok(0);
    }
    let mut map = open(&path, name)?;
    if !due.is_empty() {
        tracing::debug!(table = name, entries = due.len(), "renewing idle UDP flows");
    }
    for (key, flow) in due {
        // A packet may have changed the entry. One that was removed, as for an ended task, stays so.
        if map.get(&key, 0).is_ok_and(|present| present == flow) {
            let _ = map.insert(&key, &renewed(&key, &flow, now), BPF_EXIST);
        }
    }
    let raw =
        kernel::pinned(&path).map_err(|source| LbError::Path { action: "open", path, source })?;
    let mut swept = 0;
    for key in expired {
        // Another connection may have begun with the same addresses and ports.
        let is_old = |flow: &Flow| idle(flow) > limit(&key, flow).min(ENDED_TIMEOUT);
        if !map.get(&key, 0).is_ok_and(|flow| is_old(&flow)) {
            continue;
        }
        match kernel::take(&raw, &key) {
            Ok(flow) if is_old(&flow) => swept += 1,
            // It began while this thread had no CPU. This fails if a program has a newer entry.
            Ok(flow) => drop(map.insert(&key, &flow, BPF_NOEXIST)),
            Err(_) => {}
        }
    }
    Ok(swept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_table_is_swept_more_often_and_a_large_one_less_often() {
        let pause = |size, took_ms| {
            let settings = FlowSettings { size, ..FlowSettings::default() };
            let sweeper = FlowSweeper::new(PathBuf::new(), settings);
            sweeper.pause(Duration::from_millis(took_ms)).as_millis()
        };
        assert_eq!([pause(1_024, 1), pause(8_192, 1), pause(8_192, 500)], [250, 312, 312]);
        assert_eq!([pause(MAX_FLOWS, 1), pause(MAX_FLOWS, 500)], [10_000; 2]);
        assert_eq!([pause(1 << 24, 1), pause(1 << 24, 1_600)], [10_000, 160_000]);
    }
}
