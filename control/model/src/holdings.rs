//! What a node asks the leader about before it deletes a volume or an image, or gives a volume to a
//! standalone container.
use std::collections::{BTreeMap, BTreeSet};

/// Some of a node's volumes and images.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Holdings {
    /// Names of volumes.
    pub volumes: BTreeSet<String>,
    /// Ids and names of images.
    pub images: BTreeSet<String>,
    /// Further volumes by name, whose standing the leader fills in.
    pub standings: BTreeMap<String, VolumeStanding>,
}

/// What a volume's name means to the cluster, as seen from one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeStanding {
    /// No service has its data under this name here, and no other node has a current copy.
    Free,
    /// This service mounts the node's copy, or will when it has a task.
    Mounted(String),
    /// The node with this host name has the current copy.
    Elsewhere(String),
}

impl Holdings {
    /// Maximum number of volumes, and of images, in one request. A node sends more in several.
    pub const MAX_PER_REQUEST: usize = 2_048;
    /// Maximum number of standings in one request. Each takes a search through all services.
    pub const MAX_STANDINGS: usize = 32;
    /// Maximum length of a name, in bytes. A longer one counts as needed.
    pub const MAX_NAME: usize = 1_024;
}
