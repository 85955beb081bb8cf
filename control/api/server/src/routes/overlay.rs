//! The overlay between the nodes, for operators. This route is not part of Docker's API.
use super::methods::get;
use crate::{context::ApiContext, error::Answer, params::Params};
use axum::{Json, Router, extract::State, response::IntoResponse};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/shoal/overlay", get(overlay))
}

async fn overlay(State(ctx): State<ApiContext>, params: Params) -> Answer {
    if params.flag("all") {
        let mut all = ctx.tunnel.all_overlays().await?;
        all.sort_by(|a, b| a.node.cmp(&b.node));
        return Ok(Json(all).into_response());
    }
    Ok(Json(ctx.tunnel.overlay(params.flag("survey")).await?).into_response())
}
