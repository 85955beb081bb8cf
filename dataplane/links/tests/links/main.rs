//! Links and sockets in namespaces of the tests.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]

mod firewall;
mod namespaces;
mod sockets;
