//! BuildKit's calls, which this version does not support. The error says what to set instead.
use super::methods::post;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
};
use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header},
    response::IntoResponse,
};
use hyper::{rt, server::conn::http2, service::service_fn};
use hyper_util::rt::TokioExecutor;
use shoal_common::spawn;
use std::{convert::Infallible, time::Duration};
use tokio::time::timeout;

const ADVICE: &str = "Shoal builds images without BuildKit: run `export DOCKER_BUILDKIT=0` and repeat \
    `docker build` or `docker compose`, or use `shoal build`";
/// gRPC's FAILED_PRECONDITION. Clients ignore UNIMPLEMENTED for some calls, and retry UNAVAILABLE.
const STATUS: &str = "9";
/// After this time the connection is closed. A client gives up at its first error.
const MAX_CONNECTION: Duration = Duration::from_secs(60);
/// The container that buildx starts if a daemon rejects `/grpc`.
const FALLBACK: &str = "buildx_buildkit_default";

pub(super) fn routes() -> Router<ApiContext> {
    // With these two calls buildx builds in Docker's daemon.
    Router::new().route("/grpc", post(grpc)).route("/session", post(async || rejection()))
}

fn rejection() -> ApiError {
    ApiError::unsupported("set DOCKER_BUILDKIT=0 to build with Buildah: BuildKit in the daemon is")
}

/// buildx hides an HTTP error, and builds in a container that keeps the image to itself. It does
/// print a gRPC error. A node that already has that container keeps building with it.
async fn grpc(State(ctx): State<ApiContext>, mut request: Request) -> Answer {
    let is_upgrade = request.headers().get(header::UPGRADE).is_some_and(|it| it == "h2c");
    if !is_upgrade || ctx.runtime.inspect(FALLBACK).is_ok() {
        return Err(rejection());
    }
    let upgrade = hyper::upgrade::on(&mut request);
    spawn(async move {
        let ended = timeout(MAX_CONNECTION, async { advise(upgrade.await?).await }).await;
        tracing::debug!(?ended, "told a BuildKit client to use the classic builder");
    });
    let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "h2c")];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

async fn advise(connection: impl rt::Read + rt::Write + Unpin) -> hyper::Result<()> {
    let headers =
        [("content-type", "application/grpc"), ("grpc-status", STATUS), ("grpc-message", ADVICE)];
    let fail =
        service_fn(move |_| std::future::ready(Ok::<_, Infallible>(headers.into_response())));
    http2::Builder::new(TokioExecutor::new()).serve_connection(connection, fail).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use hyper_util::rt::TokioIo;

    #[tokio::test]
    async fn each_call_of_a_buildkit_client_fails_with_the_variable_to_set() {
        let (client, server) = tokio::io::duplex(4096);
        spawn(advise(TokioIo::new(server)));
        let connected =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (mut sender, connection) = connected.await.unwrap();
        spawn(connection);
        let call = Request::post("http://node/moby.buildkit.v1.Control/ListWorkers");
        let response = sender.send_request(call.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.headers()["grpc-status"], "9");
        assert!(response.headers()["grpc-message"].to_str().unwrap().contains("DOCKER_BUILDKIT=0"));
    }
}
