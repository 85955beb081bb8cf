//! The index of images and their names. This module does no I/O: the store reads and writes the
//! index.

use std::collections::{BTreeMap, BTreeSet};

use oci_spec::image::ImageConfiguration;
use serde::{Deserialize, Serialize};

use crate::digest::{hex_of, is_hex64};
use crate::error::ImageError;
use crate::reference::Reference;

/// An image on this node.
#[derive(Debug, Clone)]
pub struct Image {
    /// `sha256:<64 hex>`: the digest of its configuration.
    pub id: String,
    /// Names with tags, as Docker prints them (`busybox:latest`), sorted.
    pub repo_tags: Vec<String>,
    /// Names with manifest digests (`busybox@sha256:…`), sorted.
    pub repo_digests: Vec<String>,
    /// Bytes of all files.
    pub size: u64,
    /// Build time, RFC 3339, if the configuration has one.
    pub created: Option<String>,
    /// When it last got a name on this node (`docker tag`), RFC 3339.
    pub last_tagged: Option<String>,
    /// The configuration as the OCI specification's type.
    pub config: ImageConfiguration,
    /// The original configuration, with Docker's own fields (health check, on-build, …).
    pub config_json: serde_json::Value,
    /// Digests of its uncompressed layers, bottom first.
    pub layers: Vec<String>,
}

/// One image that [`load`](crate::ImageStore::load) took from an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoadedImage {
    /// `sha256:<64 hex>`.
    pub id: String,
    /// Its names, as Docker prints them. Empty for an archive without names.
    pub repo_tags: Vec<String>,
}

/// A change made by [`remove`](crate::ImageStore::remove).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removed {
    /// A name was removed (as Docker prints it).
    Untagged(String),
    /// An image was removed (its id).
    Deleted(String),
}

/// One image as stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) layers: Vec<String>,
    pub(crate) size: u64,
}

/// The store's index.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Index {
    /// By `sha256:…`.
    pub(crate) images: BTreeMap<String, Record>,
    /// Images that were removed by force while stopped containers used them, by id. Only these
    /// containers can reach them, and they are deleted with the last one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) retained: BTreeMap<String, Record>,
    /// Normal name with tag → image id.
    pub(crate) tags: BTreeMap<String, String>,
    /// `repository@sha256:…` → image id.
    pub(crate) digests: BTreeMap<String, String>,
    /// Names in `tags` that last came from a registry. The others came from an archive or `docker
    /// tag`.
    #[serde(default)]
    pub(crate) pulled: BTreeSet<String>,
    /// When images last got a name on this node, RFC 3339, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tagged: BTreeMap<String, String>,
    /// Images that are not synced yet, by id: the kernel may hold their layers only in memory. The
    /// value is the boot id, a colon, and a number that differs each time the image is added.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unsynced: BTreeMap<String, String>,
}

impl Index {
    /// The record of an image whose files are stored, even if it is only retained.
    pub(crate) fn record(&self, id: &str) -> Option<&Record> {
        self.images.get(id).or_else(|| self.retained.get(id))
    }

    /// Finds an image as Docker does: full id, then name, then unique id prefix.
    pub(crate) fn resolve(&self, text: &str) -> Result<&str, ImageError> {
        let bare = text.strip_prefix("sha256:").unwrap_or(text);
        if is_hex64(bare)
            && let Some((id, _)) = self.images.get_key_value(&format!("sha256:{bare}"))
        {
            return Ok(id);
        }
        let reference = Reference::parse(text);
        if let Ok(reference) = &reference
            && let Some(id) = self.by_name(reference)
        {
            return Ok(id);
        }
        if !bare.is_empty() && bare.len() <= 64 && bare.bytes().all(|b| b.is_ascii_hexdigit()) {
            let start = format!("sha256:{}", bare.to_ascii_lowercase());
            let mut found = self
                .images
                .range(start.clone()..)
                .map(|(id, _)| id)
                .take_while(|id| id.starts_with(&start));
            if let Some(first) = found.next() {
                let more = found.count();
                return if more == 0 {
                    Ok(first)
                } else {
                    Err(ImageError::Ambiguous { prefix: text.to_owned(), matches: more + 1 })
                };
            }
        }
        if hex_of(text).is_some() {
            return Err(ImageError::NotFound { reference: text.to_owned() });
        }
        Err(ImageError::NotFound { reference: reference?.familiar() })
    }

    /// The tags that a name stands for, with their images: the name itself, or all tags of its
    /// repository if it has none.
    pub(crate) fn tags_named(&self, name: &Reference) -> Vec<(Reference, String)> {
        let tags = self.tags.iter();
        let tags = tags.filter_map(|(tag, id)| Some((Reference::parse(tag).ok()?, id.clone())));
        let named = |tag: &Reference| {
            tag.repository == name.repository && (name.tag.is_none() || name.tag == tag.tag)
        };
        tags.filter(|(tag, _)| named(tag)).collect()
    }

    /// The images to export for a name or an id, with the tags that belong into the archive.
    pub(crate) fn exported(
        &self,
        text: &str,
    ) -> Result<Vec<(String, Option<Reference>)>, ImageError> {
        let tags = match Reference::parse_untagged(text) {
            Ok(name) if name.digest.is_none() => self.tags_named(&name),
            _ => Vec::new(),
        };
        if tags.is_empty() {
            return Ok(vec![(self.resolve(text)?.to_owned(), None)]);
        }
        Ok(tags.into_iter().map(|(tag, id)| (id, Some(tag))).collect())
    }

