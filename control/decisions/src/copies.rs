//! One list of a volume's copies: current, old, standby, kept and snapshots.
//!
//! The leader makes the list from the state and the standbys' reports, which is enough for the status.
//! Commands that choose or delete a copy first add what the nodes' disks and the repository show.
//!
//! | module | content |
//! |---|---|
//! | `listing` | the list |
//! | `kept` | the names of content that was set aside |
//! | `ages` | measured times, and which old copies a prune has to leave |
//! | `clocks` | the order by sequence numbers, and times that a wrong clock has written |
//! | `recovery` | the copy and the steps for `volume recover` |
//! | `findings`, `advice` | what the status says |
mod advice;
mod ages;
mod clocks;
mod findings;
mod kept;
mod listing;
mod recovery;
#[cfg(test)]
mod tests;

pub(crate) use advice::{advice, during_outage, during_takeover, left_behind};
pub use ages::{Measured, add_measurements, add_snapshots, is_only_current};
pub use clocks::allow_for_wrong_clocks;
pub use findings::findings;
pub use listing::list;
pub use recovery::{RecoveryError, plan};
