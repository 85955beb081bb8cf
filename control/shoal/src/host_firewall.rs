//! The default of `--host-firewall`. An upgrade must not close ports that were open, so it is on only
//! in a data directory that began with it.
use shoal_network::HostFirewall;
use std::{fs::File, path::Path};

/// An empty file in such a data directory.
const MARK: &str = "host-firewall";
/// Every daemon that has run has left this directory.
const USED: &str = "images";

/// The setting. Call it before anything else is stored in a new data directory.
pub(crate) fn setting(chosen: Option<bool>, data_root: &Path) -> HostFirewall {
    let is_new = !data_root.join(USED).exists();
    let mark =
        || File::create(data_root.join(MARK)).and_then(|_| File::open(data_root)?.sync_all());
    if is_new && let Err(error) = mark() {
        tracing::warn!(%error, "cannot note that this installation is a new one");
    }
    match chosen {
        Some(true) => HostFirewall::On,
        Some(false) => HostFirewall::Off,
        None if is_new || data_root.join(MARK).exists() => HostFirewall::On,
        None => HostFirewall::NotChosen,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_new_installation_asks_the_firewall_unbidden() {
        let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        assert_eq!(setting(Some(false), new.path()), HostFirewall::Off);
        for root in [&new, &old] {
            fs::create_dir(root.path().join(USED)).unwrap();
        }
        assert_eq!(setting(None, new.path()), HostFirewall::On);
        assert_eq!(setting(Some(true), old.path()), HostFirewall::On);
        assert_eq!(setting(None, old.path()), HostFirewall::NotChosen);
    }
}
