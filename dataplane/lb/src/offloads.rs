//! Tests that TCP crosses a plain path when its checksums and segmentation are left to the network card.
//!
//! ```text
//! SegmentSocket ─▶ lo ─▶ to_plain ─▶ card ─▶ the peer's shoal-plain ─▶ its SegmentSocket
//! OffloadCheck ◀─ SegmentSocket ◀─ shoal-plain ◀─ a Receipt for what was intact ─┘
//! ```
//!
//! The peer's daemon verifies the segments, because a packet socket reports whether a checksum is still
//! pending, as on a veth. By its bytes alone, such a packet looks like one that a faulty card has sent.
mod check;
mod packets;
mod socket;

pub use check::{OffloadCheck, OffloadFault, OffloadState};
pub use packets::{Arrival, Message, Receipt, Round, marker};
pub use socket::SegmentSocket;
