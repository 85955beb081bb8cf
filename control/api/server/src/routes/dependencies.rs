//! Secrets and configs. Only a config's content is returned.
use super::{
    created, done, labels,
    methods::{get, post},
    no_content, ok, ok_blocking,
};
use crate::{
    context::ApiContext,
    convert::dependencies::dependency,
    error::{Answer, ApiError},
    filters::Filters,
    limits::Limits,
    lookup,
    params::{self, Params},
};
use axum::{
    Router,
    body::Body,
    extract::{Path, State},
};
use serde_json::json;
use shoal_labels::Place;
use shoal_model::{
    ControlCall, Dependency, DependencyKind, DependencySpec, api::DependencyPreview,
    borrowed_labels,
};
use std::sync::Arc;

/// Docker has the filter `names` for secrets only.
fn filters(kind: DependencyKind) -> &'static [&'static str] {
    match kind {
        DependencyKind::Secret => &["id", "name", "label", "names"],
        DependencyKind::Config => &["id", "name", "label"],
    }
}

pub(super) fn routes() -> Router<ApiContext> {
    of("/secrets", DependencyKind::Secret).merge(of("/configs", DependencyKind::Config))
}

fn of(path: &str, kind: DependencyKind) -> Router<ApiContext> {
    let list = move |ctx, limits, params| list(kind, ctx, limits, params);
    let create = move |ctx, limits, body| create(kind, ctx, limits, body);
    let inspect = move |ctx, reference| inspect(kind, ctx, reference);
    let remove = move |ctx, limits, reference| remove(kind, ctx, limits, reference);
    let update = move |ctx, limits, reference, params, body| {
        update(kind, ctx, limits, reference, params, body)
    };
    let preview = move |ctx, reference, body| preview(kind, ctx, reference, body);
    Router::new()
        .route(path, get(list))
        .route(&format!("{path}/create"), post(create))
        .route(&format!("{path}/{{id}}"), get(inspect).delete(remove))
        .route(&format!("{path}/{{id}}/update"), post(update))
        .route(&format!("/shoal{path}/{{id}}/preview"), post(preview))
}

async fn list(
    kind: DependencyKind,
    State(ctx): State<ApiContext>,
    limits: Limits,
    params: Params,
) -> Answer {
    let filters = Filters::parse(params.get("filters"), filters(kind))?;
    let all: Vec<Arc<Dependency>> = ctx.read(|state| {
        let all = state.dependencies(kind).values().filter(|one| !one.is_hidden());
        let scope = limits.scope(state);
        let all = all.filter(|one| scope.as_ref().is_none_or(|it| it.has_dependency(one)));
        all.filter(|one| matches(&filters, one)).cloned().collect()
    })?;
    ok_blocking(move || all.iter().map(|one| dependency(kind, one)).collect()).await
}

/// Filters by id and by name are alternatives of each other, as in SwarmKit.
fn matches(filters: &Filters, one: &Dependency) -> bool {
    let named = [
        filters.has("id").then(|| filters.prefix("id", &one.id)),
        filters.has("name").then(|| filters.prefix("name", &one.name)),
        filters.has("names").then(|| filters.exact("names", &one.name)),
    ];
    let mut results = named.into_iter().flatten().peekable();
    (results.peek().is_none() || results.any(|found| found))
        && filters.cluster_labels("label", |name| one.labels.get(name).map(String::as_str))
}

async fn create(
    kind: DependencyKind,
    State(ctx): State<ApiContext>,
    limits: Limits,
    body: Body,
) -> Answer {
    let spec: DependencySpec = params::json(body).await?;
    let warnings = labels::checked(place(kind), &borrowed_labels(spec.labels.as_ref()), &[])?;
    let id =
        limits.call(&ctx, ControlCall::CreateDependency { kind, spec: Box::new(spec) }).await?;
    Ok(labels::warned(created(json!({ "ID": id })), &warnings))
}

fn place(kind: DependencyKind) -> Place {
    match kind {
        DependencyKind::Secret => Place::Secret,
        DependencyKind::Config => Place::Config,
    }
}

/// The id of the object that `reference` names.
fn id_of(ctx: &ApiContext, kind: DependencyKind, reference: &str) -> Result<String, ApiError> {
    ctx.read(|state| lookup::dependency(state, kind, reference).map(|one| one.id.clone()))?
}

async fn inspect(
    kind: DependencyKind,
    State(ctx): State<ApiContext>,
    Path(reference): Path<String>,
) -> Answer {
    let found = ctx.read(|state| {
        lookup::dependency(state, kind, &reference).map(|one| dependency(kind, one))
    })?;
    Ok(ok(found?))
}

/// Tells whether an object has this content. An update tells the same by its refusal.
async fn preview(
    kind: DependencyKind,
    State(ctx): State<ApiContext>,
    Path(reference): Path<String>,
    body: Body,
) -> Answer {
    let spec: DependencySpec = params::json(body).await?;
    let is_same = ctx.read(|state| {
        lookup::dependency(state, kind, &reference).map(|one| {
            spec.data.as_ref() == Some(&one.content) && spec.templating == one.templating
        })
    })??;
    Ok(ok(json!(DependencyPreview { same: is_same })))
}

async fn remove(
    kind: DependencyKind,
    State(ctx): State<ApiContext>,
    limits: Limits,
    Path(reference): Path<String>,
) -> Answer {
    let id = id_of(&ctx, kind, &reference)?;
    limits.call(&ctx, ControlCall::RemoveDependency { kind, id }).await?;
    Ok(no_content())
}

async fn update(
    kind: DependencyKind,
    State(ctx): State<ApiContext>,
    limits: Limits,
    Path(reference): Path<String>,
    params: Params,
    body: Body,
) -> Answer {
    let version = params.version(kind.as_str())?;
    let spec: DependencySpec = params::json(body).await?;
    let id = id_of(&ctx, kind, &reference)?;
    let before = ctx.read(|state| {
        shoal_labels::check(
            place(kind),
            &borrowed_labels(lookup::dependency(state, kind, &id).ok().map(|one| &one.labels)),
        )
    })?;
    let warnings = labels::checked(place(kind), &borrowed_labels(spec.labels.as_ref()), &before)?;
    let spec = Box::new(spec);
    limits.call(&ctx, ControlCall::UpdateDependency { kind, id, version, spec }).await?;
    Ok(labels::warned(done(), &warnings))
}
