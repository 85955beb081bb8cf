//! The archive of `docker save` or `podman save` in a file, and a smaller one made from it.
use crate::commands::upload::append;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use shoal_common::clean_path;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
};

/// Longest manifest and configuration, bytes, as in the daemon.
const MAX_METADATA: u64 = 4 << 20;

/// Offset and length of a file's content.
type Place = (u64, u64);

/// The first image of an archive.
pub(super) struct Saved {
    file: Mutex<File>,
    config_json: Vec<u8>,
    /// Its configuration.
    pub(super) config: Value,
    /// The diff ids, bottom first, each with its file.
    pub(super) layers: Vec<(String, Place)>,
}

/// Reads from its own offset, because an interrupted upload may still be reading the same file.
struct Part<'a> {
    file: &'a Mutex<File>,
    offset: u64,
}

impl Read for Part<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(self.offset))?;
        let length = file.read(buffer)?;
        self.offset += length as u64;
        Ok(length)
    }
}

fn part(file: &Mutex<File>, (offset, length): Place) -> impl Read {
    Part { file, offset }.take(length)
}

/// The files by their paths. A layer that an image has twice is a link to its first copy.
fn places(mut file: &File) -> io::Result<BTreeMap<String, Place>> {
    file.rewind()?;
    let (mut places, mut links) = (BTreeMap::new(), Vec::new());
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let entry = entry?;
        let path = clean_path(&format!("/{}", entry.path()?.display()));
        let from = if entry.header().entry_type().is_symlink() {
            format!("{path}/..")
        } else {
            String::new()
        };
        match entry.link_name()? {
            Some(target) => links.push((path, clean_path(&format!("{from}/{}", target.display())))),
            None => drop(places.insert(path, (entry.raw_file_position(), entry.size()))),
        }
    }
    for (path, target) in links {
        places.extend(places.get(&target).copied().map(|place| (path, place)));
    }
    Ok(places)
}

impl Saved {
    pub(super) fn read(file: File) -> io::Result<Saved> {
        let places = places(&file)?;
        let file = Mutex::new(file);
        let place = |name: &Value| {
            let name = name.as_str().unwrap_or_default();
            let found = places.get(&clean_path(&format!("/{name}"))).copied();
            found.ok_or_else(|| {
                io::Error::other(format!("the archive is missing the file {name:?}"))
            })
        };
        let metadata = |name: &Value| {
            let mut bytes = Vec::new();
            part(&file, place(name)?).take(MAX_METADATA).read_to_end(&mut bytes)?;
            io::Result::Ok((serde_json::from_slice::<Value>(&bytes)?, bytes))
        };
        let manifest = &metadata(&"manifest.json".into())?.0[0];
        let (config, config_json) = metadata(&manifest["Config"])?;
        let ids =
            config["rootfs"]["diff_ids"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let layers =
            ids.enumerate().map(|(at, id)| Ok((id.to_owned(), place(&manifest["Layers"][at])?)));
        let layers = layers.collect::<io::Result<_>>()?;
        Ok(Saved { file, config_json, config, layers })
    }

    /// The image's id in the daemon. Docker's containerd store shows the digest of a manifest instead.
    pub(super) fn id(&self) -> String {
        format!("sha256:{}", hex::encode(Sha256::digest(&self.config_json)))
    }

    /// Writes an archive that has the image under this name, and only the `wanted` layers. The same
    /// arguments give the same bytes.
    pub(super) fn write(
        &self,
        out: impl Write,
        name: &str,
        mut wanted: BTreeSet<String>,
    ) -> io::Result<()> {
        let file_of =
            |id: &str| format!("{}.tar", id.replace(|c: char| !c.is_ascii_alphanumeric(), "-"));
        let files = Vec::from_iter(self.layers.iter().map(|(id, _)| file_of(id)));
        let manifest =
            json!([{ "Config": "config", "RepoTags": [name], "Layers": files }]).to_string();
        let mut tar = tar::Builder::new(out);
        for (name, content) in
            [("manifest.json", manifest.as_bytes()), ("config", &self.config_json)]
        {
            append(&mut tar, name, content.len() as u64, content)?;
        }
        for (id, place) in self.layers.iter().filter(|(id, _)| wanted.remove(id)) {
            append(&mut tar, &file_of(id), place.1, part(&self.file, *place))?;
        }
        tar.into_inner()?.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_behind_a_link_is_sent_once_and_one_that_is_not_wanted_is_left_out() {
        let mut tar = tar::Builder::new(tempfile::tempfile().unwrap());
        let config = json!({ "rootfs": { "diff_ids": ["base", "app", "app"] } }).to_string();
        let manifest = json!([{ "Config": "c.json", "Layers": ["a.tar", "b/layer.tar", "b.tar"] }])
            .to_string();
        let mut link = tar::Header::new_gnu();
        link.set_entry_type(tar::EntryType::Symlink);
        link.set_size(0);
        tar.append_link(&mut link, "b/layer.tar", "../b.tar").unwrap();
        for (name, content) in [
            ("a.tar", "of-base"),
            ("b.tar", "of-app"),
            ("c.json", &config),
            ("manifest.json", &manifest),
        ] {
            append(&mut tar, name, content.len() as u64, content.as_bytes()).unwrap();
        }
        let (saved, mut out) = (Saved::read(tar.into_inner().unwrap()).unwrap(), Vec::new());
        saved.write(&mut out, "shop_web:1", ["app".to_owned()].into()).unwrap();
        let count = |text: &str| String::from_utf8_lossy(&out).matches(text).count();
        assert_eq!(["of-app", "of-base", &config, "shop_web:1"].map(count), [1, 0, 1, 1]);
        assert!(Saved::read(tempfile::tempfile().unwrap()).is_err());
    }
}
