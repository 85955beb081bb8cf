//! Decisions without sockets or clocks. Times are given as the time since the start of the process.
pub(crate) mod admission;
pub(crate) mod bans;
pub(crate) mod choice;
pub(crate) mod common;
pub(crate) mod grpc;
pub(crate) mod headers;
pub(crate) mod idleness;
pub(crate) mod notices;
pub(crate) mod overload;
pub(crate) mod passwords;
pub(crate) mod preview;
pub(crate) mod proxy_protocol;
pub(crate) mod rate;
pub(crate) mod requests;
pub(crate) mod responses;
pub(crate) mod retries;
pub(crate) mod spelling;
pub(crate) mod standing;
pub(crate) mod targets;
pub(crate) mod trace;
pub(crate) mod urls;

#[cfg(test)]
mod cases;
#[cfg(test)]
mod simulation;
