//! Routes, one file per kind of object.
mod access;
mod auth;
mod balancer;
mod bans;
mod binds;
mod build;
mod cluster_volumes;
mod container_files;
mod container_usage;
mod containers;
mod cuts;
mod dependencies;
mod diagnosis;
mod events;
mod exec;
mod guests;
mod hosts;
mod http;
pub(crate) mod image_copies;
mod images;
mod labels;
mod log_level;
mod methods;
mod networks;
pub(crate) mod nodes;
mod overlay;
mod pitfalls;
mod plugins;
mod policies;
mod progress;
mod protection;
mod pull;
mod schedules;
mod scrapes;
mod service_usage;
mod services;
mod stack_check;
mod swarm;
mod system;
mod tasks;
mod ui;
mod unneeded;
pub(crate) mod volume_archives;
mod volume_conversions;
mod volume_deletions;
mod volume_guards;
mod volume_recovery;
mod volumes;

use crate::{
    context::{ApiContext, FeatureRoute},
    error::{Answer, ApiError},
};
use axum::{
    Extension, Json, Router,
    http::StatusCode,
    response::{IntoResponse, Response},
};
pub(crate) use containers::linked_path;
use serde_json::Value;
use shoal_common::spawn_blocking;
use std::sync::Arc;

/// All routes, without version prefix.
pub(crate) fn all(features: Vec<FeatureRoute>) -> Router<ApiContext> {
    let of_features: Router<ApiContext> =
        features.into_iter().fold(Router::new(), |all, route| all.route(route.path, route.handler));
    Router::new()
        .merge(system::routes())
        .merge(swarm::routes())
        .merge(nodes::routes())
        .merge(services::routes())
        .merge(stack_check::routes())
        .merge(service_usage::routes())
        .merge(tasks::routes())
        .merge(networks::routes())
        .merge(guests::routes())
        .merge(dependencies::routes())
        .merge(events::routes())
        .merge(images::routes())
        .merge(build::routes())
        .merge(access::routes())
        .merge(auth::routes())
        .merge(pull::routes())
        .merge(image_copies::routes())
        .merge(containers::routes())
        .merge(container_files::routes())
        .merge(container_usage::routes())
        .merge(exec::routes())
        .merge(volumes::routes())
        .merge(binds::routes())
        .merge(cluster_volumes::routes())
        .merge(volume_conversions::routes())
        .merge(volume_deletions::routes())
        .merge(volume_recovery::routes())
        .merge(volume_archives::routes())
        .merge(of_features)
        .merge(plugins::routes())
        .merge(balancer::routes())
        .merge(bans::routes())
        .merge(policies::routes())
        .merge(cuts::routes())
        .merge(http::routes())
        .merge(overlay::routes())
        .merge(diagnosis::routes())
        .merge(log_level::routes())
        .merge(hosts::routes())
        .merge(schedules::routes())
        .merge(scrapes::routes())
        .merge(ui::routes())
        .layer(Extension(Arc::new(exec::Execs::default())))
        .layer(Extension(containers::Pruning::default()))
        .fallback(page_not_found)
        .method_not_allowed_fallback(page_not_found)
}

async fn page_not_found() -> ApiError {
    ApiError::no_such_route()
}

/// A response with status 200 and a JSON body.
pub fn ok(value: Value) -> Response {
    Json(value).into_response()
}

/// Makes a large response on a blocking thread, so that no other request waits for it.
async fn ok_blocking(make: impl FnOnce() -> Value + Send + 'static) -> Answer {
    Ok(spawn_blocking(move || ok(make())).await?)
}

fn created(value: Value) -> Response {
    (StatusCode::CREATED, Json(value)).into_response()
}

fn done() -> Response {
    StatusCode::OK.into_response()
}

fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}
