//! What the protocol needs from the daemon.

use crate::{BuildRequest, Error, Progress, Sessions, messages};
use shoal_common::boxed;
use std::time::{Duration, SystemTime};

/// Builds images and keeps the cache, on behalf of one client.
#[boxed]
pub trait Backend: Send + Sync + 'static {
    /// Describes this node.
    fn worker(&self) -> Worker;

    /// Builds and names an image, and returns its id. Dropping the future must end the build.
    async fn build(
        &self,
        request: BuildRequest,
        sessions: Sessions,
        progress: &mut Progress,
    ) -> Result<String, Error>;

    /// Lists the build cache.
    async fn cache(&self) -> Result<Vec<CacheEntry>, Error>;

    /// Deletes entries of the build cache, and returns them.
    async fn prune(&self, options: PruneOptions) -> Result<Vec<CacheEntry>, Error>;
}

/// The node, as `docker buildx inspect` shows it.
#[derive(Clone, Debug, Default)]
pub struct Worker {
    /// The daemon's id.
    pub id: String,
    /// Shoal's version.
    pub version: String,
    /// Go's name of the processor, such as `amd64`.
    pub architecture: String,
}

/// An entry of the build cache.
#[derive(Clone, Debug)]
pub struct CacheEntry {
    /// Its id.
    pub id: String,
    /// BuildKit's name of its kind, such as `regular`.
    pub kind: &'static str,
    /// Bytes.
    pub size: u64,
    /// Whether a running build may need it.
    pub is_in_use: bool,
    /// When it was made.
    pub created: SystemTime,
    /// When a build last needed it.
    pub last_used: SystemTime,
    /// How many builds have used it.
    pub uses: u64,
}

/// Which entries of the cache to delete. The default is all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneOptions {
    /// Only those whose ids begin with one of these, if there are any.
    pub ids: Vec<String>,
    /// Only those that no build has used for this long.
    pub unused_for: Option<Duration>,
    /// Only until the cache has at most these bytes.
    pub keep: u64,
    /// Or until the disk has these bytes free.
    pub free: u64,
}

impl PruneOptions {
    pub(crate) fn read(request: &messages::PruneRequest) -> Result<PruneOptions, Error> {
        let amount = |number: i64| {
            u64::try_from(number).map_err(|_| Error::Invalid(format!("{number} is negative")))
        };
        let nanoseconds = amount(request.keep_duration)?;
        Ok(PruneOptions {
            ids: filtered_ids(&request.filter)?,
            unused_for: (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds)),
            keep: amount(request.reserved_space)?.max(amount(request.max_used_space)?),
            free: amount(request.min_free_space)?,
        })
    }
}

/// The ids that filters select. Ignoring another filter would delete too much.
pub(crate) fn filtered_ids(filters: &[String]) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    for filter in filters.iter().filter(|filter| !filter.is_empty()) {
        match filter.strip_prefix("id~=").or(filter.strip_prefix("id==")) {
            Some(id) if !id.is_empty() && !id.contains(',') => ids.push(id.to_owned()),
            _ => {
                let text = format!("invalid filter {filter:?}: use only until and id");
                return Err(Error::Invalid(text));
            }
        }
    }
    Ok(ids)
}

impl From<CacheEntry> for messages::UsageRecord {
    fn from(entry: CacheEntry) -> Self {
        messages::UsageRecord {
            id: entry.id,
            in_use: entry.is_in_use,
            size: entry.size,
            created_at: Some(entry.created.into()),
            last_used_at: Some(entry.last_used.into()),
            usage_count: entry.uses,
            record_type: entry.kind.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_is_not_understood_deletes_nothing() {
        let read = |filter: &str| {
            let filter = vec![filter.to_owned()];
            PruneOptions::read(&messages::PruneRequest { filter, ..Default::default() })
        };
        assert_eq!(read(""), Ok(PruneOptions::default()));
        assert_eq!(read("id~=ab").unwrap().ids, ["ab"]);
        for filter in ["type==regular", "id~=ab,shared", "id~="] {
            assert!(read(filter).is_err(), "{filter}");
        }
    }
}
