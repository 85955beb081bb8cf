//! Certificates, and the connections that they secure.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]

mod certificates;
mod cfssl;
mod common;
mod connections;
mod external;
