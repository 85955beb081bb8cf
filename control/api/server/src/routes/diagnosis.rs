//! What is wrong with the cluster, a service or this host. These routes are not part of Docker's
//! API.
use super::methods::{get, post};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    lookup,
    params::{self, Params},
};
use axum::{
    Extension, Json, Router,
    body::Body,
    extract::{Path, State},
    response::IntoResponse,
};

const DOCKER_USER_RULES: &str = "/shoal/docker-user-rules";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/status", get(status))
        .route("/shoal/services/{service}/explanation", get(explain_service))
        .route("/shoal/requests", get(requests))
        .route("/shoal/host-check", post(check_host))
        .route(DOCKER_USER_RULES, get(docker_user_rules))
        .route("/shoal/nodes/{hostname}/docker-user-rules", get(docker_user_rules_of_node))
}

async fn status(State(ctx): State<ApiContext>, params: Params) -> Answer {
    Ok(Json(ctx.diagnosis.status(params.flag("probe")).await).into_response())
}

async fn explain_service(State(ctx): State<ApiContext>, Path(reference): Path<String>) -> Answer {
    ctx.swarm.catch_up().await?;
    let id = ctx.read(|state| lookup::service(state, &reference).map(|s| s.id.clone()))??;
    Ok(Json(ctx.diagnosis.explain_service(&id).await?).into_response())
}

async fn requests(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let name = |reference| {
        ctx.read(|state| lookup::service(state, reference).map(|found| found.name().to_owned()))?
    };
    let service = params.get("service").filter(|text| !text.is_empty()).map(name).transpose()?;
    Ok(Json(ctx.diagnosis.requests(service, params.flag("history")).await?).into_response())
}

/// Takes the body of `/swarm/init` or `/swarm/join`.
async fn check_host(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let request = params::json(body).await?;
    Ok(Json(ctx.diagnosis.check_host(request).await?).into_response())
}

async fn docker_user_rules(State(ctx): State<ApiContext>) -> Answer {
    Ok(Json(ctx.diagnosis.docker_user_rules().await?).into_response())
}

async fn docker_user_rules_of_node(
    cluster: Option<Extension<Cluster>>,
    Path(hostname): Path<String>,
) -> Answer {
    let cluster = cluster.ok_or_else(|| ApiError::unsupported("asking other nodes here is"))?;
    Ok(Json(cluster.get_at(&hostname, DOCKER_USER_RULES).await?).into_response())
}