    fn by_name(&self, reference: &Reference) -> Option<&str> {
        if let Some(digest) = &reference.digest {
            let found = self.digests.get(&format!("{}@{digest}", reference.repository));
            return found.map(String::as_str);
        }
        self.tags.get(&reference.to_string()).map(String::as_str)
    }

    /// Whether this name points at the image `id`.
    pub(crate) fn names(&self, name: &Reference, id: &str) -> bool {
        self.by_name(name).is_some_and(|target| target == id)
    }

    /// Removes names from `pulled` that are no longer in `tags`, and images from `tagged` that are
    /// no longer in `images`.
    pub(crate) fn forget_pulled(&mut self) {
        let (tags, images) = (&self.tags, &self.images);
        self.pulled.retain(|name| tags.contains_key(name));
        self.tagged.retain(|id, _| images.contains_key(id));
    }

    /// Removes the images that were not synced when the host went down: all whose mark has another
    /// boot id. Their files may be empty. Returns whether there were any.
    pub(crate) fn forget_lost(&mut self, boot: &str) -> bool {
        let lost: BTreeSet<String> = self
            .unsynced
            .iter()
            .filter(|(_, mark)| mark.split(':').next() != Some(boot))
            .map(|(id, _)| id.clone())
            .collect();
        self.images.retain(|id, _| !lost.contains(id));
        self.retained.retain(|id, _| !lost.contains(id));
        self.forget_absent();
        !lost.is_empty()
    }

    /// Removes the names of images that are not in `images`, and the marks of those that are not stored.
    pub(crate) fn forget_absent(&mut self) {
        let images = &self.images;
        self.unsynced.retain(|id, _| images.contains_key(id) || self.retained.contains_key(id));
        self.tags.retain(|_, id| images.contains_key(id));
        self.digests.retain(|_, id| images.contains_key(id));
        self.forget_pulled();
    }

    /// Names with tags of an image, as Docker prints them, sorted.
    pub(crate) fn tags_of(&self, id: &str) -> Vec<String> {
        familiar(&self.tags, id)
    }

    /// Names with digests of an image, as Docker prints them, sorted.
    pub(crate) fn digests_of(&self, id: &str) -> Vec<String> {
        familiar(&self.digests, id)
    }

    /// Layers that at least one image uses, including the retained images.
    pub(crate) fn layers_in_use(&self) -> BTreeSet<&str> {
        let records = self.images.values().chain(self.retained.values());
        records.flat_map(|record| record.layers.iter().map(String::as_str)).collect()
    }
}

fn familiar(names: &BTreeMap<String, String>, id: &str) -> Vec<String> {
    let ours = names.iter().filter(|(_, target)| *target == id);
    let mut out: Vec<String> =
        ours.filter_map(|(name, _)| Reference::parse(name).ok()).map(|r| r.familiar()).collect();
    out.sort();
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index() -> Index {
        let mut index = Index::default();
        for first in ["aa1", "aa2", "b"] {
            let id = format!("sha256:{first:0<64}");
            index.images.insert(id, Record { layers: vec![], size: 0 });
        }
        index.tags.insert("docker.io/library/x:latest".into(), format!("sha256:{:0<64}", "b"));
        index
    }

    #[test]
    fn a_unique_prefix_finds_an_image_and_an_ambiguous_one_says_how_many() {
        let index = index();
        assert!(index.resolve("aa1").unwrap().starts_with("sha256:aa1"));
        assert!(index.resolve("sha256:b").unwrap().starts_with("sha256:b0"));
        let e = index.resolve("aa").unwrap_err().to_string();
        assert!(e.contains("2 images"), "{e}");
    }

    #[test]
    fn a_name_without_a_tag_exports_its_whole_repository() {
        let mut index = index();
        let aa1 = format!("sha256:{:0<64}", "aa1");
        index.tags.insert("docker.io/library/x:2".into(), aa1.clone());
        let tags = |text: &str| -> Vec<Option<String>> {
            let found = index.exported(text).unwrap().into_iter();
            found.map(|(_, tag)| tag.map(|tag| tag.familiar())).collect()
        };
        assert_eq!(tags("x"), [Some("x:2".to_owned()), Some("x:latest".to_owned())]);
        assert_eq!(tags("x:2"), [Some("x:2".to_owned())]);
        assert_eq!((tags("aa1"), tags(&aa1)), (vec![None], vec![None]));
        assert!(index.exported("x:3").is_err() && index.exported("y").is_err());
    }

    #[test]
    fn a_retained_image_that_was_never_synced_is_lost_in_a_power_cut() {
        let mut index = Index::default();
        index.retained.insert("id".into(), Record { layers: vec!["layer".into()], size: 0 });
        index.unsynced.insert("id".into(), "first:0".into());
        assert!(!index.forget_lost("first"));
        assert_eq!(index.layers_in_use(), ["layer"].into());
        assert!(index.forget_lost("second"));
        assert!(index.layers_in_use().is_empty());
    }

    #[test]
    fn a_missing_image_is_named_with_its_tag() {
        assert_eq!(index().resolve("y").unwrap_err().to_string(), "No such image: y:latest");
        assert!(index().resolve("x").is_ok());
        assert!(index().resolve("docker.io/library/x:latest").is_ok());
    }
}
