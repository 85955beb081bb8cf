//! Registry credentials: checking them, and storing them with a service.
use super::{methods::post, ok};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{Router, body::Body, extract::State, http::HeaderMap};
use serde_json::json;
use shoal_model::RegistryAuth;
use shoal_registry::Credentials;

/// Header with a client's credentials.
const HEADER: &str = "X-Registry-Auth";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/auth", post(login))
}

async fn login(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let body = params::bytes(body).await?;
    let credentials = Credentials::parse(&body)
        .map_err(|e| ApiError::bad(format!("invalid credentials: {e}")))?;
    ctx.puller.registries().login(&credentials).await?;
    Ok(ok(json!({ "Status": "Login Succeeded", "IdentityToken": "" })))
}

/// The credentials of a request. If there are none, or as in Docker unreadable ones, the registry
/// is asked anonymously.
pub(super) fn of_request(headers: &HeaderMap) -> Credentials {
    let Some(header) = headers.get(HEADER) else { return Credentials::default() };
    Credentials::decode(header.to_str().unwrap_or("?")).unwrap_or_else(|error| {
        tracing::warn!(%error, "ignored unreadable registry credentials of a client");
        Credentials::default()
    })
}

/// The credentials that a request gives to a service.
pub(super) fn of_service(headers: &HeaderMap, params: &Params) -> Result<RegistryAuth, ApiError> {
    let from = match params.get("registryAuthFrom") {
        None | Some("spec") => RegistryAuth::Present,
        Some("previous-spec") => RegistryAuth::Previous,
        Some(other) => {
            return Err(ApiError::bad(format!("unsupported registryAuthFrom value: {other:?}")));
        }
    };
    // Clients send anonymous credentials by default. These change nothing.
    if of_request(headers).is_anonymous() {
        return Ok(from);
    }
    let header = headers.get(HEADER).map(|header| header.as_bytes().to_vec());
    Ok(header.map_or(from, |header| RegistryAuth::New(header.into())))
}
