//! Adds images to the store. Layers arrive in any order and several at once, and each is unpacked
//! while it arrives. No lock is held meanwhile, so other operations do not wait.

use parking_lot::Mutex;
use std::fs;
use std::io::{self, Read};
use std::ops::Deref;
use std::path::Path;

use shoal_common::{Durability, replace_file};
use tempfile::TempDir;

use crate::cancel::Cancel;
use crate::configuration;
use crate::digest::{digest_of, hex_of};
use crate::error::{ImageError, IoContext, REMEDY_COPY};
use crate::index::{LoadedImage, Record};
use crate::layer::{self, Target, Unpacked};
use crate::manifest::mismatch;
use crate::reference::Reference;
use crate::store::ImageStore;

/// Stores layers, then the images made of them. Layers that no image uses are removed when the
/// intake is dropped.
#[derive(Debug)]
pub struct Intake<S: Deref<Target = ImageStore>> {
    store: S,
    cancel: Cancel,
    /// Layers that are kept until the intake is dropped.
    pinned: Mutex<Vec<String>>,
}

/// An image whose layers are already stored.
#[derive(Debug, Clone, Default)]
pub struct NewImage {
    /// Its configuration, byte for byte.
    pub config_json: Vec<u8>,
    /// Its names. A name that pointed at another image now points at this one.
    pub names: Vec<Reference>,
    /// Digest of the manifest that identifies the image at the registries of these names.
    pub manifest: Option<String>,
    /// Whether the names come from a registry.
    pub pulled: bool,
}

impl<S: Deref<Target = ImageStore>> Intake<S> {
    /// Starts an intake. `cancel` stops unpacking early.
    pub fn new(store: S, cancel: Cancel) -> Self {
        Self { store, cancel, pinned: Mutex::default() }
    }

    /// Size of a layer in bytes, if it is stored. The layer is then kept until the intake is
    /// dropped.
    pub fn has_layer(&self, diff_id: &str) -> Result<Option<u64>, ImageError> {
        let _writer = self.store.writer();
        let here = self.store.layer_size(diff_id)?;
        if here.is_some() {
            self.pin(diff_id);
        }
        Ok(here)
    }

    /// Unpacks a layer, plain or compressed, and checks that its tar has the digest `diff_id`. If
    /// the same layer was stored meanwhile, that copy is kept. `what` names the layer in errors.
    /// Returns the layer's size in bytes.
    pub fn add_layer(
        &self,
        diff_id: &str,
        layer: impl Read + Send,
        what: &str,
    ) -> Result<u64, ImageError> {
        let (staging, unpacked) = self.unpack(layer, what)?;
        if unpacked.diff_id != diff_id {
            return Err(mismatch(what, &unpacked.diff_id, diff_id));
        }
        self.place(staging, &unpacked)?;
        Ok(unpacked.size)
    }

    /// Unpacks a layer whose digest is not known yet. Returns the digest of its uncompressed tar.
    pub fn add_new_layer(&self, layer: impl Read + Send, what: &str) -> Result<String, ImageError> {
        let (staging, unpacked) = self.unpack(layer, what)?;
        self.place(staging, &unpacked)?;
        Ok(unpacked.diff_id)
    }

    pub(crate) fn store(&self) -> &ImageStore {
        &self.store
    }

    fn unpack(
        &self,
        layer: impl Read + Send,
        what: &str,
    ) -> Result<(TempDir, Unpacked), ImageError> {
        let tmp = self.store.directory("tmp");
        let staging = TempDir::new_in(&tmp).at("create a temporary directory in", &tmp)?;
        let diff = staging.path().join("diff");
        fs::create_dir(&diff).at("create", &diff)?;
        set_mode(&diff, 0o755)?;
        let into = Target { diff: &diff, record: &staging.path().join("tar") };
        let unpacked = layer::unpack(layer, &into, what, &self.cancel)?;
        Ok((staging, unpacked))
    }

    /// Makes an unpacked layer visible, unless the same one was stored meanwhile.
    fn place(&self, staging: TempDir, unpacked: &Unpacked) -> Result<(), ImageError> {
        let size = staging.path().join("size");
        fs::write(&size, unpacked.size.to_string()).at("write", &size)?;
        set_mode(staging.path(), 0o755)?;
        let layer_dir = self.store.layer_dir(&unpacked.diff_id);
        let _writer = self.store.writer();
        self.pin(&unpacked.diff_id);
        if !layer_dir.exists() {
            fs::rename(staging.path(), &layer_dir).at("rename a layer to", &layer_dir)?;
            // The directory was renamed: the guard has nothing to delete.
            let _ = staging.keep();
        }
        Ok(())
    }

