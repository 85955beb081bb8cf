//! What a node asks the leader about before a prune.
use std::collections::BTreeSet;

/// Some of a node's volumes and images.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Holdings {
    /// Names of volumes.
    pub volumes: BTreeSet<String>,
    /// Ids and names of images.
    pub images: BTreeSet<String>,
}

impl Holdings {
    /// Maximum number of volumes, and of images, in one request. A node sends more in several.
    pub const MAX_PER_REQUEST: usize = 2_048;
    /// Maximum length of a name, in bytes. A longer one counts as needed.
    pub const MAX_NAME: usize = 1_024;
}
