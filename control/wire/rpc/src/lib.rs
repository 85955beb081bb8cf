//! Contains the gRPC messages and services between nodes, generated from `proto/shoal.proto`.
//! Managers and nodes use it on both ends of each call. It must not change in a way that nodes of
//! the previous release cannot read.
#![allow(missing_docs, reason = "generated types, documented in shoal.proto")]
#![allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    unreachable_pub,
    unused_qualifications,
    reason = "generated code"
)]

// `tests/generated.rs` writes it.
include!("../proto/shoal.v1.rs");

/// Longest [`TrafficReport`], bytes. It has room for the figures of some 10,000 tasks.
pub const MAX_TRAFFIC_REPORT: usize = 2 << 20;

/// Most silent peers in a [`Heartbeat`]. With more, the fault is probably the sender's own.
pub const MAX_SILENT_PEERS: usize = 64;

/// A longer round trip of a [`Heartbeat`] shows a queue. No distance on the internet takes this long.
pub const SLOW_ROUND_TRIP: std::time::Duration = std::time::Duration::from_millis(400);
