//! Makes CUBIC the default of a network namespace, as on Debian. A route's option would not do: it
//! hides whether Shoal changes the algorithm.

use anyhow::Context as _;
use shoal_tests::Host;
use std::fs;

const DEFAULT: &str = "/proc/sys/net/ipv4/tcp_congestion_control";
const ALLOWED: &str = "/proc/sys/net/ipv4/tcp_allowed_congestion_control";
/// The same for a service's containers.
pub(super) const OPTION: &str = "--sysctl net.ipv4.tcp_congestion_control=cubic";

/// A namespace can only choose an algorithm that the machine allows. Dropping this value restores the
/// machine's list.
pub(super) struct Allowed {
    before: String,
}

impl Allowed {
    pub(super) fn new() -> anyhow::Result<Allowed> {
        let before = fs::read_to_string(ALLOWED)?;
        fs::write(ALLOWED, format!("{} cubic", before.trim())).context("cannot allow CUBIC")?;
        Ok(Allowed { before })
    }
}

impl Drop for Allowed {
    fn drop(&mut self) {
        if let Err(error) = fs::write(ALLOWED, self.before.trim()) {
            eprintln!("{ALLOWED} is not restored: {error}");
        }
    }
}

pub(super) fn make_default(host: &Host) -> anyhow::Result<()> {
    Ok(host.in_network(|| fs::write(DEFAULT, "cubic"))??)
}
