//! Makes TCP use CUBIC, Linux's default, whatever this machine's setting is.
//!
//! `iperf3 -C` is too late for that. A connection that has begun with BBR goes on pacing its packets,
//! and in a virtual machine the timer for it costs a fifth of the throughput. A route's setting
//! applies from the start, and needs no permission from the host as the kernel setting does.

use shoal_tests::Outcome;
use std::process::Command;

/// Changes the routes in the network namespace of a process.
pub(crate) fn use_cubic(pid: u32) -> anyhow::Result<()> {
    for family in ["-4", "-6"] {
        let ip = |arguments: &str| {
            let mut command = Command::new("nsenter");
            command.args(["--target", &pid.to_string(), "--net", "--", "ip", family, "route"]);
            Outcome::of(command.args(arguments.split_whitespace()))?.ok()
        };
        // Devices share the prefix of link-local addresses, so its route cannot be named.
        for route in ip("show")?.lines().filter(|route| !route.starts_with("fe80:")) {
            ip(&format!("change {route} congctl cubic"))?;
        }
    }
    Ok(())
}
