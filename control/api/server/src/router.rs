//! The router: API versions, the headers of every response, and unknown paths.
use crate::{
    api_version::{API_VERSION, check_version, split},
    browser,
    cluster::{Cluster, NodeApis},
    context::ApiContext,
    error::ApiError,
    fence::pass_fenced,
    gate::Gate,
    params, routes,
};
use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, Uri, header, uri::PathAndQuery},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};
use shoal_model::{ERROR_HEADER, ErrorCode, PROTOCOL_HEADER, ProtocolLevel};
use std::sync::Arc;

/// The API of this node, with and without a version in the path.
pub fn router(ctx: ApiContext) -> Router {
    authorized(&ctx, versioned(&ctx), false)
}

/// The API of this node, and the same one with the containers of all nodes.
pub fn cluster_routers(ctx: ApiContext, nodes: Arc<dyn NodeApis>) -> (Router, Router) {
    let cluster = Cluster::new(ctx.clone(), nodes, versioned(&ctx));
    let own = authorized(&ctx, cluster.clone().own_routes(), false);
    (own, authorized(&ctx, cluster.routes(), false))
}

/// The lists, inspections and events of this node's API, without variables and contents.
pub fn read_only_router(ctx: ApiContext, nodes: Arc<dyn NodeApis>) -> Router {
    authorized(&ctx, Cluster::new(ctx.clone(), nodes, versioned(&ctx)).own_routes(), true)
}

fn versioned(ctx: &ApiContext) -> Router {
    let linearizable = middleware::from_fn_with_state(ctx.clone(), linearizable);
    let routes = routes::all((ctx.feature_routes)()).layer(linearizable).with_state(ctx.clone());
    let ctx = ctx.clone();
    Router::new().fallback(move |request: Request| answer(ctx.clone(), routes.clone(), request))
}

/// Adds the checks of tokens, of browsers' requests and of authorization plugins, the audit log, and
/// the headers of every response.
fn authorized(ctx: &ApiContext, routes: Router, is_read_only: bool) -> Router {
    let server: Arc<str> = format!("Shoal/{} (linux)", ctx.daemon.version).into();
    let (ctx, gate) = (ctx.clone(), Gate::new(ctx.clone(), is_read_only));
    Router::new().fallback(move |request: Request| {
        respond(ctx.clone(), Arc::clone(&gate), routes.clone(), server.clone(), request)
    })
}

/// Kinds of objects that are looked up in the cluster's state. Networks may be this node's own, so
/// their handlers wait themselves.
const CLUSTER_OBJECTS: [&str; 5] = ["nodes", "services", "tasks", "secrets", "configs"];

/// Makes reads linearizable: on a manager, a request about cluster objects sees every change that
/// any manager has acknowledged before it.
async fn linearizable(State(ctx): State<ApiContext>, request: Request, next: Next) -> Response {
    let path = request.uri().path().trim_start_matches('/');
    let kind = path.split('/').next().unwrap_or_default();
    // Creating an object reads nothing from this manager's state.
    let of_cluster = !path.ends_with("/create") && CLUSTER_OBJECTS.contains(&kind)
        || matches!(path, "swarm" | "swarm/update" | "swarm/unlockkey");
    // The check of a token has caught up already.
    let has_token = request.extensions().get::<Arc<shoal_model::access::Permit>>().is_some();
    // A node that does not manage refuses here, since it might begin to before the handler reads.
    if of_cluster
        && !has_token
        && let Err(refusal) = ctx.swarm.catch_up().await
    {
        return ApiError::from(refusal).into_response();
    }
    next.run(request).await
}

