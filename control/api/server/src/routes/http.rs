//! The cluster's HTTP proxy. These routes are not part of Docker's API.
use super::{
    methods::{get, post},
    ok,
};
use crate::{
    context::ApiContext,
    convert::sites::sites,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Router, body::Body, extract::State, http::header::CONTENT_TYPE, response::IntoResponse,
};
use shoal_model::{ControlCall, HttpCall};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/http", get(inspect).post(set).delete(disable))
        .route("/shoal/http/certificates", post(import))
        .route("/shoal/http/routes", get(list))
}

async fn inspect(State(ctx): State<ApiContext>) -> Answer {
    call(&ctx, HttpCall::Inspect).await
}

async fn list(State(ctx): State<ApiContext>) -> Answer {
    let overview = ctx.swarm.call(ControlCall::Http(HttpCall::Inspect)).await?;
    let overview = serde_json::from_str::<shoal_routes::Overview>(&overview);
    Ok(ok(sites(&overview.map_err(|error| ApiError::internal(error.to_string()))?)))
}

async fn set(State(ctx): State<ApiContext>, params: Params, body: Body) -> Answer {
    let settings = params::json(body).await?;
    call(&ctx, HttpCall::Set { settings, dry_run: params.flag("dry-run") }).await
}

async fn disable(State(ctx): State<ApiContext>, params: Params) -> Answer {
    call(&ctx, HttpCall::Disable { certificates: params.flag("certificates") }).await
}

async fn import(State(ctx): State<ApiContext>, body: Body) -> Answer {
    call(&ctx, HttpCall::Import(Vec::from(params::bytes(body).await?).into())).await
}

async fn call(ctx: &ApiContext, call: HttpCall) -> Answer {
    let overview = ctx.swarm.call(ControlCall::Http(call)).await?;
    Ok(([(CONTENT_TYPE, "application/json")], overview).into_response())
}
