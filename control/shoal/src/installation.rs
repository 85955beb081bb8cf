//! Defaults that hold only in a data directory that began with them: an upgrade must neither close
//! ports that were open, nor delete logs. Ask before anything else is stored in a new one.
use shoal_network::HostFirewall;
use std::{fs::File, path::Path};

/// Every daemon that has run has left this directory.
const USED: &str = "images";

/// The setting of `--host-firewall`.
pub(crate) fn host_firewall(chosen: Option<bool>, data_root: &Path) -> HostFirewall {
    match (chosen, began_with("host-firewall", data_root)) {
        (Some(true), _) | (None, true) => HostFirewall::On,
        (Some(false), _) => HostFirewall::Off,
        (None, false) => HostFirewall::NotChosen,
    }
}

/// Whether logs of `json-file` are rotated without an option.
pub(crate) fn rotates_logs(data_root: &Path) -> bool {
    began_with("rotate-logs", data_root)
}

/// `mark` is the name of an empty file in such a data directory.
fn began_with(mark: &str, data_root: &Path) -> bool {
    let (is_new, mark) = (!data_root.join(USED).exists(), data_root.join(mark));
    if is_new
        && let Err(error) = File::create(&mark).and_then(|_| File::open(data_root)?.sync_all())
    {
        tracing::warn!(%error, "cannot record that this is a new installation");
    }
    is_new || mark.exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_new_installation_asks_the_firewall_unbidden() {
        let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        assert_eq!(host_firewall(Some(false), new.path()), HostFirewall::Off);
        for root in [&new, &old] {
            fs::create_dir(root.path().join(USED)).unwrap();
        }
        assert_eq!(host_firewall(None, new.path()), HostFirewall::On);
        assert_eq!(host_firewall(Some(true), old.path()), HostFirewall::On);
        assert_eq!(host_firewall(None, old.path()), HostFirewall::NotChosen);
    }
}
