//! The build cache in `docker system df` and `docker builder prune`.
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    events::now,
    filters::Filters,
    params::Params,
    routes::ok,
    times,
};
use axum::extract::{Path, State};
use chrono::DateTime;
use serde_json::{Value, json};
use shoal_build::{CacheRecord, ContextKey, Prune, Pruned};
use shoal_common::{spawn_blocking, spawn_to_end};
use std::sync::Arc;

/// `docker system prune` passes its filters for labels on.
const FILTERS: [&str; 5] = ["until", "unused-for", "id", "label", "label!"];

pub(in crate::routes) async fn usage(ctx: &ApiContext) -> Result<Value, ApiError> {
    let (builder, in_use) = (Arc::clone(&ctx.builder), ctx.builder.is_building());
    let shown = |record: CacheRecord| {
        json!({
            "ID": record.id,
            "Type": kind(&record),
            "Description": "",
            "InUse": in_use,
            "Shared": false,
            "Size": record.size,
            "CreatedAt": record.created,
            "LastUsedAt": record.last_used,
            "UsageCount": record.uses,
        })
    };
    Ok(spawn_blocking(move || builder.cache()).await?.into_iter().map(shown).collect())
}

/// BuildKit's name for the kind of a record.
pub(super) fn kind(record: &CacheRecord) -> &'static str {
    match record.mount {
        Some(_) if record.is_context => "source.local",
        Some(_) => "exec.cachemount",
        None => "regular",
    }
}

/// A client that asks only for free space does not want the whole cache deleted.
pub(super) fn only_as_needed(mut prune: Prune) -> Prune {
    if prune.free > 0 && prune.keep == 0 {
        prune.keep = u64::MAX;
    }
    prune
}

pub(super) async fn kept_files(State(ctx): State<ApiContext>, Path(key): Path<String>) -> Answer {
    let key: ContextKey = key.parse()?;
    Ok(ok(json!(spawn_blocking(move || ctx.builder.kept_files(&key)).await?)))
}

/// `all` changes nothing: no image needs a record of the cache, so all of them are dangling.
pub(super) async fn prune(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filters = Filters::parse(params.get("filters"), &FILTERS)?;
    let mut prune =
        Prune { ids: filters.values("id").map(str::to_owned).collect(), ..Prune::default() };
    if let Some(value) = filters.values("until").chain(filters.values("unused-for")).next() {
        let bad = || ApiError::bad(format!("invalid filter 'until={value}': not a time"));
        let time = times::parse_before(value, now()).ok_or_else(bad)?;
        prune.unused_since = Some(DateTime::from_timestamp_nanos(time.0));
    }
    for name in ["keep-storage", "reserved-space", "max-used-space"] {
        prune.keep = prune.keep.max(params.number(name)?.unwrap_or_default());
    }
    prune.free = params.number("min-free-space")?.unwrap_or_default();
    let prune = only_as_needed(prune);
    // No record has a label.
    let Pruned { ids, reclaimed } = match filters.has("label") {
        true => Pruned::default(),
        false => spawn_to_end(async move { ctx.builder.prune(prune).await }).await??,
    };
    let ids = (!ids.is_empty()).then_some(ids);
    Ok(ok(json!({ "CachesDeleted": ids, "SpaceReclaimed": reclaimed })))
}
