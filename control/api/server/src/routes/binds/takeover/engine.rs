//! One client for both engines of this host, since Shoal has Docker's API.
use crate::{api_version::API_VERSION, context::ApiContext, error::ApiError, params, routes};
use axum::{
    Extension, Router,
    body::Body,
    extract::Request,
    http::{StatusCode, header, request::Builder},
    response::Response,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use shoal_common::{http1, spawn_blocking};
use shoal_engines::Docker;
use shoal_model::engines::Engine;
use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{net::UnixStream, time::timeout};
use tower::ServiceExt as _;

/// Docker responds to a stop only after the container's grace period.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub(super) enum EngineApi {
    Shoal(Router),
    Docker(PathBuf),
    /// Docker's daemon does not run, so every request fails.
    Stopped,
}

impl EngineApi {
    pub(super) async fn of(ctx: &ApiContext, engine: Engine) -> Result<EngineApi, ApiError> {
        if engine == Engine::Shoal {
            let routes = routes::all(Vec::new()).layer(Extension(API_VERSION));
            return Ok(EngineApi::Shoal(routes.with_state(ctx.clone())));
        }
        let docker = spawn_blocking(Docker::find).await?.map_err(failure)?;
        Ok(docker.and_then(|docker| docker.socket).map_or(EngineApi::Stopped, EngineApi::Docker))
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self, EngineApi::Stopped)
    }

    /// `None` if there is no such object.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, ApiError> {
        let Some(body) = unless_gone(self.send(Request::get(path), Body::empty()).await)? else {
            return Ok(None);
        };
        serde_json::from_slice(&params::bytes(body).await?).map_err(failure)
    }

    /// Sends no body for `null`.
    pub(super) async fn post(&self, path: &str, body: Value) -> Result<(), ApiError> {
        let request = Request::post(path).header(header::CONTENT_TYPE, "application/json");
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        self.send(request, body).await.map(drop)
    }

    pub(super) async fn delete(&self, path: &str) -> Result<(), ApiError> {
        unless_gone(self.send(Request::delete(path), Body::empty()).await).map(drop)
    }

    /// Returns the body of a successful response.
    pub(super) async fn send(&self, request: Builder, body: Body) -> Result<Body, ApiError> {
        let request = request.header(header::HOST, "docker").body(body).map_err(failure)?;
        let response = match self {
            EngineApi::Shoal(router) => router.clone().oneshot(request).await.map_err(failure)?,
            EngineApi::Docker(socket) => {
                timeout(RESPONSE_TIMEOUT, exchange(socket, request)).await.map_err(failure)??
            }
            EngineApi::Stopped => {
                return Err(ApiError::conflict("Docker's daemon does not run: start it"));
            }
        };
        let status = response.status();
        // A container is already stopped or started.
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(response.into_body());
        }
        let body = serde_json::from_slice::<Value>(&params::bytes(response.into_body()).await?);
        let message = body.as_ref().ok().and_then(|body| body["message"].as_str());
        Err(ApiError::new(status, message.unwrap_or(status.as_str())))
    }
}

async fn exchange(socket: &Path, request: Request) -> Result<Response, ApiError> {
    let stream = UnixStream::connect(socket).await.map_err(failure)?;
    let mut sender = http1::open::<_, Body>(stream).await.map_err(failure)?;
    Ok(sender.send_request(request).await.map_err(failure)?.map(Body::new))
}

pub(super) fn unless_gone<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
        result => result.map(Some),
    }
}

/// A name as a part of a path or query.
pub(super) fn escape(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

fn failure(error: impl fmt::Display) -> ApiError {
    ApiError::internal(format!("a request to the project's daemon failed: {error}"))
}
