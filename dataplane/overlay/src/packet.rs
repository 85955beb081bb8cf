//! IP packets as bytes: segmentation, merging, checksums, headers. No sockets, no threads.

pub(crate) mod checksum;
pub(crate) mod coalesce;
pub(crate) mod ecn;
pub(crate) mod geneve;
pub(crate) mod icmp_error;
pub(crate) mod label;
pub(crate) mod mss;
pub(crate) mod omitted;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod segment;
pub(crate) mod vnet;
