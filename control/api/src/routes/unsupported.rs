//! Docker's calls that this version does not support. The refusal names the feature.
use super::{methods::post, ok};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
};
use axum::Router;
use serde_json::json;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/build", post(build))
        .route("/build/prune", post(build_prune))
        // With these two calls buildx builds in Docker's daemon.
        .route("/grpc", post(build))
        .route("/session", post(build))
}

async fn build() -> ApiError {
    ApiError::unsupported(
        "build images with docker buildx in a container (docker buildx create --use --driver \
         docker-container): building in the daemon is",
    )
}

/// There is no build cache.
async fn build_prune() -> Answer {
    Ok(ok(json!({ "CachesDeleted": null, "SpaceReclaimed": 0 })))
}
