//! Keeps the queue of a full line in the overlay's engine instead of the modem. Pure.
//!
//! ```text
//!  sent bytes ─▶ cadence ─▶ probe ┄┄ reply ─▶ meter ─ queue, delivered rate ─▶ controller
//!                                                                                 │ rate
//!  packet ─▶ queue: control, ordinary, bulk ─▶ flows in turn ─▶ CoDel ─▶ bucket ◀─┘
//! ```
//!
//! A path is shaped only while its probes show a queue that shrinks when this node sends less.

mod bucket;
mod cadence;
mod codel;
mod controller;
mod flows;
mod meter;
mod path;
mod queue;
mod shaper;
#[cfg(test)]
mod tests;
mod yielding;

pub use cadence::Cadence;
pub use meter::Reply;
pub use path::Load;
pub use queue::{Class, Packet};
pub use shaper::{Probe, Shaper};

/// A peer is distant if no round trip is shorter. Other paths are never shaped.
pub const DISTANT: std::time::Duration = std::time::Duration::from_millis(5);
/// Bytes that a line carries with each packet: the IPv4, UDP and WireGuard headers, and the tag.
pub const OVERHEAD: usize = 60;
/// Bytes of a long packet on the line.
const FULL_PACKET: f64 = 1_500.0;
