//! Copies a directory that is being written, in passes that send only what has changed.
//!
//! A [`Sender`] remembers the digests of what it has sent. Each pass gives batches of steps, which a
//! [`Receiver`] carries out in their order, on this host or another. After a pass during which nothing
//! was written, the copy is exact: content, owners, modes, times, links, holes and extended
//! attributes. After a break, the receiver's [`inventory`] tells a new sender what it has. A
//! [`Replica`] keeps a copy exact at all times, and a [`Salvage`] has what arrived of its interrupted
//! rounds.
//!
//! Everything here blocks. Neither side follows a symbolic link or leaves its directory, whatever a
//! container does to the original and whatever the other side sends.

mod attributes;
mod index;
mod receiver;
mod replica;
mod salvage;
mod sender;
mod spool;
mod step;
#[cfg(test)]
mod tests;
mod tree;

pub use index::{Digests, inventory};
pub use receiver::{Progress, Receiver, check_room};
pub use replica::{Intake, Replica};
pub use salvage::{Salvage, Salvaged};
pub use sender::{Clones, Pass, Sender};
pub use spool::Spool;
pub use step::reached;
pub use tree::disk_usage;
