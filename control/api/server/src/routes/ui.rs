//! The web page for operators (`--ui`): its files, compiled into the program. What it shows comes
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

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("ui/", $name)))),*] };
}

/// Names below `/ui/`, and contents.
const FILES: &[(&str, &str)] = files![
    "page.html",
    "page.css",
    "api.js",
    "dom.js",
    "flows.js",
    "format.js",
    "frame.js",
    "layout.js",
    "lists.js",
    "log.js",
    "login.js",
    "map.js",
    "model.js",
    "page.js",
    "parts.js",
    "plot.js",
    "rates.js",
    "sources.js",
    "views/history.js",
    "views/nodes.js",
    "views/overview.js",
    "views/routes.js",
    "views/schedules.js",
    "views/service.js",
    "views/services.js",
    "views/stacks.js",
    "views/traffic.js",
    "views/volumes.js",
];

pub(super) fn routes() -> Router<ApiContext> {
    ["/ui", "/ui/", "/ui/{*file}"]
        .into_iter()
        .fold(Router::new(), |routes, path| routes.route(path, get(file)))
}

async fn file(State(ctx): State<ApiContext>, uri: Uri) -> Answer {
    let missing = ApiError::no_such_route;
    let name = match uri.path().strip_prefix("/ui/") {
        _ if !ctx.ui => return Err(missing()),
        // Relative, as a proxy may serve the API below another path.
        None => return Ok(Redirect::temporary("ui/").into_response()),
        Some("") => "page.html",
        Some(name) => name,
    };
    let (_, text) = FILES.iter().find(|(known, _)| *known == name).ok_or_else(missing)?;
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "text/html; charset=utf-8",
    };
    Ok(([(header::CONTENT_TYPE, kind)], *text).into_response())
}
