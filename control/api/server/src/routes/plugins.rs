//! Plugins. Docker lists only managed ones here: those that it has installed from a registry and
//! runs itself. This version has none.
//!
//! Plugins that run as programs of their own are found by their sockets and used at once. `GET
//! /info` has their names.
use super::{
    methods::{any, get, post},
    ok,
};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    filters::Filters,
    params::Params,
};
use axum::{
    Router,
    extract::Path,
    http::{Method, StatusCode},
};
use serde_json::json;

const REMEDY: &str = "run the plugin as a program or container of its own: it is found by its \
    socket in /run/docker/plugins and does not need to be installed or enabled";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/plugins", get(list))
        // A client asks for the privileges before it installs a plugin.
        .route("/plugins/privileges", get(install))
        .route("/plugins/pull", post(install))
        .route("/plugins/create", post(install))
        .route("/plugins/{*name}", any(of_plugin))
}

async fn list(params: Params) -> Answer {
    Filters::parse(params.get("filters"), &["capability", "enabled"])?;
    Ok(ok(json!([])))
}

async fn install(params: Params) -> ApiError {
    let name = params.get("remote").or(params.get("name")).unwrap_or_default();
    let text = format!("installing plugin \"{name}\" is not supported in this version: {REMEDY}");
    ApiError::new(StatusCode::NOT_IMPLEMENTED, text)
}

/// Inspections, removals, and changes such as `enable`.
async fn of_plugin(method: Method, Path(path): Path<String>) -> ApiError {
    let change = path.rsplit_once('/').filter(|_| method == Method::POST);
    match change {
        Some((name, _)) => ApiError::not_found(format!("plugin \"{name}\" not found: {REMEDY}")),
        None => {
            let name = path.strip_suffix("/json").unwrap_or(&path);
            ApiError::not_found(format!("plugin \"{name}\" not found"))
        }
    }
}
