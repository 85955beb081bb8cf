//! Finds nodes that already have a task's volumes. This is a preference, for volumes that tie no
//! task to a node: a cache is better used again.
use super::node_entries::NodeEntries;
use std::collections::BTreeMap;

/// Nodes by volume.
#[derive(Default)]
pub(crate) struct VolumeHolders<'a>(Option<BTreeMap<&'a str, Vec<u32>>>);

impl<'a> VolumeHolders<'a> {
    /// Nodes with some of these volumes, and the number on each. The first call reads the volumes
    /// of all nodes.
    pub(crate) fn of(
        &mut self,
        volumes: &[String],
        entries: &NodeEntries<'a>,
    ) -> BTreeMap<u32, usize> {
        let by_name = self.0.get_or_insert_with(|| {
            let mut by_name: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
            for node_index in entries.all() {
                let (node, _) = entries.get(node_index);
                for volume in node.description.iter().flat_map(|d| &d.volumes) {
                    by_name.entry(volume).or_default().push(node_index);
                }
            }
            by_name
        });
        let mut counts = BTreeMap::new();
        for node_index in volumes.iter().filter_map(|name| by_name.get(&**name)).flatten() {
            *counts.entry(*node_index).or_default() += 1;
        }
        counts
    }
}
