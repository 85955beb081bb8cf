//! Reads the store's index, and puts it together again if it is lost or damaged.
//!
//! The next sweep deletes all files that are not in the index, with the layers of running
//! containers. So the images are then found by their configurations and layers. Their names are in
//! a copy of the index.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use rustix::fs::{RenameFlags, renameat_with};
use shoal_common::{Durability, JsonFile, OnDamage, is_disk_full, replace_file};

use crate::configuration;
use crate::digest::{digest_of, hex_of};
use crate::error::{ImageError, IoContext};
use crate::index::{Index, Record};
use crate::store::names_in;

const INDEX: &str = "index.json";
/// Written after the index, without waiting for the disk.
const COPY: &str = "index.copy.json";

/// What is left of an index that was lost or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// All images and their names, as far as their files are complete.
    Complete,
    /// Only images, by their ids.
    WithoutNames,
}

/// Reads the index of the store below `root`.
pub(crate) fn read(root: &Path) -> Result<(Index, Option<Recovery>), ImageError> {
    let (path, copy) = (root.join(INDEX), root.join(COPY));
    let consequence = "it is rebuilt from the images' files";
    let file = JsonFile::new(&path, OnDamage::SetAside { consequence });
    let bytes = file.bytes().at("read", &path)?.unwrap_or_default();
    if !bytes.is_empty()
        && let Some(index) = file.parse(&bytes).at("rename", &path)?
    {
        if !copy.exists() {
            // Earlier versions wrote none. If it fails, the next change of the index writes it.
            let _ = replace_file(&copy, &bytes, Durability::ProcessEnd);
        }
        return Ok((index, None));
    }
    let images = complete_images(root)?;
    if bytes.is_empty() && images.is_empty() {
        return Ok((Index::default(), None)); // a new store
    }
    let copy = JsonFile::new(&copy, OnDamage::Ignore).read::<Index>().at("read", &copy)?;
    let recovery = if copy.is_some() { Recovery::Complete } else { Recovery::WithoutNames };
    let mut index = Index { images, ..copy.unwrap_or_default() };
    let was_retained = std::mem::take(&mut index.retained);
    for id in was_retained.keys() {
        index.retained.extend(index.images.remove_entry(id));
    }
    index.forget_absent();
    Ok((index, Some(recovery)))
}

/// Replaces the index. Afterwards it survives a power cut.
pub(crate) fn write(root: &Path, index: &Index) -> Result<(), ImageError> {
    let bytes = serde_json::to_vec_pretty(index).expect("maps of strings always serialise");
    let path = root.join(INDEX);
    if let Err(error) = replace_file(&path, &bytes, Durability::PowerCut) {
        let fits =
            || fs::metadata(root.join(COPY)).is_ok_and(|copy| copy.len() >= bytes.len() as u64);
        let written =
            if is_disk_full(&error) && fits() { write_over_copy(root, &bytes) } else { Err(error) };
        return written.at("write", &path);
    }
    // Needed only if the index is damaged. An older one is better than none.
    let _ = replace_file(&root.join(COPY), &bytes, Durability::ProcessEnd);
    Ok(())
}

/// Needs no free space, so that images can be removed from a full disk. The previous index becomes
/// the copy.
fn write_over_copy(root: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut copy = File::options().write(true).open(root.join(COPY))?;
    copy.write_all(bytes)?;
    copy.set_len(bytes.len() as u64)?;
    copy.sync_all()?;
    let directory = File::open(root)?;
    renameat_with(&directory, COPY, &directory, INDEX, RenameFlags::EXCHANGE)?;
    directory.sync_all()
}

/// The images whose configuration is intact and whose layers are all there.
fn complete_images(root: &Path) -> Result<BTreeMap<String, Record>, ImageError> {
    let configs = root.join("configs");
    let mut images = BTreeMap::new();
    for name in names_in(&configs)? {
        let Ok(bytes) = fs::read(configs.join(&name)) else { continue };
        let id = digest_of(&bytes);
        let is_intact = name.strip_suffix(".json") == hex_of(&id);
        let Some((config, _)) = configuration::parse(&bytes).ok().filter(|_| is_intact) else {
            continue;
        };
        let layers = config.rootfs().diff_ids().clone();
        let sizes = layers.iter().map(|layer| {
            let size = fs::read_to_string(root.join("layers").join(hex_of(layer)?).join("size"));
            size.ok()?.trim().parse::<u64>().ok()
        });
        if let Some(size) = sizes.sum::<Option<u64>>() {
            images.insert(id, Record { layers, size });
        }
    }
    Ok(images)
}
