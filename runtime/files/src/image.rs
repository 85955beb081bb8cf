//! Packs project files as an image, which nodes already know how to store, verify and pass on.
//!
//! A large tree is spread over layers by a hash of each path. An edit then changes one layer, and
//! only that layer is sent.
use crate::{
    scan::open_file,
    tree::{Content, Entry, Tree, on_disk},
};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read as _, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};
use tar::{Builder, EntryType, Header};

/// The label by which an image names its own repository. A node mounts no image without it, so the
/// id of another stack's image is of no use to a deployer.
pub const REPOSITORY_LABEL: &str = "project-files";

/// A file of this size shares no layer with small files, which are edited more often.
const LARGE_FILE: u64 = 256 << 10;
/// Small files fill a single layer up to this size, because each layer costs a sync.
const ONE_LAYER: u64 = 4 << 20;
/// The number of layers for small files, and again for large ones.
const LAYERS: u8 = 16;
/// Directories get a fixed time, because editors touch them without changing anything.
const DIRECTORY_TIME: u64 = 946_684_800;
/// In a layer, a name that begins like this marks a deleted file.
const WHITEOUT: &str = "/.wh.";

/// An image whose files are still on the disk.
pub struct PackedFiles {
    source: PathBuf,
    repository: String,
    config: String,
    layers: Vec<Layer>,
}

struct Layer {
    tree: Tree,
    id: String,
    size: u64,
}

impl PackedFiles {
    /// Computes the image of a tree that was read from `source`.
    pub fn new(source: &Path, tree: &Tree, repository: &str) -> io::Result<PackedFiles> {
        if let Some(path) = tree.0.keys().find(|path| path.contains(WHITEOUT)) {
            let path = on_disk(source, path);
            return Err(io::Error::other(format!("{path:?}: names must not begin with .wh.")));
        }
        // A missing source is an empty directory, of which nothing is read.
        let source = fs::canonicalize(source).unwrap_or_else(|_| source.to_owned());
        let mut layers = Vec::new();
        for tree in split(tree) {
            let mut out = Hashed::new(io::sink());
            write_layer(&source, &tree, &mut out)?;
            layers.push(Layer { tree, size: out.size, id: format!("sha256:{}", out.digest()) });
        }
        let ids = Vec::from_iter(layers.iter().map(|layer| &layer.id));
        let config = json!({
            "architecture": "unknown",
            "os": "linux",
            "config": { "Labels": { REPOSITORY_LABEL: repository } },
            "rootfs": { "type": "layers", "diff_ids": ids },
        });
        Ok(PackedFiles {
            source,
            repository: repository.into(),
            config: config.to_string(),
            layers,
        })
    }

    /// The image's id in hexadecimal digits.
    pub fn id(&self) -> String {
        hex::encode(Sha256::digest(&self.config))
    }

    /// The diff ids of its layers.
    pub fn layer_ids(&self) -> BTreeSet<String> {
        self.layers.iter().map(|layer| layer.id.clone()).collect()
    }

    /// The size of the files in these layers.
    pub fn bytes_in(&self, wanted: &BTreeSet<String>) -> u64 {
        let layers = self.layers.iter().filter(|layer| wanted.contains(&layer.id));
        layers.map(|layer| layer.tree.bytes()).sum()
    }

    /// Writes an archive for `POST /images/load` that has only the wanted layers.
    pub fn write(&self, out: &mut dyn Write, wanted: &BTreeSet<String>) -> io::Result<()> {
        let names = Vec::from_iter((0..self.layers.len()).map(|index| format!("{index}.tar")));
        let tag = format!("{}:{}", self.repository, self.id());
        let manifest = json!([{ "Config": "config", "RepoTags": [tag], "Layers": names }]);
        let mut archive = Builder::new(out);
        for (name, text) in [("manifest.json", &manifest.to_string()), ("config", &self.config)] {
            archive.append(&archive_header(name, text.len() as u64)?, text.as_bytes())?;
        }
        for (layer, name) in self.layers.iter().zip(&names) {
            if wanted.contains(&layer.id) {
                // A tar has a whole number of blocks, so it needs no padding within another.
                archive.get_mut().write_all(archive_header(name, layer.size)?.as_bytes())?;
                write_layer(&self.source, &layer.tree, archive.get_mut())?;
            }
        }
        archive.finish()
    }
}

