//! Containers of this node: those that clients create, and those of tasks.
mod attach;
mod create;
mod filter;
mod life;
mod list;
mod logs;
mod prune;
mod views;
mod wait;
mod websocket;

use super::{
    created, exec,
    methods::{any, delete, get, post},
    no_content, ok,
};
use crate::{context::ApiContext, error::ApiError};
use axum::Router;
pub(super) use prune::Pruning;
pub(crate) use views::linked_path;
pub(super) use views::{views, without_images};

/// Needs [`exec::Execs`] and [`Pruning`] as extensions.
pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/containers/json", get(list::list))
        .route("/containers/create", post(create::create))
        .route("/containers/prune", post(prune::prune))
        .route("/containers/{id}", delete(life::remove))
        .route("/containers/{id}/{alias}", delete(life::remove_link))
        .route("/containers/{id}/json", get(list::inspect))
        .route("/containers/{id}/logs", get(logs::logs))
        .route("/shoal/ended-logs/{service}", get(logs::ended_tasks))
        .route("/shoal/ended-logs/{service}/{id}", get(logs::of_ended_task))
        .route("/containers/{id}/start", post(life::start))
        .route("/containers/{id}/stop", post(life::stop))
        .route("/containers/{id}/restart", post(life::restart))
        .route("/containers/{id}/kill", post(life::kill))
        .route("/containers/{id}/pause", post(life::pause))
        .route("/containers/{id}/unpause", post(life::unpause))
        .route("/containers/{id}/rename", post(life::rename))
        .route("/containers/{id}/update", post(life::update))
        .route("/containers/{id}/resize", post(life::resize))
        .route("/containers/{id}/wait", post(wait::wait))
        .route("/containers/{id}/attach", post(attach::attach))
        .route("/containers/{id}/attach/ws", get(websocket::attach))
        .route("/containers/{id}/checkpoints", any(checkpoints))
}

async fn checkpoints() -> ApiError {
    ApiError::unsupported("checkpoints of containers are")
}
