//! The image store: loads, lists, resolves and tags images, and mounts snapshots for containers.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use shoal_common::{Durability, replace_file};
use tokio::sync::{broadcast, watch};

use crate::archive::Archive;
use crate::cancel::Cancel;
use crate::configuration;
use crate::create::now;
use crate::digest::{HashingReader, hex_of};
use crate::error::{ImageError, IoContext};
use crate::events::{ImageEvent, MAX_EVENTS};
use crate::index::{Image, Index, LoadedImage};
use crate::intake::{Intake, NewImage, set_mode};
use crate::layer;
use crate::manifest::{self, LayerPlan, mismatch};
use crate::record::LayerTar;
use crate::recovery::{self, Recovery};
use crate::reference::Reference;
use crate::snapshot::Snapshot;

/// File with the kernel's id of this boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The lowest layer of every container's root. It has only the [`MARK`].
const LOWEST: &str = "layers/empty/diff";
/// An empty file in the root of each of Docker's containers. Programs find out by it whether they
/// run in a container.
const MARK: &str = ".dockerenv";

/// Images of one node. One process uses a store at a time; inside it any number of threads.
#[derive(Debug)]
pub struct ImageStore {
    root: PathBuf,
    /// The index that readers see. The lock is not held during disk I/O.
    index: Mutex<Index>,
    /// Held while the index or visible files change, so that a removal cannot delete a layer of an
    /// image that is being added. Not held while files are unpacked, copied or deleted.
    writer: Mutex<()>,
    /// Layers of images that are being added, with the number of users of each. Bounded by the
    /// layers on disk.
    pinned: Mutex<BTreeMap<String, usize>>,
    /// Number of the next file or directory moved to `tmp/` for deletion.
    trashed: AtomicU64,
    /// Number of the next image added without a sync.
    early: AtomicU64,
    /// The kernel's id of this boot.
    boot: String,
    recovery: Option<Recovery>,
    /// Counts changes of the index.
    pub(crate) changes: watch::Sender<u64>,
    pub(crate) events: broadcast::Sender<Arc<ImageEvent>>,
}

/// Files moved to `tmp/` that are still to be deleted. They may be large, so no lock is held
/// meanwhile.
#[must_use]
pub(crate) struct Trash(Vec<PathBuf>);

impl Trash {
    /// Deletes the files. What remains is deleted when the store is opened again.
    pub(crate) fn delete(self) {
        for path in self.0 {
            let _ = shoal_common::remove_tree(&path).or_else(|_| fs::remove_file(&path));
        }
    }
}

