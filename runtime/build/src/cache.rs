//! What the cache has, and what goes first.
//!
//! Buildah has no command that tells the size of each layer, so two lists of its store are read. They
//! are never written: Buildah deletes what is chosen here.

use crate::{
    error::{BuildError, IoContext},
    places::{Places, entries},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use chrono::{DateTime, Utc};
use serde::{Deserialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

/// Maximum number of records. Buildah looks at all of them for each step.
const MAX_RECORDS: usize = 1_000;

/// The result of a step, a base image, a kept context, or a directory of `RUN --mount=type=cache`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CacheRecord {
    /// 64 hex digits.
    pub id: String,
    /// The directory, if it is one of a cache mount or of a context.
    pub mount: Option<PathBuf>,
    /// Whether it has the files of a context.
    pub is_context: bool,
    /// Bytes that no older record has.
    pub size: u64,
    /// When it was made.
    pub created: DateTime<Utc>,
    /// When a build last needed it, or one of its layers.
    pub last_used: DateTime<Utc>,
    /// How many builds have found it in the cache.
    pub uses: u64,
}

/// Which records to delete. The default is all.
#[derive(Clone, Debug, Default)]
pub struct Prune {
    /// Only those that were last used before this time.
    pub unused_since: Option<DateTime<Utc>>,
    /// Only those whose ids begin with one of these, if there are any.
    pub ids: Vec<String>,
    /// Only until the cache has at most these bytes.
    pub keep: u64,
    /// Or until the disk has these bytes free, if that is more to delete.
    pub free: u64,
}

/// What was deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Ids of the records.
    pub ids: Vec<String>,
    /// Bytes.
    pub reclaimed: u64,
}

#[derive(Deserialize)]
struct StoredImage {
    id: String,
    /// Its top layer.
    layer: Option<String>,
    #[serde(default)]
    created: DateTime<Utc>,
}

#[derive(Deserialize)]
struct StoredLayer {
    id: String,
    parent: Option<String>,
    #[serde(rename = "diff-digest")]
    diff_id: Option<String>,
    #[serde(rename = "diff-size", default)]
    size: u64,
}

/// Time of the last use and number of uses, by id.
type Uses = BTreeMap<String, (DateTime<Utc>, u64)>;

/// The lists of Buildah's store at one moment.
pub(crate) struct Contents {
    images: Vec<StoredImage>,
    layers: Vec<StoredLayer>,
}

impl Contents {
    pub(crate) fn read(places: &Places) -> Result<Contents, BuildError> {
        let images = read(&places.store().join("overlay-images/images.json"))?;
        Ok(Contents { images, layers: read(&places.store().join("overlay-layers/layers.json"))? })
    }

    pub(crate) fn has_image(&self, id: &str) -> bool {
        self.images.iter().any(|image| image.id == id)
    }

    pub(crate) fn has_layer(&self, diff_id: &str) -> bool {
        self.layers.iter().any(|layer| layer.diff_id.as_deref() == Some(diff_id))
    }

    /// One record for each image. A layer counts for the first image that has it.
    fn records(&self, uses: &Uses) -> Vec<CacheRecord> {
        let layers = BTreeMap::from_iter(self.layers.iter().map(|layer| (&layer.id, layer)));
        let chain = |image: &StoredImage| {
            let top = image.layer.as_ref().and_then(|id| layers.get(id));
            let chain = std::iter::successors(top, |layer| layers.get(layer.parent.as_ref()?));
            Vec::from_iter(chain.take(layers.len()))
        };
        let mut images = Vec::from_iter(self.images.iter().map(|image| (chain(image), image)));
        images.sort_by_key(|(chain, image)| (chain.len(), image.created));
        let mut records: Vec<CacheRecord> = Vec::new();
        let mut owners: BTreeMap<&String, usize> = BTreeMap::new();
        for (own, (chain, StoredImage { id, created, .. })) in images.into_iter().enumerate() {
            let (last_used, uses) = uses.get(id).copied().unwrap_or((*created, 0));
            let (id, created) = (id.clone(), *created);
            records.push(CacheRecord { id, created, last_used, uses, ..Default::default() });
            for layer in chain {
                let owner = *owners.entry(&layer.id).or_insert(own);
                records[owner].size += if owner == own { layer.size } else { 0 };
                records[owner].last_used = records[owner].last_used.max(last_used);
            }
        }
        records
    }
}

/// All records, those that are built on others after these.
pub(crate) fn records(places: &Places) -> Vec<CacheRecord> {
    let of_steps = Contents::read(places)
        .and_then(|contents| Ok(contents.records(&read(&places.data.join("used.json"))?)));
    let mut records = of_steps.unwrap_or_else(|error| {
        tracing::error!(%error, "cached steps are neither listed nor pruned");
        Vec::new()
    });
    records.extend(places.cache_mounts().into_iter().map(mount_record));
    let contexts = entries(&places.contexts()).map(mount_record);
    records.extend(contexts.map(|record| CacheRecord { is_context: true, ..record }));
    records
}

