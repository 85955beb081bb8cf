//! Sites: groups of nodes with short round trips to each other. The leader measures them.
use crate::{Node, key::IdKey};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fmt,
    time::Duration,
};

/// Round trips within one site are no longer than this.
pub const SAME_SITE: Duration = Duration::from_millis(5);

/// The number of sites. Each has a node that is a peer of all others. Nodes elsewhere get no site.
pub const MAX_SITES: u8 = 16;

/// The number of a site, from 1. A site keeps it while it has nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SiteId(pub u8);

impl fmt::Display for SiteId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// Where a node is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeSite {
    /// Its site.
    pub id: SiteId,
    /// Whether it is the site's **landmark**, from which the other nodes are measured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_landmark: bool,
    /// For a landmark: how far the sites with lower numbers are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub distances: Vec<SiteDistance>,
}

/// The round trip to another site.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SiteDistance {
    /// The other site.
    pub site: SiteId,
    /// Milliseconds.
    pub round_trip_ms: u32,
}

impl NodeSite {
    /// An ordinary node of this site.
    pub fn member(id: SiteId) -> NodeSite {
        NodeSite { id, is_landmark: false, distances: Vec::new() }
    }

    /// The landmark of this site, without distances.
    pub fn landmark(id: SiteId) -> NodeSite {
        NodeSite { is_landmark: true, ..NodeSite::member(id) }
    }
}

impl SiteDistance {
    /// The round trip.
    pub fn round_trip(self) -> Duration {
        Duration::from_millis(self.round_trip_ms.into())
    }
}

/// The sites of the stored nodes. It is empty on one LAN.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Sites {
    of_node: BTreeMap<IdKey, SiteId>,
    sizes: BTreeMap<SiteId, usize>,
    /// By node id.
    landmarks: BTreeMap<String, NodeSite>,
}

impl Sites {
    /// Whether there are at least two, so that distance matters.
    pub fn are_several(&self) -> bool {
        self.sizes.len() > 1
    }

    /// The sites that have nodes.
    pub fn ids(&self) -> BTreeSet<SiteId> {
        self.sizes.keys().copied().collect()
    }

    /// The site of the node with this id.
    pub fn of_node(&self, node: &IdKey) -> Option<SiteId> {
        self.of_node.get(node).copied()
    }

    /// The ids of the landmarks, with their sites.
    pub fn landmarks(&self) -> impl Iterator<Item = (&String, &NodeSite)> {
        self.landmarks.iter()
    }

    /// The round trip between two different sites, if it has been measured.
    pub fn round_trip(&self, one: SiteId, other: SiteId) -> Option<Duration> {
        let higher = self.landmarks.values().find(|site| site.id == one.max(other))?;
        let distance = higher.distances.iter().find(|distance| distance.site == one.min(other))?;
        Some(distance.round_trip())
    }

    pub(crate) fn update_node(&mut self, old: Option<&Node>, new: Option<&Node>) {
        if let Some(node) = old
            && let Some(site) = &node.site
        {
            self.of_node.remove(&IdKey::from(&node.id));
            self.landmarks.remove(&node.id);
            if let Entry::Occupied(mut size) = self.sizes.entry(site.id) {
                *size.get_mut() -= 1;
                if *size.get() == 0 {
                    size.remove();
                }
            }
        }
        if let Some(node) = new
            && let Some(site) = &node.site
        {
            self.of_node.insert(IdKey::from(&node.id), site.id);
            *self.sizes.entry(site.id).or_default() += 1;
            if site.is_landmark {
                self.landmarks.insert(node.id.clone(), site.clone());
            }
        }
    }
}
