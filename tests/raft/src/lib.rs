//! Several real stores (`control/manager/store`: openraft, redb, write-ahead log) in one process, on the
//! simulated network and time of turmoil. One number decides how many there are, which faults
//! happen and when. Clients on other hosts write and read meanwhile.
//!
//! The store's source is compiled a second time for this (`store/`). There the simulation provides
//! random numbers, time of day and disks, and bugs can be switched on. See `docs/contributing/fault-testing.md`.
//!
//! The crate spawns no tasks outside a simulation; each simulation is one thread of one process.

mod client;
mod disk;
mod entropy;
mod far;
mod faults;
mod history;
mod manager;
mod many;
mod plan;
mod run;
mod shared;
mod wire;

pub use far::FAR_SEEDS;
pub use history::{Figures, Rule, Violation};
pub use many::{alone, run_many, run_until_found, simulate_here};
pub use run::Outcome;
pub use shoal_store::bugs::Bug;
