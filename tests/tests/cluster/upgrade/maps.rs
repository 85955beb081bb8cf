//! The kernel memory that an upgrade frees.

use anyhow::ensure;
use aya::maps::{MapInfo, MapType};
use shoal_tests::{Cluster, patiently, wait_for};
use std::fs;

/// In a small cluster, only `HALF_OPEN` is preallocated with this many entries.
const LARGE: u32 = 65_536;

/// Returns the ids of the nodes' large preallocated maps.
pub(super) fn large(cluster: &Cluster) -> anyhow::Result<Vec<u32>> {
    let mut ids = Vec::new();
    for node in cluster.nodes() {
        let pins = fs::read_dir(node.bpf_root())?.flatten().map(|pin| pin.path());
        for layout in pins.filter(|pin| pin.is_dir()) {
            for name in ["FLOWS", "UDP_FORWARD", "AFFINITIES", "EJECTIONS"] {
                let map = MapInfo::from_pin(layout.join(name))?;
                if map.map_type()? == MapType::LruHash && map.max_entries() >= LARGE {
                    ids.push(map.id());
                }
            }
        }
    }
    Ok(ids)
}

/// Waits until no pin, program or process holds any of these maps.
pub(super) fn wait_until_freed(ids: &[u32]) -> anyhow::Result<()> {
    wait_for("the kernel to free the earlier version's maps", patiently(), || {
        let left = Vec::from_iter(ids.iter().filter_map(|id| MapInfo::from_id(*id).ok()));
        ensure!(left.is_empty(), "{:?}", Vec::from_iter(left.iter().map(MapInfo::name_as_str)));
        Ok(())
    })
}
