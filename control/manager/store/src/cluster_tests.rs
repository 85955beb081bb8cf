//! Several stores in one process, over a simulated network that can be cut, delayed and made to
//! lose messages.

mod elections;
mod fixture;
mod formats;
mod lost_logs;
mod membership;
mod random_faults;
mod replication;

pub(crate) use fixture::{Cluster, LONG, addr};