    /// Checks another copy of a stored layer against the layer's digest.
    pub(crate) fn check_layer(
        &self,
        diff_id: &str,
        layer: impl Read + Send,
        what: &str,
    ) -> Result<(), ImageError> {
        let got = layer::diff_id_of(layer, &self.store.directory("tmp"), what, &self.cancel)?;
        if got == diff_id { Ok(()) } else { Err(mismatch(what, &got, diff_id)) }
    }

    /// Adds images whose layers are stored: all of them, or none. They survive a power cut.
    pub fn finish(&self, images: Vec<NewImage>) -> Result<Vec<LoadedImage>, ImageError> {
        self.cancel.check().map_err(|_| ImageError::Cancelled)?;
        // One sync for all layers, before they are in the index: the next start removes layers that
        // are not in it.
        self.store.sync_layers()?;
        self.add(images, false)
    }

    /// Like [`finish`](Self::finish), but does not wait for the disk: containers can start from the
    /// images at once. A power cut before [`ImageStore::sync`] has returned removes the images.
    pub fn finish_early(&self, images: Vec<NewImage>) -> Result<Vec<LoadedImage>, ImageError> {
        self.add(images, true)
    }

    fn add(&self, images: Vec<NewImage>, early: bool) -> Result<Vec<LoadedImage>, ImageError> {
        self.cancel.check().map_err(|_| ImageError::Cancelled)?;
        let _writer = self.store.writer();
        let mut index = self.store.index().clone();
        let mut loaded = Vec::new();
        for image in images {
            let id = digest_of(&image.config_json);
            let what = format!("configuration {id}");
            let (config, _) = configuration::parse(&image.config_json)
                .map_err(|e| ImageError::corrupt(&what, format!("not valid: {e}"), REMEDY_COPY))?;
            let layers = config.rootfs().diff_ids().clone();
            let mut size = 0;
            for layer in &layers {
                let bytes = hex_of(layer).map(|_| self.store.layer_size(layer)).transpose()?;
                size += bytes.flatten().ok_or_else(|| {
                    ImageError::corrupt(&what, format!("layer {layer} is missing"), REMEDY_COPY)
                })?;
            }
            let path = self.store.config_path(&id);
            let known = index.record(&id).is_some();
            index.retained.remove(&id);
            index.images.insert(id.clone(), Record { layers, size });
            if early && !known {
                // The sync of the layers includes this file.
                let written = replace_file(&path, &image.config_json, Durability::ProcessEnd);
                written.at("write", &path)?;
                self.store.mark_unsynced(&mut index, &id);
            } else {
                self.store.write_atomic(&path, &image.config_json)?;
            }
            let mut repo_tags = Vec::new();
            for name in &image.names {
                if let Some(manifest) = &image.manifest {
                    index.digests.insert(format!("{}@{manifest}", name.repository), id.clone());
                }
                if name.tag.is_some() {
                    let tagged = Reference { digest: None, ..name.clone() };
                    repo_tags.push(tagged.familiar());
                    let name = tagged.to_string();
                    match image.pulled {
                        true => index.pulled.insert(name.clone()),
                        false => index.pulled.remove(&name),
                    };
                    index.tags.insert(name, id.clone());
                }
            }
            loaded.push(LoadedImage { id, repo_tags });
        }
        self.store.commit(index)?;
        Ok(loaded)
    }

    /// The caller must hold the writer lock, so that no removal runs in between.
    fn pin(&self, diff_id: &str) {
        self.store.pin(diff_id);
        self.pinned.lock().push(diff_id.to_owned());
    }
}

impl<S: Deref<Target = ImageStore>> Drop for Intake<S> {
    fn drop(&mut self) {
        let pinned = std::mem::take(self.pinned.get_mut());
        // Layers that cannot be removed now are removed when the store is opened again.
        let _ = self.store.unpin(&pinned);
    }
}

pub(crate) fn set_mode(path: &Path, mode: u32) -> Result<(), ImageError> {
    use std::os::unix::fs::PermissionsExt;
    let set: io::Result<()> = fs::set_permissions(path, fs::Permissions::from_mode(mode));
    set.at("set the mode of", path)
}
