//! The host's table of tracked connections. When it is full, the kernel drops new connections to and
//! from the host, including those to published ports, and only its own log says so.
use std::{fs, io};

/// The count swings a little below the limit while the kernel evicts entries and drops packets.
const FULL_PERCENT: u64 = 98;

/// The table's limit, if the table is full.
pub(super) fn limit_if_full() -> Option<u64> {
    let read = || io::Result::Ok((setting("nf_conntrack_count")?, setting("nf_conntrack_max")?));
    match read() {
        Ok((count, limit)) => is_full(count, limit).then_some(limit),
        // The host has not loaded the module, so it tracks nothing.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::debug!(%error, "cannot read the size of the conntrack table");
            None
        }
    }
}

fn setting(name: &str) -> io::Result<u64> {
    let text = fs::read_to_string(format!("/proc/sys/net/netfilter/{name}"))?;
    text.trim().parse().map_err(io::Error::other)
}

/// A limit of 0 means that there is none.
fn is_full(count: u64, limit: u64) -> bool {
    limit > 0 && count * 100 >= limit * FULL_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_or_unlimited_table_is_not_full() {
        assert!(is_full(65_536, 65_536) && is_full(65_000, 65_536));
        assert!(!is_full(60_000, 65_536) && !is_full(0, 65_536));
        assert!(!is_full(1_000_000, 0));
    }
}
