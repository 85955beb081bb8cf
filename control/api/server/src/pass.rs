//! Calls a router from a handler.
use axum::{Router, extract::Request, response::Response};
use tower::ServiceExt;

/// Passes a request on to other routes, and returns their response.
pub(crate) async fn pass(routes: Router, request: Request) -> Response {
    match routes.oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}