async fn respond(
    ctx: ApiContext,
    gate: Arc<Gate>,
    routes: Router,
    server: Arc<str>,
    mut request: Request,
) -> Response {
    if let Some(uri) = without_repeated_slashes(request.uri()) {
        *request.uri_mut() = uri;
    }
    let checked = if ctx.ui { browser::check(&request, &ctx.daemon.hostname) } else { Ok(()) };
    let identified = |request: Request| async {
        match checked {
            Ok(()) => ctx.authorization.check(request, |it| gate.authorize(routes, it)).await,
            Err(refusal) => {
                // A client that is still writing would see a broken connection.
                drop(params::buffer(request.into_body()).await);
                refusal.into_response()
            }
        }
    };
    let mut response = gate.identify(request, identified).await;
    let status = response.status().as_u16();
    let headers = response.headers_mut();
    headers.insert(PROTOCOL_HEADER, HeaderValue::from(ProtocolLevel::CURRENT.number()));
    // The rejections of axum's extractors have no code yet.
    if status >= 400 {
        let general = HeaderValue::from_static(ErrorCode::of_status(status).as_str());
        headers.entry(ERROR_HEADER).or_insert(general);
    }
    if ctx.ui {
        browser::protect(headers);
    }
    headers.insert("Api-Version", HeaderValue::from_static("1.53"));
    headers.insert("Docker-Experimental", HeaderValue::from_static("false"));
    headers.insert("Ostype", HeaderValue::from_static("linux"));
    if let Ok(server) = HeaderValue::from_str(&server) {
        headers.insert(header::SERVER, server);
    }
    response
}

async fn answer(ctx: ApiContext, routes: Router, mut request: Request) -> Response {
    let checked = take_version(&mut request);
    let linked = routes::linked_path(&ctx, request.uri().path());
    if let Some(uri) = linked.and_then(|path| with_path(request.uri(), path).ok()) {
        *request.uri_mut() = uri;
    }
    // The body is read first: a client that is still writing would see a response as a broken
    // connection. Only uploads of files have no bound, and their handlers read them.
    if !is_upload(request.method(), request.uri().path()) {
        let (parts, body) = request.into_parts();
        let content_type = parts.headers.get(header::CONTENT_TYPE);
        let max = params::max_json(parts.uri.path());
        let body = params::buffer_json(max, body, content_type).await;
        request = Request::from_parts(parts, body);
    }
    match checked {
        Ok(()) => pass_fenced(&ctx, routes, request).await.into_response(),
        Err(e) => e.into_response(),
    }
}

/// Whether a request uploads the files of a build, an image, a container or a volume.
fn is_upload(method: &Method, path: &str) -> bool {
    let container = path.strip_prefix("/containers/").or(path.strip_prefix("/shoal/volumes/"));
    let archive = container.is_some_and(|rest| rest.ends_with("/archive"));
    ["/build", "/images/create", "/images/load"].contains(&path)
        || path.starts_with("/moby.buildkit.v1.")
        || archive && method == Method::PUT
}

/// Removes the version from the path and checks it.
fn take_version(request: &mut Request<Body>) -> Result<(), ApiError> {
    let path = request.uri().path();
    let (version, bare) = match split(path) {
        Some((version, bare)) => (check_version(version)?, bare.to_owned()),
        None => (API_VERSION, path.to_owned()),
    };
    *request.uri_mut() = with_path(request.uri(), bare)?;
    request.extensions_mut().insert(version);
    Ok(())
}

/// The same URI with another path.
fn with_path(uri: &Uri, path: String) -> Result<Uri, ApiError> {
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query =
        Some(PathAndQuery::try_from(target).map_err(|_| ApiError::no_such_route())?);
    Uri::from_parts(parts).map_err(|e| ApiError::bad(e.to_string()))
}

/// The URI with single slashes; `None` if it has no others. Clients put a container's name into the
/// path as lists return it, with its slash, or end the server's address with one. Docker redirects
/// them.
fn without_repeated_slashes(uri: &Uri) -> Option<Uri> {
    let mut path = uri.path().to_owned();
    if !path.contains("//") {
        return None;
    }
    while path.contains("//") {
        path = path.replace("//", "/");
    }
    with_path(uri, path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uploads_of_files_have_no_bound() {
        assert!(is_upload(&Method::POST, "/images/load"));
        assert!(is_upload(&Method::PUT, "/containers/web/archive"));
        assert!(!is_upload(&Method::GET, "/containers/web/archive"));
        assert!(!is_upload(&Method::POST, "/containers/archive/start"));
    }
}
