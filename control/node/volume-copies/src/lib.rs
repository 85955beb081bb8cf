//! Copies a node's volumes to other nodes and to and from archives. The API server, standbys and
//! backups call it, and the leader sends it orders over gRPC. It must not decide which copy is
//! current.
//!
//! The leader directs a move (`leader/moves.rs` in the manager). It has the source offer the volume to
//! the target, and orders the target to fetch it pass by pass.
//!
//! Each side of a move has a blocking thread, which ends with its caller's stream. The daemon runs
//! [`Transfers::clean_up`].

mod backup;
mod contents;
mod own_copies;
mod service;
mod source;
mod target;
mod writers;

pub use backup::{
    BackupError, Capture, Moment, capture, convert, install, is_frozen_for_backup, restore,
    thaw_all, try_restore,
};
pub use contents::{content_id, note_round};
pub use own_copies::own_copies;
pub use service::{Member, Transfers};
pub use source::{Description, HEARTBEAT, MAX_INVENTORY, refused};
pub use target::INVENTORY_PART;
pub use writers::writers;
