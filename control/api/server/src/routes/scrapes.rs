//! Prometheus's service discovery, and the scrapes that a manager forwards to nodes.
mod targets;

use super::{methods::get, ok};
use crate::{
    browser,
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    limits::Limits,
    metrics::{TEXT_FORMAT, of_services},
};
use axum::{
    Extension, Router,
    body::{Body, to_bytes},
    extract::{Path, Request, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_model::{Node, NodeState};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// Where a manager reads the pages of another node.
const LOCAL: &str = "/shoal/metrics/local";
/// A node's page that is filtered for a token must fit into this, or the scrape fails.
const MAX_FILTERED_BYTES: usize = 64 << 20;
/// A longer error message from a node is dropped.
const MAX_ERROR_BYTES: usize = 4 << 10;
/// The time for a node's response to begin. It exceeds the time that a node gives a task.
const TIME_LIMIT: Duration = Duration::from_secs(70);
const FORWARDED_HEADERS: [&str; 2] = ["accept", "x-prometheus-scrape-timeout-seconds"];
const FORMATS: [&str; 3] =
    ["text/plain", "application/openmetrics-text", "application/vnd.google.protobuf"];

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/metrics/targets", get(discover))
        .route("/shoal/metrics/nodes/{id}", get(of_node))
        .route("/shoal/metrics/tasks/{id}", get(of_task))
        .route(LOCAL, get(of_this_node))
        .route("/shoal/metrics/local/{id}", get(of_local_task))
}

/// Targets have the address that the client used, which is known to reach this manager and to match
/// its certificate.
async fn discover(
    State(ctx): State<ApiContext>,
    limits: Limits,
    uri: Uri,
    headers: HeaderMap,
) -> Answer {
    let address = browser::host(&headers).or(uri.authority().map(|it| it.as_str()));
    let address = address.filter(|it| it.len() <= targets::MAX_ADDRESS_BYTES);
    let address = address.ok_or_else(|| ApiError::bad("the request needs a valid Host header"))?;
    let groups = ctx.read(|state| targets::list(state, limits.scope(state).as_ref(), address))?;
    Ok(ok(json!(groups)))
}

async fn of_node(
    State(ctx): State<ApiContext>,
    Extension(cluster): Extension<Cluster>,
    limits: Limits,
    Path(id): Path<String>,
) -> Answer {
    let node = ctx.read(|state| state.nodes.get(&id).cloned())?;
    let node = node.ok_or_else(|| ApiError::not_found(format!("node {id} not found")))?;
    let visible = ctx.read(|state| {
        let scope = limits.scope(state).filter(|scope| !scope.has_all_stacks())?;
        let services = state.services.values().filter(|service| scope.has_service(service));
        Some(BTreeSet::from_iter(services.map(|service| service.name().to_owned())))
    })?;
    let response = fetch(&cluster, &node, LOCAL, &HeaderMap::new()).await?;
    let Some(visible) = visible else { return Ok(response) };
    let page = to_bytes(response.into_body(), MAX_FILTERED_BYTES).await;
    let page = page.map_err(|error| unavailable(&node, &error.to_string()))?;
    let filter =
        move || of_services(&String::from_utf8_lossy(&page), |name| visible.contains(name));
    Ok(as_page(spawn_blocking(filter).await?.into_response()))
}

/// The gate has checked that the task belongs to the token's stacks.
async fn of_task(
    State(ctx): State<ApiContext>,
    Extension(cluster): Extension<Cluster>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Answer {
    let node =
        ctx.read(|state| state.nodes.get(state.tasks.get(&id)?.node_id.as_ref()?).cloned())?;
    let node = node.ok_or_else(|| ApiError::not_found(format!("task {id} not found")))?;
    fetch(&cluster, &node, &format!("{LOCAL}/{id}"), &headers).await
}

async fn of_this_node(State(ctx): State<ApiContext>) -> Response {
    ([(header::CONTENT_TYPE, TEXT_FORMAT)], ctx.metrics.of_node().await).into_response()
}

async fn of_local_task(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Answer {
    Ok(as_page(ctx.metrics.of_task(id, headers).await?))
}

#[shoal_common::boxed]
async fn fetch(cluster: &Cluster, node: &Node, path: &str, headers: &HeaderMap) -> Answer {
    if node.status.state == NodeState::Down {
        return Err(unavailable(node, "the node is down"));
    }
    let mut request = Request::get(path);
    for name in FORWARDED_HEADERS {
        if let Some(value) = headers.get(name) {
            request = request.header(name, value);
        }
    }
    let request = request.body(Body::empty()).map_err(|error| ApiError::bad(error.to_string()))?;
    let exchange = async {
        let response = cluster.forward(node, request).await?;
        if response.status() == StatusCode::OK {
            return Ok(as_page(response));
        }
        let body = to_bytes(response.into_body(), MAX_ERROR_BYTES).await.unwrap_or_default();
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = error["message"].as_str().unwrap_or("the node's response is invalid");
        Err(unavailable(node, reason))
    };
    timeout(TIME_LIMIT, exchange)
        .await
        .map_err(|_| unavailable(node, "the node does not respond"))?
}

/// Keeps only the body and a metrics format. The web UI has the same origin, so a browser must never
/// take a task's page for HTML or a script.
fn as_page(response: Response) -> Response {
    let (head, body) = response.into_parts();
    let given = head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    // Of a list of types, browsers use the last.
    let known = given.filter(|value| {
        !value.contains(',') && FORMATS.contains(&value.split(';').next().unwrap_or_default())
    });
    let headers = [
        (header::CONTENT_TYPE, known.unwrap_or(TEXT_FORMAT)),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, body).into_response()
}

fn unavailable(node: &Node, reason: &str) -> ApiError {
    tracing::debug!(node = node.id, reason, "a forwarded scrape failed");
    let text = format!("the scrape failed on {}: {reason}", node.hostname());
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_keeps_only_a_metrics_format_of_its_headers() {
        let open_metrics = "application/openmetrics-text; version=1.0.0";
        for (given, served) in [
            (open_metrics, open_metrics),
            ("text/html", TEXT_FORMAT),
            ("text/plain; a=b, text/html", TEXT_FORMAT),
        ] {
            let page = as_page([("content-type", given), ("set-cookie", "a=b")].into_response());
            assert_eq!(page.headers()["content-type"], served);
            assert!(!page.headers().contains_key("set-cookie"));
        }
    }
}
