//! Lists and inspections.
use super::{
    exec::Execs,
    filter::ContainerFilter,
    ok,
    views::{measure, views},
};
use crate::{
    api_version::{ApiVersion, DOCKER_29},
    context::ApiContext,
    convert::containers::{self as convert, ContainerView, Details},
    convert::paths,
    error::{Answer, ApiError},
    filters::Filters,
    params::Params,
};
use axum::{
    Extension,
    extract::{Path, State},
    http::StatusCode,
};
use chrono::Utc;
use shoal_common::spawn_blocking;
use shoal_containers::RuntimeError;
use std::{collections::BTreeSet, sync::Arc};

/// From this version on, a list has the containers' annotations.
const HAS_ANNOTATIONS: ApiVersion = ApiVersion(1, 46);

pub(super) async fn list(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Answer {
    let filters = Filters::parse(params.get("filters"), &ContainerFilter::KEYS)?;
    let limit = params.number::<i64>("limit")?.and_then(|n| usize::try_from(n).ok());
    let limit = limit.filter(|n| *n > 0);
    let all = params.flag("all") || limit.is_some() || filters.has("status");
    let mut containers = views(&ctx, ctx.runtime.list()).await?;
    let ancestors = ancestors(&ctx, &filters).await?;
    let filter = ContainerFilter::new(filters, ancestors, &containers)?;
    let all = all || filter.selects_exited();
    let shown = |c: &ContainerView| all || convert::is_active(&c.info);
    containers.retain(|c| shown(c) && filter.includes(c));
    containers.sort_by_key(|c| std::cmp::Reverse(c.info.created));
    containers.truncate(limit.unwrap_or(usize::MAX));
    if params.flag("size") {
        for container in &mut containers {
            match measure(&ctx, container).await {
                // It was removed meanwhile.
                Err(e) if e.status == StatusCode::NOT_FOUND => {}
                measured => measured?,
            }
        }
    }
    let now = Utc::now();
    let out = containers.iter().map(|c| {
        let mut shown = convert::summary(c, now);
        paths::of_container(&ctx.daemon, &mut shown);
        if version < HAS_ANNOTATIONS
            && let Some(host) = shown["HostConfig"].as_object_mut()
        {
            host.remove("Annotations");
        }
        if version >= DOCKER_29 {
            shown["Health"] = convert::health_summary(&c.info);
        }
        shown
    });
    Ok(ok(out.collect()))
}

/// Ids of the images that the filter `ancestor` names.
async fn ancestors(ctx: &ApiContext, filters: &Filters) -> Result<BTreeSet<String>, ApiError> {
    let names: Vec<String> = filters.values("ancestor").map(str::to_owned).collect();
    let images = ctx.images.clone();
    let found =
        move || names.iter().filter_map(|name| Some(images.resolve(name).ok()?.id)).collect();
    Ok(spawn_blocking(found).await?)
}

pub(super) async fn inspect(
    State(ctx): State<ApiContext>,
    Extension(execs): Extension<Arc<Execs>>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    ctx.runtime.wait_for_start(&id).await?;
    let found = views(&ctx, vec![ctx.runtime.inspect(&id)?]).await?;
    let missing = || RuntimeError::NotFound { reference: id.clone() };
    let mut container = found.into_iter().next().ok_or_else(missing)?;
    if params.flag("size") {
        measure(&ctx, &mut container).await?;
    }
    let details = Details {
        restarts: ctx.containers.restart_count(&container.info.id),
        execs: execs.of(&container.info.id),
        data_root: &ctx.daemon.data_root,
        version,
    };
    let mut shown = convert::container(&container, &details);
    paths::of_container(&ctx.daemon, &mut shown);
    Ok(ok(shown))
}
