//! What volume moves, standbys, backups and image transfers have in common: their rate and remaining
//! time, and how long they wait for a line that is down. Pure.
mod meter;
mod resumption;

pub use meter::{Amount, Meter, Transferred};
pub use resumption::{MAX_OUTAGE, RETENTION, Resumption};