fn archive_header(name: &str, size: u64) -> io::Result<Header> {
    let mut header = Header::new_gnu();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o644);
    header.set_cksum();
    Ok(header)
}

/// The layers, bottom first. The top one has all directories, so it decides their modes and owners.
fn split(tree: &Tree) -> Vec<Tree> {
    let small: u64 = tree.0.values().map(Entry::size).filter(|size| *size < LARGE_FILE).sum();
    let mut layers: BTreeMap<u8, Tree> = BTreeMap::new();
    for (path, entry) in &tree.0 {
        let by_path = Sha256::digest(path)[0] % LAYERS;
        let depth = match entry.size() {
            LARGE_FILE.. => LAYERS + by_path,
            1.. if small > ONE_LAYER => by_path,
            _ => 0,
        };
        layers.entry(depth).or_default().0.insert(path.clone(), entry.clone());
    }
    layers.into_values().rev().collect()
}

fn write_layer(source: &Path, tree: &Tree, out: &mut dyn Write) -> io::Result<()> {
    let mut layer = Builder::new(out);
    for (path, entry) in &tree.0 {
        let mut header = Header::new_gnu();
        header.set_mode(entry.mode);
        header.set_uid(entry.owner.uid.into());
        header.set_gid(entry.owner.gid.into());
        header.set_size(entry.size());
        header.set_mtime(DIRECTORY_TIME);
        match &entry.content {
            Content::File { size, digest } => {
                let local = on_disk(source, path);
                let file = open_file(&local)?;
                header.set_entry_type(EntryType::Regular);
                header.set_mtime(file.metadata()?.mtime().try_into().unwrap_or(0));
                let mut content = Hashed::new(file.take(*size));
                layer.append_data(&mut header, path, &mut content)?;
                if content.digest() != *digest {
                    return Err(io::Error::other(format!("{local:?} changed while it was read")));
                }
            }
            Content::Link(target) => {
                header.set_entry_type(EntryType::Symlink);
                // `append_link` normalises the target, but it alone can write a long one.
                match header.set_link_name_literal(target) {
                    Ok(()) => layer.append_data(&mut header, path, io::empty())?,
                    Err(_) => layer.append_link(&mut header, path, target)?,
                }
            }
            Content::Directory => {
                header.set_entry_type(EntryType::Directory);
                layer.append_data(&mut header, path, io::empty())?;
            }
            Content::Other => return Err(io::ErrorKind::Unsupported.into()),
        }
    }
    layer.finish()
}

/// Counts and hashes what passes through a reader or writer.
struct Hashed<T> {
    inner: T,
    hasher: Sha256,
    size: u64,
}

impl<T> Hashed<T> {
    fn new(inner: T) -> Hashed<T> {
        Hashed { inner, hasher: Sha256::new(), size: 0 }
    }

    fn add(&mut self, bytes: &[u8]) -> usize {
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
        bytes.len()
    }

    fn digest(self) -> String {
        hex::encode(self.hasher.finalize())
    }
}

impl<T: io::Read> io::Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        Ok(self.add(&buffer[..count]))
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        Ok(self.add(&bytes[..count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Budget, scan};

    fn pack(source: &Path) -> PackedFiles {
        PackedFiles::new(source, &scan(source, &mut Budget::default()).unwrap(), "a").unwrap()
    }

    #[test]
    fn an_edit_of_a_small_file_does_not_send_a_large_one_again() {
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("video"), vec![1; 1 << 20]).unwrap();
        fs::write(source.path().join("page"), "one").unwrap();
        let before = pack(source.path());
        assert_eq!(before.id(), pack(source.path()).id());
        fs::write(source.path().join("page"), "two").unwrap();
        let after = pack(source.path());
        assert_eq!(after.bytes_in(&(&after.layer_ids() - &before.layer_ids())), 3);
    }

    #[test]
    fn a_file_that_changes_before_the_upload_fails_it() {
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("page"), "one").unwrap();
        let packed = pack(source.path());
        fs::write(source.path().join("page"), "two").unwrap();
        let error = packed.write(&mut io::sink(), &packed.layer_ids()).unwrap_err();
        assert!(error.to_string().contains("changed while it was read"), "{error}");
    }
}
