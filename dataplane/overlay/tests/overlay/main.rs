//! Engines in network namespaces, with each other and with other programs. Needs root.
//!
//! `cargo xtask vm` runs the module `kernel` on a kernel that has WireGuard.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod capture;
mod cookies;
mod deleted_device;
mod detours;
mod engines;
mod full_line;
mod handover;
mod impaired_network;
mod interop;
mod kernel;
mod lane;
mod noise;
mod paths;
mod support;
mod tunnel;
mod workers;
