//! Remembers in which compressed form registries have a layer, so that a push does not send it
//! again.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};

use crate::digest::hex_of;
use crate::error::{ImageError, IoContext};
use crate::store::ImageStore;

/// Maximum number of blobs that are remembered for a layer. The oldest are forgotten.
const MAX_BLOBS: usize = 16;

/// A layer as a registry has it, compressed by gzip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// Digest of the compressed tar.
    pub digest: String,
    /// Its size in bytes.
    pub size: u64,
    /// The repository that has it, with its registry: `docker.io/library/busybox`.
    pub repository: String,
}

impl ImageStore {
    /// The compressed forms of a layer that registries had, the latest first. They may have removed
    /// them meanwhile.
    pub fn blobs(&self, diff_id: &str) -> Vec<Blob> {
        let Some(path) = self.blobs_path(diff_id) else { return Vec::new() };
        // The file may be empty after a power cut.
        JsonFile::new(path, OnDamage::Ignore)
            .read()
            .unwrap_or_else(|error| error.logged("a push uploads the layer again"))
            .unwrap_or_default()
    }

    /// Remembers a compressed form of a stored layer.
    pub fn add_blob(&self, diff_id: &str, blob: Blob) -> Result<(), ImageError> {
        let Some(path) = self.blobs_path(diff_id) else { return Ok(()) };
        let mut blobs = self.blobs(diff_id);
        if blobs.first() == Some(&blob) {
            return Ok(());
        }
        blobs.retain(|known| *known != blob);
        blobs.insert(0, blob);
        blobs.truncate(MAX_BLOBS);
        let json = serde_json::to_vec(&blobs).expect("texts and numbers always serialise");
        replace_file(&path, &json, Durability::ProcessEnd).at("write", &path)
    }

    fn blobs_path(&self, diff_id: &str) -> Option<PathBuf> {
        hex_of(diff_id).map(|_| self.layer_dir(diff_id).join("blobs.json"))
    }
}
