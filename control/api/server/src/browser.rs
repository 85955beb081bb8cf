//! Keeps pages of other sites away from the API. It matters while the web page is served (`--ui`),
//! as the API is then within a browser's reach, and a browser runs every site's scripts.
//!
//! Such a script can send requests here from its own site, which browsers name in `Origin` or
//! `Sec-Fetch-Site`. Or its site's name can be made to resolve to this host (DNS rebinding): then the
//! browser takes both for one site, but `Host` has that name.
use crate::error::ApiError;
use axum::{
    extract::Request,
    http::{HeaderMap, HeaderValue, StatusCode, header},
};

/// What pages from here may load: only their own files. No page may frame them.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";
/// The host that Docker's client names over SSH. No host can have it (RFC 2606).
const DOCKER_OVER_SSH: &str = "docker.example.com";

/// An extension of requests whose `Host` needs no check: the connection has TLS, so that the client
/// has verified the name, or another node has checked the request.
#[derive(Clone, Copy)]
pub(crate) struct VerifiedHost;

/// Refuses requests that a browser sends for a page of another site. `own_name` is the node's.
pub(crate) fn check(request: &Request, own_name: &str) -> Result<(), ApiError> {
    let headers = request.headers();
    // With HTTP/2, the host is in the URI.
    let host = host(headers).or_else(|| request.uri().authority().map(|a| a.as_str()));
    let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
    let of_this_site = site.is_none_or(|site| site == b"same-origin" || site == b"none");
    if !of_this_site || is_foreign(headers, host) {
        return Err(refused("pages and links of other sites may not use this API".to_owned()));
    }
    // Browsers send `Sec-Fetch-Site` only over TLS and to the machine that they run on. A name that
    // was made to resolve to this host is neither.
    let is_verified = site.is_some() || request.extensions().get::<VerifiedHost>().is_some();
    match host.filter(|host| !is_verified && may_be_foreign(host, own_name)) {
        Some(host) => Err(refused(format!(
            "with --ui, this API is not served as {host} without TLS: use localhost, the node's \
             address or its host name"
        ))),
        None => Ok(()),
    }
}

fn refused(text: String) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, text)
}

/// The header `Host`.
pub(crate) fn host(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::HOST).and_then(|value| value.to_str().ok())
}

/// Whether a browser names another site than `host` as the origin of a request.
pub(crate) fn is_foreign(headers: &HeaderMap, host: Option<&str>) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    // Programs that open web sockets over the unix socket name an origin and an empty host. Browsers
    // always name a host.
    if host == Some("") {
        return false;
    }
    let origin = origin.to_str().unwrap_or_default();
    let site = origin.split_once("://").map_or(origin, |(_, site)| site);
    host != Some(site)
}

/// Whether a host may be a name in the public DNS. Many clients of the unix socket send a word of
/// their own instead: `docker`, `api.moby.localhost`, `unix.sock`, or the socket's path.
fn may_be_foreign(host: &str, own_name: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let Some((_, last)) = name.rsplit_once('.') else { return false };
    // What ends in a number is an IPv4 address to browsers, or nothing.
    let is_address = name.ends_with(']') || last.bytes().all(|b| b.is_ascii_digit());
    let is_local = ["localhost", "sock"].contains(&last);
    !is_address && !is_local && name != DOCKER_OVER_SSH && !name.eq_ignore_ascii_case(own_name)
}

/// Forbids browsers to store a response, to show it in a frame, and to guess another content type
/// than its headers name.
pub(crate) fn protect(headers: &mut HeaderMap) {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests;
