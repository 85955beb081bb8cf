//! Local volumes and those of plugins.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]

mod local;
mod plugins;
mod rclone;
