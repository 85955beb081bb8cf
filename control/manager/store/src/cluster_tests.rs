//! Several stores in one process, over a simulated network that can be cut, delayed and made to
//! lose messages.
//!
//! These scenarios run on a paused clock, which stands still while a disk works. So their times do
//! not depend on the machine. Random faults are tested in `tests/raft`.

mod elections;
mod fixture;
mod formats;
mod idle;
mod lost_logs;
mod membership;
mod replication;

pub(crate) use fixture::{Cluster, addr};
