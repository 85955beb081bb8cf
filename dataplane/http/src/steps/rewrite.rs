//! The steps that change the path or redirect.
use crate::{
    body::{Body, plain},
    cores::{headers, targets, urls},
};
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use regex::Regex;

const REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");
const BAD: StatusCode = StatusCode::BAD_REQUEST;

pub(crate) enum Rewrite {
    Scheme { scheme: String, port: Option<u16>, permanent: bool },
    Url { regex: Regex, replacement: String, permanent: bool },
    Strip(Vec<String>),
    StripMatching(Vec<Regex>),
    Add(String),
    Path { regex: Regex, replacement: String },
}

impl Rewrite {
    /// Changes the request, or returns a redirection.
    pub(super) fn apply(
        &self,
        head: &mut Parts,
        is_tls: bool,
    ) -> Result<Option<Response<Body>>, StatusCode> {
        let path = head.uri.path();
        let stripped = |prefix: &str| {
            let rest = urls::without_prefix(path, prefix)?;
            Some((rest.to_owned(), Some((headers::PREFIX, urls::as_url(prefix)))))
        };
        let change = match self {
            Rewrite::Scheme { scheme, port, permanent } => {
                let present = match &*headers::text(&head.headers, headers::PROTO).to_lowercase() {
                    "http" | "ws" => "http",
                    "https" | "wss" => "https",
                    _ => own_scheme(is_tls),
                };
                let host = headers::text(&head.headers, header::HOST);
                let new = urls::with_scheme((present, host, target(head)), scheme, *port);
                return new.map(|new| redirection(head, &new, *permanent)).transpose();
            }
            Rewrite::Url { regex, replacement, permanent } => {
                let old = url(head, is_tls);
                let new = Some(regex.replace_all(&old, replacement)).filter(|new| *new != old);
                return new.map(|new| redirection(head, &new, *permanent)).transpose();
            }
            Rewrite::Strip(prefixes) => prefixes.iter().find_map(|prefix| stripped(prefix)),
            Rewrite::StripMatching(all) => {
                let decoded = urls::decoded(path);
                let found = all.iter().filter_map(|regex| regex.find(&decoded));
                found.filter(|found| !found.is_empty()).find_map(|found| stripped(found.as_str()))
            }
            Rewrite::Add(prefix) => Some((format!("{prefix}{path}"), None)),
            Rewrite::Path { regex, replacement } => regex.is_match(path).then(|| {
                let new = regex.replace_all(path, replacement).into_owned();
                (new, Some((REPLACED_PATH, path.to_owned())))
            }),
        };
        if let Some((path, note)) = change {
            set_path(head, &urls::as_path(&path).ok_or(BAD)?)?;
            if let Some((name, value)) = note {
                head.headers.append(name, headers::value(&value).map_err(|_| BAD)?);
            }
        }
        Ok(None)
    }
}

/// Replaces the path, and keeps the query.
pub(crate) fn set_path(head: &mut Parts, path: &str) -> Result<(), StatusCode> {
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    head.uri = http::uri::PathAndQuery::try_from(format!("{path}{query}")).map_err(|_| BAD)?.into();
    targets::forget_path(head);
    Ok(())
}

pub(super) fn own_scheme(is_tls: bool) -> &'static str {
    if is_tls { "https" } else { "http" }
}

/// Path and query.
pub(super) fn target(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("/", |both| both.as_str())
}

pub(super) fn url(head: &Parts, is_tls: bool) -> String {
    let host = headers::text(&head.headers, header::HOST);
    format!("{}://{host}{}", own_scheme(is_tls), target(head))
}

fn redirection(head: &Parts, to: &str, permanent: bool) -> Result<Response<Body>, StatusCode> {
    let mut response = plain(match (permanent, head.method == Method::GET) {
        (false, true) => StatusCode::FOUND,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::PERMANENT_REDIRECT,
    });
    let location = HeaderValue::try_from(urls::as_url(to)).map_err(|_| BAD)?;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}