impl ImageStore {
    /// Opens the store below `root` (created if missing) and removes the unfinished files of a
    /// crash.
    pub fn open(root: &Path) -> Result<Self, ImageError> {
        let tmp = root.join("tmp");
        match shoal_common::remove_tree(&tmp) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e).at("delete", &tmp),
            _ => {}
        }
        for name in ["", "tmp", "configs", "layers", LOWEST, "snapshots"] {
            let path = root.join(name);
            fs::create_dir_all(&path).at("create", &path)?;
        }
        let mark = root.join(LOWEST).join(MARK);
        if !mark.exists() && File::create(&mark).is_ok() {
            set_mode(&mark, 0o755)?;
        } // else the disk is full, and the next start creates it
        // Users of the host could else start a container's set-uid programs. Docker's mode.
        set_mode(root, 0o710)?;
        let root = root.canonicalize().at("resolve", root)?;
        let (mut index, recovery) = recovery::read(&root)?;
        let boot = fs::read_to_string(BOOT_ID).at("read", Path::new(BOOT_ID))?.trim().to_owned();
        let lost = index.forget_lost(&boot);
        let store = Self {
            root,
            index: Mutex::new(index),
            writer: Mutex::default(),
            pinned: Mutex::default(),
            trashed: AtomicU64::default(),
            early: AtomicU64::default(),
            boot,
            recovery,
            changes: watch::Sender::default(),
            events: broadcast::Sender::new(MAX_EVENTS),
        };
        if lost || recovery.is_some() {
            let index = store.index().clone();
            store.commit(index)?;
        }
        store.sync()?;
        store.sweep(&store.index())?.delete();
        store.delete_unheld();
        Ok(store)
    }

    /// What was left of the index if it was lost or damaged when the store was opened.
    pub fn recovery(&self) -> Option<Recovery> {
        self.recovery
    }

    /// Writes the images added by [`Intake::finish_early`] to disk. After that they survive a power
    /// cut. Blocks until the disk has written all pending data of the file system.
    pub fn sync(&self) -> Result<(), ImageError> {
        let coming = self.index().unsynced.clone();
        if coming.is_empty() {
            return Ok(());
        }
        self.sync_layers()?;
        let _writer = self.writer();
        let mut index = self.index().clone();
        // An image that was removed and added again meanwhile has another mark.
        index.unsynced.retain(|id, mark| coming.get(id) != Some(mark));
        self.commit(index)
    }

    pub(crate) fn sync_layers(&self) -> Result<(), ImageError> {
        layer::sync_file_system(&self.root).at("sync", &self.root)
    }

    /// Marks an image of `index` as one that is not synced yet.
    pub(crate) fn mark_unsynced(&self, index: &mut Index, id: &str) {
        let number = self.early.fetch_add(1, Ordering::Relaxed);
        index.unsynced.insert(id.to_owned(), format!("{}:{number}", self.boot));
    }

    /// Loads all images of an archive, or none: the format of `docker save` or an OCI layout as a
    /// tar, plain or compressed by gzip or zstd.
    pub fn load(&self, archive: impl Read + Send) -> Result<Vec<LoadedImage>, ImageError> {
        self.load_unless(archive, &Cancel::default())
    }

    /// Like [`load`](Self::load), but stops when `cancel` is set.
    pub fn load_unless(
        &self,
        archive: impl Read + Send,
        cancel: &Cancel,
    ) -> Result<Vec<LoadedImage>, ImageError> {
        self.load_admitted(archive, cancel, &|_| Ok(()))
    }

    /// Like [`load_unless`](Self::load_unless), but loads nothing if `admit` refuses one of the names.
    pub fn load_admitted(
        &self,
        archive: impl Read + Send,
        cancel: &Cancel,
        admit: &dyn Fn(&Reference) -> Result<(), String>,
    ) -> Result<Vec<LoadedImage>, ImageError> {
        self.load_archive(&Archive::stage(archive, &self.directory("tmp"), cancel)?, cancel, admit)
    }

    /// Loads every image of a directory that holds an OCI layout.
    pub fn load_layout(&self, directory: &Path) -> Result<Vec<LoadedImage>, ImageError> {
        self.load_archive(&Archive::directory(directory), &Cancel::default(), &|_| Ok(()))
    }

    /// All images, by id, without those whose configuration is damaged or missing: another caller
    /// may have just removed them. [`Self::resolve`] returns the error of such an image.
    pub fn list(&self) -> Result<Vec<Image>, ImageError> {
        let index = self.index().clone();
        let images = index.images.keys().map(|id| self.image(&index, id));
        let is_whole = |image: &Result<Image, ImageError>| match image {
            Err(ImageError::DamagedStore { .. }) => false,
            Err(ImageError::Io { source, .. }) => source.kind() != io::ErrorKind::NotFound,
            _ => true,
        };
        images.filter(is_whole).collect()
    }

    /// Finds an image by name (`x`, `x:tag`, `x@sha256:…`), id, or unique prefix of an id.
    pub fn resolve(&self, reference: &str) -> Result<Image, ImageError> {
        let index = self.index().clone();
        let id = index.resolve(reference)?;
        self.image(&index, id)
    }

    /// Like [`resolve`](Self::resolve), for the image of an existing container. By its id, this also
    /// finds an image that was removed by force.
    pub fn resolve_held(&self, reference: &str) -> Result<Image, ImageError> {
        let index = self.index().clone();
        if index.retained.contains_key(reference) {
            return self.image(&index, reference);
        }
        self.image(&index, index.resolve(reference)?)
    }

    /// Gives an image one more name. If the name pointed at another image, it now points at this
    /// one.
    pub fn tag(&self, image: &str, reference: &str) -> Result<(), ImageError> {
        let name = Reference::parse(reference)?;
        if name.digest.is_some() {
            return Err(ImageError::InvalidReference {
                reference: reference.to_owned(),
                reason: "refusing to create a tag with a digest reference",
            });
        }
        if name.familiar_repository() == "sha256" {
            return Err(ImageError::InvalidReference {
                reference: reference.to_owned(),
                reason: "refusing to create an ambiguous tag using digest algorithm as name",
            });
        }
        let writer = self.writer();
        let mut index = self.index().clone();
        let id = index.resolve(image)?.to_owned();
        index.pulled.remove(&name.to_string());
        index.tags.insert(name.to_string(), id.clone());
        index.tagged.insert(id.clone(), now());
        self.commit(index)?;
        drop(writer);
        self.publish("tag", &id, &name.familiar());
        Ok(())
    }

    /// The tags that a name stands for, with the ids of their images: the name itself, or all tags
    /// of its repository if it has none.
    pub fn tags(&self, name: &Reference) -> Vec<(Reference, String)> {
        self.index().tags_named(name)
    }

    /// Gives an image the digest by which a registry has it.
    pub fn add_digest(&self, id: &str, name: &Reference, digest: &str) -> Result<(), ImageError> {
        let _writer = self.writer();
        let mut index = self.index().clone();
        if !index.images.contains_key(id) {
            return Err(ImageError::NotFound { reference: id.to_owned() });
        }
        index.digests.insert(format!("{}@{digest}", name.repository), id.to_owned());
        self.commit(index)
    }

    /// Whether this name last came from a registry, not from an archive or `docker tag`.
    pub fn is_pulled(&self, name: &Reference) -> bool {
        let tagged = Reference { digest: None, ..name.clone() };
        self.index().pulled.contains(&tagged.to_string())
    }

    /// Whether the store has a layer with this diff id now.
    pub fn has_layer(&self, diff_id: &str) -> bool {
        hex_of(diff_id).is_some() && matches!(self.layer_size(diff_id), Ok(Some(_)))
    }

    /// The directories with the files of an image's layers, bottom first.
    pub fn layer_directories(&self, image: &Image) -> Vec<PathBuf> {
        image.layers.iter().map(|layer| self.layer_dir(layer).join("diff")).collect()
    }

    /// Bytes of each of an image's layers, bottom first.
    pub fn layer_sizes(&self, image: &Image) -> Result<Vec<u64>, ImageError> {
        image.layers.iter().map(|l| Ok(self.layer_size(l)?.unwrap_or_default())).collect()
    }

    /// An image's configuration, byte for byte: its digest is the image's id.
    pub fn configuration(&self, id: &str) -> Result<Vec<u8>, ImageError> {
        if !self.index().images.contains_key(id) {
            return Err(ImageError::NotFound { reference: id.to_owned() });
        }
        let path = self.config_path(id);
        fs::read(&path).at("read", &path)
    }

    /// The uncompressed tar of a layer, byte for byte as it was received, for another node.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] if the layer does not exist, [`ImageError::NotReproducible`] if its
    /// tar cannot be reproduced.
    pub fn export_layer(&self, diff_id: &str) -> Result<LayerTar, ImageError> {
        if self.layer_size(diff_id)?.is_none() {
            return Err(ImageError::NotFound { reference: diff_id.to_owned() });
        }
        let directory = self.layer_dir(diff_id);
        let record = directory.join("tar");
        let not = |reason| ImageError::NotReproducible { diff_id: diff_id.to_owned(), reason };
        if !record.exists() {
            return Err(not("it was stored by an older version, or has one of its files twice"));
        }
        let tar = LayerTar::open(&record, &directory.join("diff")).at("read", &record)?;
        tar.ok_or_else(|| not("the record of its tar is not complete"))
    }

    /// Keeps an image for a container that has no file system yet, until
    /// [`release`](Self::release). Idempotent.
    pub fn hold(&self, image_id: &str, container_id: &str) -> Result<(), ImageError> {
        let snapshot = Snapshot::new(&self.root.join("snapshots"), container_id)?;
        let _writer = self.writer();
        if self.index().record(image_id).is_none() {
            return Err(ImageError::NotFound { reference: image_id.to_owned() });
        }
        snapshot.hold(image_id)
    }

    /// Mounts a file system for a container: the image's layers under a directory of its own, which
    /// is kept until [`release`](Self::release). Idempotent. Returns the mount point.
    pub fn prepare(&self, image: &Image, container_id: &str) -> Result<PathBuf, ImageError> {
        self.mount(image, container_id, true, true)
    }

    /// Like [`prepare`](Self::prepare), for a container that is removed after its end: what it
    /// writes does not survive a power cut. So neither its own syncs nor the unmount wait for the
    /// disk.
    pub fn prepare_temporary(
        &self,
        image: &Image,
        container_id: &str,
    ) -> Result<PathBuf, ImageError> {
        self.mount(image, container_id, false, true)
    }

    /// Mounts an image's files alone, for a container that is based on another image and only reads
    /// them. `snapshot` is the name under which they are held. Idempotent. Returns the mount point.
    pub fn prepare_files(&self, image: &Image, snapshot: &str) -> Result<PathBuf, ImageError> {
        self.mount(image, snapshot, false, false)
    }

    fn mount(
        &self,
        image: &Image,
        container_id: &str,
        syncs: bool,
        is_root: bool,
    ) -> Result<PathBuf, ImageError> {
        let snapshot = Snapshot::new(&self.root.join("snapshots"), container_id)?;
        // An exec or a health check uses the existing mount.
        if snapshot.is_mounted()? && snapshot.image().is_some_and(|id| id == image.id) {
            return Ok(snapshot.merged());
        }
        let _writer = self.writer();
        if self.index().record(&image.id).is_none() {
            return Err(ImageError::NotFound { reference: image.id.clone() });
        }
        // overlayfs refuses the same directory twice. The topmost one alone shows the same files.
        let mut seen = BTreeSet::new();
        let mut lowers: Vec<PathBuf> = Vec::new();
        for layer in image.layers.iter().rev().filter(|l| seen.insert(*l)) {
            lowers.push(self.layer_dir(layer).join("diff"));
        }
        lowers.reverse();
        if is_root || lowers.is_empty() {
            lowers.insert(0, self.root.join(LOWEST));
        }
        snapshot.mount(&image.id, &lowers, &self.boot, syncs)
    }

    /// Unmounts a container's file system and keeps the container's writes. Idempotent.
    pub fn unmount(&self, container_id: &str) -> Result<(), ImageError> {
        Snapshot::new(&self.root.join("snapshots"), container_id)?.unmount()
    }

    /// Unmounts both file systems, and moves one container's writes to the other. Returns `false` if
    /// there are none, or if the two have different images.
    pub fn move_writes(&self, from_id: &str, to_id: &str) -> Result<bool, ImageError> {
        let from = Snapshot::new(&self.root.join("snapshots"), from_id)?;
        let to = Snapshot::new(&self.root.join("snapshots"), to_id)?;
        from.unmount()?;
        to.unmount()?;
        let _writer = self.writer();
        to.take_writes(&from)
    }

    /// Unmounts a container's file system and deletes the container's writes, and a removed image
    /// that only this container has kept. Idempotent.
    pub fn release(&self, container_id: &str) -> Result<(), ImageError> {
        let snapshot = Snapshot::new(&self.root.join("snapshots"), container_id)?;
        // Without the lock: the kernel first writes all dirty data to disk, which takes long while
        // images are added.
        snapshot.unmount()?;
        let writer = self.writer();
        let trash = self.trash(vec![snapshot.dir().to_owned()])?;
        drop(writer);
        trash.delete();
        self.delete_unheld();
        Ok(())
    }

    fn load_archive(
        &self,
        archive: &Archive,
        cancel: &Cancel,
        admit: &dyn Fn(&Reference) -> Result<(), String>,
    ) -> Result<Vec<LoadedImage>, ImageError> {
        let plans = manifest::plans(archive)?;
        let mut names = plans.iter().flat_map(|plan| &plan.names);
        names.try_for_each(admit).map_err(|reason| ImageError::NameRefused { reason })?;
        let intake = Intake::new(self, cancel.clone());
        for layer in plans.iter().flat_map(|plan| &plan.layers) {
            load_layer(&intake, archive, layer, cancel)?;
        }
        let images = plans.into_iter().map(|plan| NewImage {
            config_json: plan.config_json,
            names: plan.names,
            manifest: plan.manifest,
            pulled: false,
        });
        let loaded = intake.finish(images.collect())?;
        for image in &loaded {
            self.publish("load", &image.id, &image.id);
        }
        Ok(loaded)
    }

    fn image(&self, index: &Index, id: &str) -> Result<Image, ImageError> {
        let record =
            index.record(id).ok_or_else(|| ImageError::NotFound { reference: id.to_owned() })?;
        let path = self.config_path(id);
        let bytes = fs::read(&path).at("read", &path)?;
        let damaged = |source| ImageError::DamagedStore { path: path.clone(), source };
        let (config, config_json) = configuration::parse(&bytes).map_err(damaged)?;
        Ok(Image {
            id: id.to_owned(),
            repo_tags: index.tags_of(id),
            repo_digests: index.digests_of(id),
            size: record.size,
            created: config.created().clone(),
            last_tagged: index.tagged.get(id).cloned(),
            config,
            config_json,
            layers: record.layers.clone(),
        })
    }

    /// Ids of the images that containers are based on.
    pub(crate) fn used(&self) -> Result<BTreeSet<String>, ImageError> {
        let snapshots = self.root.join("snapshots");
        let mut used = BTreeSet::new();
        for name in names_in(&snapshots)? {
            used.extend(Snapshot::new(&snapshots, &name)?.image());
        }
        Ok(used)
    }

    /// Containers whose snapshots are based on the image, and whether each snapshot is mounted, as
    /// those of running containers are.
    pub(crate) fn users_of(&self, id: &str) -> Result<Vec<(String, bool)>, ImageError> {
        let snapshots = self.root.join("snapshots");
        let mut users = Vec::new();
        for name in names_in(&snapshots)? {
            let snapshot = Snapshot::new(&snapshots, &name)?;
            if snapshot.image().is_some_and(|image| image == id) {
                users.push((name, snapshot.is_mounted()?));
            }
        }
        Ok(users)
    }

    /// Moves layers and configurations to `tmp/` that are used neither by an image of `index` nor
    /// by one that is being added. The caller must hold the writer lock.
    pub(crate) fn sweep(&self, index: &Index) -> Result<Trash, ImageError> {
        let mut layers: BTreeSet<String> =
            index.layers_in_use().into_iter().filter_map(hex_of).map(str::to_owned).collect();
        layers.extend(self.pins().keys().filter_map(|l| hex_of(l)).map(str::to_owned));
        let ids = index.images.keys().chain(index.retained.keys());
        let configs: BTreeSet<&str> = ids.filter_map(|id| hex_of(id)).collect();
        let mut unused = Vec::new();
        let directory = self.directory("layers");
        for name in names_in(&directory)? {
            if name != "empty" && !layers.contains(&name) {
                unused.push(directory.join(name));
            }
        }
        let directory = self.directory("configs");
        for name in names_in(&directory)? {
            if !name.strip_suffix(".json").is_some_and(|hex| configs.contains(hex)) {
                unused.push(directory.join(name));
            }
        }
        self.trash(unused)
    }

    fn trash(&self, paths: Vec<PathBuf>) -> Result<Trash, ImageError> {
        let mut trash = Trash(Vec::new());
        for path in paths {
            let number = self.trashed.fetch_add(1, Ordering::Relaxed);
            let to = self.directory("tmp").join(format!("trash-{number}"));
            match fs::rename(&path, &to) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                moved => {
                    moved.at("move", &path)?;
                    trash.0.push(to);
                }
            }
        }
        Ok(trash)
    }

    pub(crate) fn pin(&self, diff_id: &str) {
        *self.pins().entry(diff_id.to_owned()).or_default() += 1;
    }

    /// Releases pins, and removes the layers that are then unused.
    pub(crate) fn unpin(&self, layers: &[String]) -> Result<(), ImageError> {
        let writer = self.writer();
        let index = self.index().clone();
        let mut unused = false;
        for layer in layers {
            let mut pins = self.pins();
            if let Some(count) = pins.get_mut(layer) {
                *count -= 1;
                if *count == 0 {
                    pins.remove(layer);
                    unused |= !index.layers_in_use().contains(layer.as_str());
                }
            }
        }
        if unused {
            let trash = self.sweep(&index)?;
            drop(writer);
            trash.delete();
        }
        Ok(())
    }

    /// Bytes of a layer's files, if it is stored.
    pub(crate) fn layer_size(&self, diff_id: &str) -> Result<Option<u64>, ImageError> {
        if hex_of(diff_id).is_none() {
            return Ok(None);
        }
        let path = self.layer_dir(diff_id).join("size");
        match fs::read_to_string(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            size => {
                let size = size.at("read", &path)?;
                let size = size.trim().parse().map_err(io::Error::other);
                size.map(Some).at("read a number from", &path)
            }
        }
    }

    pub(crate) fn commit(&self, index: Index) -> Result<(), ImageError> {
        recovery::write(&self.root, &index)?;
        *self.index() = index;
        self.changes.send_modify(|changes| *changes += 1);
        Ok(())
    }

    pub(crate) fn write_atomic(&self, path: &Path, bytes: &[u8]) -> Result<(), ImageError> {
        replace_file(path, bytes, Durability::PowerCut).at("write", path)
    }

    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn layer_dir(&self, diff_id: &str) -> PathBuf {
        self.root.join("layers").join(diff_id.trim_start_matches("sha256:"))
    }

    pub(crate) fn config_path(&self, id: &str) -> PathBuf {
        self.root.join("configs").join(format!("{}.json", id.trim_start_matches("sha256:")))
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    pub(crate) fn writer(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }
    fn pins(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.pinned.lock()
    }
}

