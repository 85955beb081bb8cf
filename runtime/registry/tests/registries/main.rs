//! Pulls and pushes, with a real registry and with faulty ones.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]

mod common;
mod faults;
mod lookups;
mod mock;
mod real;
