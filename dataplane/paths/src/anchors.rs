//! The managers to which every node keeps a path open.

use crate::{Member, PathOptions};

const ANCHORS: usize = 3;

/// Picks the anchors among a node's peers. All nodes pick the same ones, so that any two nodes have
/// a relay in common.
pub fn choose_anchors<'a>(peers: impl Iterator<Item = (Member, &'a PathOptions)>) -> Vec<Member> {
    let mut managers =
        Vec::from_iter(peers.filter(|(_, options)| !options.stream_addresses.is_empty()));
    managers.sort_by_key(|(member, options)| (!options.relays, *member));
    managers.into_iter().take(ANCHORS).map(|(member, _)| member).collect()
}
