//! Docker's calls that this version does not support. The refusal names the feature.
use super::methods::post;
use crate::{context::ApiContext, error::ApiError};
use axum::Router;

pub(super) fn routes() -> Router<ApiContext> {
    // With these two calls buildx builds in Docker's daemon.
    Router::new().route("/grpc", post(buildkit)).route("/session", post(buildkit))
}

async fn buildkit() -> ApiError {
    ApiError::unsupported("set DOCKER_BUILDKIT=0 to build with Buildah: BuildKit in the daemon is")
}
