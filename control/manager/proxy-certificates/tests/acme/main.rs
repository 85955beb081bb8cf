//! The certificates' task against Pebble, BIND and mocks, all on the loopback interface. A resolver
//! names a name server of its test, or the test has namespaces of its own, so the host's is never asked.
#![expect(clippy::unwrap_used, reason = "these are tests and their helpers")]

mod cluster;
mod dns;
mod host;
mod limits;
mod orders;
mod own;
mod profiles;
mod servers;