/// The time of a cache mount's use is not known. That of its newest file stands for it.
fn mount_record(directory: PathBuf) -> CacheRecord {
    let (mut size, mut written, mut paths) = (0, 0, vec![directory.clone()]);
    while let Some(path) = paths.pop() {
        let Ok(file) = fs::symlink_metadata(&path) else { continue };
        (size, written) = (size + file.blocks() * 512, written.max(file.ctime()));
        paths.extend(file.is_dir().then(|| entries(&path)).into_iter().flatten());
    }
    let last_used = DateTime::from_timestamp(written, 0).unwrap_or_default();
    let created =
        fs::metadata(&directory).and_then(|it| it.created()).map_or(last_used, Into::into);
    let id = hex::encode(Sha256::digest(directory.as_os_str().as_bytes()));
    CacheRecord { id, mount: Some(directory), size, created, last_used, ..Default::default() }
}

/// Notes that a build has used these images, and forgets those that are gone.
pub(crate) fn note_uses(places: &Places, ids: BTreeSet<String>) -> Result<(), BuildError> {
    let path = places.data.join("used.json");
    let now = Utc::now();
    let contents = Contents::read(places)?;
    let mut uses: Uses = read(&path)?;
    for id in ids {
        let (time, count) = uses.entry(id).or_default();
        (*time, *count) = (now, *count + 1);
    }
    uses.retain(|id, _| contents.has_image(id));
    let json = serde_json::to_vec(&uses).at("write", &path)?;
    replace_file(&path, &json, Durability::ProcessEnd).at("write", &path)
}

/// The configuration of an image in the cache, byte for byte.
pub(crate) fn configuration(places: &Places, id: &str) -> Result<Vec<u8>, BuildError> {
    let name = format!("={}", STANDARD.encode(format!("sha256:{id}")));
    let path = places.store().join("overlay-images").join(id).join(name);
    fs::read(&path).at("read", &path)
}

impl Prune {
    /// The records to delete, in order: the least recently used first, and none before one that is
    /// built on it. `free` is the disk's free space.
    pub(crate) fn choose(&self, records: &[CacheRecord], free: u64) -> Vec<CacheRecord> {
        let mut order = Vec::from_iter(records.iter().enumerate());
        order.sort_by_key(|(index, record)| (record.last_used, Reverse(*index)));
        let total: u64 = records.iter().map(|record| record.size).sum();
        let excess = total.saturating_sub(self.keep).max(self.free.saturating_sub(free));
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        for (_, record) in order {
            if self.keep > 0 && bytes >= excess && records.len() - chosen.len() <= MAX_RECORDS {
                break;
            }
            let is_named = self.ids.iter().any(|id| record.id.starts_with(id));
            if (is_named || self.ids.is_empty())
                && self.unused_since.is_none_or(|time| record.last_used < time)
            {
                bytes += record.size;
                chosen.push(record.clone());
            }
        }
        chosen
    }
}

/// A file of JSON; the default if it is missing or damaged.
fn read<T: DeserializeOwned + Default>(path: &Path) -> Result<T, BuildError> {
    Ok(JsonFile::new(path, OnDamage::Ignore).read().at("read", path)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn at(second: i64) -> DateTime<Utc> {
        DateTime::from_timestamp(second, 0).unwrap()
    }

    /// A base, an old and a new step on it, and a step without a layer on the new one.
    fn example() -> Vec<CacheRecord> {
        let images = [("cmd", "n", 31), ("old", "o", 20), ("base", "b", 10), ("new", "n", 30)];
        let images =
            images.map(|(id, top, time)| json!({ "id": id, "layer": top, "created": at(time) }));
        let layers = json!([
            { "id": "b", "diff-size": 100 },
            { "id": "o", "parent": "b", "diff-size": 20 },
            { "id": "n", "parent": "b", "diff-size": 3 },
        ]);
        let (images, layers) = (from_value(json!(images)).unwrap(), from_value(layers).unwrap());
        Contents { images, layers }.records(&[("cmd".to_owned(), (at(50), 2))].into())
    }

    fn chosen(prune: Prune) -> Vec<String> {
        prune.choose(&example(), 1_000).into_iter().map(|record| record.id).collect()
    }

    #[test]
    fn a_layer_counts_once_and_is_used_with_what_is_built_on_it() {
        let records = example();
        let seen = records.iter().map(|it| (it.id.as_str(), it.size, it.last_used.timestamp()));
        let expected = [("base", 100, 50), ("old", 20, 20), ("new", 3, 50), ("cmd", 0, 50)];
        assert_eq!(Vec::from_iter(seen), expected);
    }

    #[test]
    fn the_least_recently_used_go_first_and_only_as_many_as_needed() {
        let all = Prune::default;
        assert_eq!(chosen(all()), ["old", "cmd", "new", "base"]);
        assert_eq!(chosen(Prune { keep: 123, ..all() }), [""; 0]);
        assert_eq!(chosen(Prune { keep: 122, ..all() }), ["old"]);
        assert_eq!(chosen(Prune { keep: 123, free: 1_021, ..all() }), ["old", "cmd", "new"]);
        assert_eq!(chosen(Prune { unused_since: Some(at(40)), ..all() }), ["old"]);
        assert_eq!(chosen(Prune { ids: vec!["cm".into()], ..all() }), ["cmd"]);
    }

    #[test]
    fn the_number_of_records_is_bounded_too() {
        let records = vec![CacheRecord::default(); MAX_RECORDS + 2];
        assert_eq!(Prune { keep: 1, ..Prune::default() }.choose(&records, 0).len(), 2);
    }
}
