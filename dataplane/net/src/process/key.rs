//! The node's private key.
use super::NetError;
use shoal_overlay::{KeyError, PrivateKey, load_or_create_key};
use std::{fs, path::Path};

/// Reads the key, or creates it. A file that is damaged, or that others can read, is put aside and
/// replaced: with each session the node sends the managers its present key, and without one no
/// container would have a network.
pub(super) fn load(path: &Path) -> Result<PrivateKey, NetError> {
    match load_or_create_key(path) {
        Err(error @ (KeyError::Format { .. } | KeyError::Exposed { .. })) => {
            let kept = path.with_extension("key.unusable");
            tracing::error!(%error, kept = %kept.display(), "the node gets a new private key");
            fs::rename(path, kept)
                .map_err(|source| NetError::File { path: path.to_owned(), source })?;
            Ok(load_or_create_key(path)?)
        }
        key => Ok(key?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_that_is_damaged_or_exposed_is_replaced_and_another_one_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("wireguard.key");
        let key = || load(&path).unwrap().public_key();
        let first = key();
        assert_eq!(key(), first);
        fs::write(&path, "").unwrap();
        let second = key();
        assert!(second != first && key() == second);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert_ne!(key(), second);
        assert!(dir.path().join("wireguard.key.unusable").exists());
    }
}
