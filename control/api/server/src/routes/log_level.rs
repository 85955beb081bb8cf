//! The log filter of this node's processes. These routes are not part of Docker's API.
use super::methods::{delete, get, post};
use crate::{context::ApiContext, error::Answer, params};
use axum::{Json, Router, body::Body, extract::State, response::IntoResponse};
use shoal_model::{LogLevelRequest, api::NewLogFilter};

const PATH: &str = "/shoal/log-level";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route(PATH, get(show)).route(PATH, post(set)).route(PATH, delete(reset))
}

async fn show(State(ctx): State<ApiContext>) -> Answer {
    respond(&ctx, LogLevelRequest::Show).await
}

async fn set(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let NewLogFilter { filter } = params::json(body).await?;
    respond(&ctx, LogLevelRequest::Set(filter)).await
}

async fn reset(State(ctx): State<ApiContext>) -> Answer {
    respond(&ctx, LogLevelRequest::Reset).await
}

async fn respond(ctx: &ApiContext, request: LogLevelRequest) -> Answer {
    Ok(Json(ctx.diagnosis.log_level(request).await?).into_response())
}
