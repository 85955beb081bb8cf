//! The web page for operators (`--ui`): four files, compiled into the program. What it shows comes
//! from the API's other routes.
use super::methods::get;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
};
use axum::{
    Router,
    extract::State,
    http::{Uri, header},
    response::{IntoResponse, Redirect},
};

const HTML: &str = include_str!("ui/page.html");
const CSS: &str = include_str!("ui/page.css");
const JAVASCRIPT: &str = include_str!("ui/page.js");
const MAP: &str = include_str!("ui/map.js");

pub(super) fn routes() -> Router<ApiContext> {
    ["/ui", "/ui/", "/ui/page.css", "/ui/page.js", "/ui/map.js"]
        .into_iter()
        .fold(Router::new(), |routes, path| routes.route(path, get(file)))
}

async fn file(State(ctx): State<ApiContext>, uri: Uri) -> Answer {
    let (kind, text) = match uri.path() {
        _ if !ctx.ui => return Err(ApiError::not_found("page not found")),
        // Relative, as a proxy may serve the API below another path.
        "/ui" => return Ok(Redirect::temporary("ui/").into_response()),
        "/ui/page.css" => ("text/css; charset=utf-8", CSS),
        "/ui/page.js" => ("text/javascript; charset=utf-8", JAVASCRIPT),
        "/ui/map.js" => ("text/javascript; charset=utf-8", MAP),
        _ => ("text/html; charset=utf-8", HTML),
    };
    Ok(([(header::CONTENT_TYPE, kind)], text).into_response())
}
