//! Decisions without sockets or clocks. Times are given as the time since the start of the process.
pub(crate) mod admission;
pub(crate) mod choice;
pub(crate) mod headers;
pub(crate) mod passwords;
pub(crate) mod rate;
pub(crate) mod requests;
pub(crate) mod responses;
pub(crate) mod urls;
