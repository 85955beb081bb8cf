//! The cluster's HTTP proxy. These routes are not part of Docker's API.
use super::{
    methods::{get, post},
    ok,
};
use crate::{
    context::ApiContext,
    convert::{host_conflicts::host_conflicts, sites::sites},
    error::{Answer, ApiError},
    limits::Limits,
    params::{self, Params},
};
use axum::{
    Router, body::Body, extract::State, http::header::CONTENT_TYPE, response::IntoResponse,
};
use serde_json::json;
use shoal_common::spawn_blocking;
use shoal_model::{
    ControlCall, HttpCall,
    api::{HostConflict, HostConflicts},
};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/http", get(inspect).post(set).delete(disable))
        .route("/shoal/http/certificates", post(import))
        .route("/shoal/http/routes", get(list))
}

async fn inspect(State(ctx): State<ApiContext>) -> Answer {
    call(&ctx, HttpCall::Inspect).await
}

/// With `conflicts`, the response has only those.
async fn list(State(ctx): State<ApiContext>, limits: Limits, params: Params) -> Answer {
    if params.flag("conflicts") {
        // The leader's overview may not have a service yet that was just created.
        ctx.swarm.catch_up().await?;
        let find = move || {
            let copy = ctx.read(shoal_model::State::clone)?;
            Ok::<_, ApiError>(conflicts(&ctx, &limits, &copy))
        };
        return Ok(ok(json!(HostConflicts { conflicts: spawn_blocking(find).await?? })));
    }
    let overview = ctx.swarm.call(ControlCall::Http(HttpCall::Inspect)).await?;
    let overview = serde_json::from_str::<shoal_routes::Overview>(&overview);
    Ok(ok(sites(&overview.map_err(|error| ApiError::internal(error.to_string()))?)))
}

/// The conflicts about hosts in a copy of the state, as far as the client may see them. Blocks.
pub(super) fn conflicts(
    ctx: &ApiContext,
    limits: &Limits,
    copy: &shoal_model::State,
) -> Vec<HostConflict> {
    let scope = limits.scope(copy);
    let may_see = |name: &str| {
        scope.as_ref().is_none_or(|scope| {
            copy.service_named(name).is_some_and(|service| scope.has_service(service))
        })
    };
    host_conflicts(&ctx.swarm.rehearse_routes(copy), &may_see)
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