/// Checks a layer of an archive, and unpacks it unless it is stored already.
fn load_layer(
    intake: &Intake<&ImageStore>,
    archive: &Archive,
    plan: &LayerPlan,
    cancel: &Cancel,
) -> Result<(), ImageError> {
    let what = format!("layer {} ({})", plan.diff_id, plan.file);
    // As with Docker, an archive may leave out the layers that the store has.
    let Some(path) = archive.locate(&plan.file)? else {
        if intake.has_layer(&plan.diff_id)?.is_some() {
            return Ok(());
        }
        return Err(ImageError::LayerMissing { what, file: plan.file.clone() });
    };
    let open = || File::open(&path).at("open", &path);
    if let Some(want) = &plan.blob {
        let got = HashingReader::new(open()?, u64::MAX, cancel).finish().at("read", &path)?;
        if got != *want {
            return Err(mismatch(&what, &got, want));
        }
    }
    match intake.has_layer(&plan.diff_id)? {
        Some(_) => intake.check_layer(&plan.diff_id, open()?, &what),
        None => intake.add_layer(&plan.diff_id, open()?, &what).map(drop),
    }
}

pub(crate) fn names_in(directory: &Path) -> Result<Vec<String>, ImageError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).at("list", directory)? {
        names.push(entry.at("list", directory)?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}
