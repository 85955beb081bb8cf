//! The size with which each map starts, and when it grows.
//!
//! Even an empty hash map takes 16 bytes for each entry that it can hold, and LRU maps and arrays
//! are allocated in full. A map grows once, straight to its limit, because each replacement makes
//! the kernel verify all programs again.
use crate::Contents;

/// The small cluster tables are enough while [`largest_table`] is at most this. They hold twice as
/// much, since an update adds the new entries before it removes the old ones.
pub(crate) const SMALL_CLUSTER: u32 = 2_048;
/// Before Linux 6.16 each CPU reserves up to 128 free entries of an LRU map. With this many for
/// each CPU, a map evicts nothing until it is half full.
const LRU_ENTRIES_PER_CPU: u32 = 256;
/// Room for one CPU's burst of events ([`shoal_maps::EVENT_BURST`]).
const EVENT_BYTES_PER_CPU: u32 = 1 << 17;
const GIB: u64 = 1 << 30;

/// When a map is replaced by one of its full size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Growth {
    /// It keeps the size with which it was created.
    Never,
    /// Together with the other cluster tables, before an update that needs the room.
    WithCluster,
    /// When the daemon finds it half full.
    WithUse,
    /// In either case.
    WithClusterOrUse,
}

impl Growth {
    pub(crate) fn follows_cluster(self) -> bool {
        matches!(self, Growth::WithCluster | Growth::WithClusterOrUse)
    }

    pub(crate) fn follows_use(self) -> bool {
        matches!(self, Growth::WithUse | Growth::WithClusterOrUse)
    }
}

/// Entries of a map on one host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Size {
    pub(crate) first: u32,
    pub(crate) limit: u32,
    pub(crate) growth: Growth,
}

/// The resources of a host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Machine {
    memory_bytes: u64,
    cpus: u32,
}

impl Machine {
    /// The host on which maps are smallest.
    pub(crate) const SMALLEST: Machine = Machine { memory_bytes: 0, cpus: 1 };

    pub(crate) fn this() -> Machine {
        let info = rustix::system::sysinfo();
        let online = aya::util::online_cpus().map_or(1, |cpus| cpus.len());
        Machine { memory_bytes: info.totalram * u64::from(info.mem_unit), cpus: online as u32 }
    }

    /// The size of a map that the programs declare with `max` entries.
    pub(crate) fn size(self, name: &str, max: u32) -> Size {
        let fixed = |entries| Size { first: entries, limit: entries, growth: Growth::Never };
        let growing = |first, growth| Size { first, limit: max, growth };
        let lru = |entries: u32| {
            let first = entries.max(self.cpus * LRU_ENTRIES_PER_CPU).min(max);
            Size { first, limit: self.scaled(max).max(first), growth: Growth::WithUse }
        };
        match name {
            "ALLOWED" | "BACKEND_STATS" | "BACKENDS" | "CALLERS" | "FLOATING_ADDRESSES"
            | "INGRESS_TASKS" | "MEMBERS" | "PORT_TASKS" | "PORTS" | "REFUSALS" | "SLOTS"
            | "STATIONS" | "TRAFFIC" | "VIPS" => growing(2 * SMALL_CLUSTER, Growth::WithCluster),
            // A task has an entry for each side of its connections.
            "TCP_STATS" => growing(4 * SMALL_CLUSTER, Growth::WithCluster),
            // A task has an entry for each port that this node calls.
            "RESPONSES" => growing(4 * SMALL_CLUSTER, Growth::WithCluster),
            // These also have entries that are no part of `Contents`.
            "ENDPOINTS" | "PLAIN_OWNERS" => growing(4 * SMALL_CLUSTER, Growth::WithClusterOrUse),
            "SEEN" => growing(16_384, Growth::WithUse),
            "AFFINITIES" | "EXPECTED_REPLY" | "UDP_FORWARD" | "UDP_REVERSE" => lru(4_096),
            "EJECTIONS" | "FRAGMENTS" | "GROUP_RATES" | "MACS" | "ROUND_ROBIN" => lru(1_024),
            "LAST_WAKES" | "WAITING" => lru(1_024),
            // `shoal net` cannot open the first two again, and indexes of the others are hashes.
            "ANSWERS" | "RESOLVED" | "ATTEMPTS" => fixed(self.scaled(max)),
            "SOCKET_CACHE" => fixed(self.by_cpus(2_048, max)),
            "EVENTS" => fixed(self.by_cpus(EVENT_BYTES_PER_CPU, max)),
            _ => fixed(max),
        }
    }

    /// Reduces a limit on a host with little memory.
    fn scaled(self, limit: u32) -> u32 {
        match self.memory_bytes.div_ceil(GIB) {
            ..=1 => limit / 4,
            2 => limit / 2,
            _ => limit,
        }
    }

    fn by_cpus(self, each: u32, max: u32) -> u32 {
        self.cpus.max(2).next_power_of_two().saturating_mul(each).min(max)
    }
}

/// Entries of the fullest table that grows with the cluster.
pub(crate) fn largest_table(contents: &Contents) -> usize {
    let lengths = [
        contents.allowed.len(),
        contents.backends.len(),
        contents.callers.len(),
        contents.endpoints.len(),
        contents.ingress_tasks.len(),
        contents.port_tasks.len(),
        contents.ports.len(),
        contents.segments.members.len(),
        contents.segments.stations.len(),
        contents.slots.len(),
        contents.stats.len(),
        contents.traffic.len(),
        contents.vips.len(),
    ];
    lengths.into_iter().max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maps::SHAPES;

    #[test]
    fn the_limit_of_a_cache_follows_the_memory_of_the_host() {
        let limits = [480, 1_950, 3_900].map(|mib: u64| {
            Machine { memory_bytes: mib << 20, cpus: 1 }.size("AFFINITIES", 65_536).limit
        });
        assert_eq!(limits, [16_384, 32_768, 65_536]);
    }

    #[test]
    fn no_map_starts_above_its_limit_with_any_number_of_cpus() {
        for cpus in [1, 3, 96, 4_096] {
            let machine = Machine { memory_bytes: GIB, cpus };
            for shape in SHAPES {
                let size = machine.size(shape.name, shape.entries);
                assert!(size.first <= size.limit && size.limit <= shape.entries, "{}", shape.name);
            }
        }
    }
}
