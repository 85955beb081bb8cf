//! Follows redirects without giving credentials away. Registries redirect layers to storage hosts,
//! which belong to others.
//!
//! The HTTP client follows none itself: it would restore the `Authorization` header at a second
//! redirect within the other host, and send a body with a secret anywhere.

use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header};

/// Maximum number of redirects of one request (Go's limit).
const MAX_REDIRECTS: usize = 10;

/// Who may see the body of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// Any host that the request is redirected to.
    Public,
    /// Only the host that it was made for.
    Secret,
}

/// Why a request has no answer.
#[derive(Debug)]
pub(crate) enum SendError {
    Request(reqwest::Error),
    /// A redirect that is not followed, with the reason.
    Redirect(String),
}

/// Sends a request and follows its redirects. Only scheme, host and port of the request itself get
/// its `Authorization` header. A body that cannot be sent again follows no redirect.
pub(crate) async fn send(request: RequestBuilder, content: Content) -> Result<Response, SendError> {
    let (http, request) = request.build_split();
    let mut request = request.map_err(SendError::Request)?;
    let origin = request.url().origin();
    for _ in 0..=MAX_REDIRECTS {
        let again = request.try_clone();
        if request.url().origin() != origin {
            request.headers_mut().remove(header::AUTHORIZATION);
            if content == Content::Secret && request.body().is_some() {
                let other = request.url().origin().ascii_serialization();
                return Err(SendError::Redirect(format!(
                    "it redirects a request with credentials to {other}, which must not get them"
                )));
            }
        }
        let response = http.execute(request).await.map_err(SendError::Request)?;
        let (Some(mut next), Some(url)) = (again, location(&response)) else { return Ok(response) };
        *next.url_mut() = url;
        if becomes_get(response.status(), next.method()) {
            *next.method_mut() = Method::GET;
            *next.body_mut() = None;
            next.headers_mut().remove(header::CONTENT_TYPE);
            next.headers_mut().remove(header::CONTENT_LENGTH);
        }
        request = next;
    }
    Err(SendError::Redirect(format!("it redirects a request more than {MAX_REDIRECTS} times")))
}

/// The address that an answer redirects to.
fn location(response: &Response) -> Option<Url> {
    matches!(response.status().as_u16(), 301..=303 | 307 | 308).then_some(())?;
    let location = response.headers().get(header::LOCATION)?;
    response.url().join(str::from_utf8(location.as_bytes()).ok()?).ok()
}

/// Whether a request is repeated as `GET`, without its body (RFC 9110, 15.4).
fn becomes_get(status: StatusCode, method: &Method) -> bool {
    match status {
        StatusCode::SEE_OTHER => method != Method::HEAD,
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => method == Method::POST,
        _ => false,
    }
}
