//! Finds the best working path to each other node, and decides which datagrams this node relays.
//! The overlay engine calls it with datagrams and the time, and carries out its commands. It must not
//! use a socket or a clock, and it never sees a session's keys.
#![forbid(unsafe_code)]

mod anchors;
mod budget;
mod demand;
mod finder;
mod frame;
mod key;
mod message;
mod path;
mod peer;
mod rate_limit;
mod replay;
mod search;

pub use anchors::choose_anchors;
pub use budget::{Budget, Priority};
pub use finder::{Command, Finder, LocalNode, Rejection, Verdict};
pub use frame::{FRAME_HEADER, FrameHeader};
pub use key::PairKey;
pub use path::{Hop, Link, Member, Obstacle, Path, PathKind, PathStatus, Route, StreamId};
pub use peer::{PathOptions, PeerConfig};

/// Whether a datagram is for the [`Finder`]. WireGuard's messages begin with a byte from 1 to 4.
pub fn is_for_finder(datagram: &[u8]) -> bool {
    matches!(datagram.first(), Some(&(message::TYPE | frame::TO_RELAY | frame::FROM_RELAY)))
}
