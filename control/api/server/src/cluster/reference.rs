//! Chooses among the containers that several nodes have found for one reference. Pure.
use serde_json::Value;

/// How a reference names a container. As on one node, an earlier variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Match {
    Id,
    Name,
    IdPrefix,
}

impl Match {
    /// `found` is a node's inspection of the reference.
    pub(super) fn of(reference: &str, found: &Value) -> Match {
        let name = found["Name"].as_str().unwrap_or_default();
        if found["Id"] == reference {
            Match::Id
        } else if name.trim_start_matches('/') == reference {
            Match::Name
        } else {
            Match::IdPrefix
        }
    }
}
