//! The way of a request to a task: choice, connection, further attempts.
mod dialer;
mod peer;
mod replay;
mod search;

pub(crate) use dialer::{Dialer, Host, Io, Sender, Target};
pub(crate) use peer::{Lease, Peer};
pub(crate) use search::{Pool, Retry, Search};

use crate::{
    body::{Body, plain},
    cores::headers,
    worker::{Meter, Worker},
};
use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, CONTENT_LENGTH, Entry, HOST, SET_COOKIE, TRANSFER_ENCODING, UPGRADE},
    request::Parts,
    uri::{PathAndQuery, Scheme},
};
use hyper::body::Incoming;
use replay::Replay;
use std::{error::Error, rc::Rc};

/// How a request is sent.
#[derive(Default)]
pub(crate) struct Sending<'a> {
    /// The protocol to which it asks to switch.
    pub(crate) upgrade: Option<HeaderValue>,
    pub(crate) retry: Retry,
    /// Counts further attempts.
    pub(crate) meter: Option<&'a Meter>,
    /// Whether `Host` stays whatever the pool says.
    pub(crate) keeps_host: bool,
}

/// Sends a request to one of the pool's servers. Failures become responses.
pub(crate) async fn forward(
    worker: &'static Worker,
    pool: Rc<Pool>,
    head: &Parts,
    body: Body,
    sending: &Sending<'_>,
) -> Response<Body> {
    let sticky = pool.plan.sticky.as_ref().and_then(|c| headers::cookie(&head.headers, &c.name));
    let body = Replay::new(body);
    let is_repeatable = body.is_empty() && head.method.is_idempotent();
    let mut search = Search::new(worker, pool, sending.retry, sending.meter);
    loop {
        let (member, mut lease) = match search.next(sticky).await {
            Ok(found) => found,
            Err(status) => return plain(status),
        };
        let needs_http1 = sending.upgrade.is_some();
        let is_reused = !search.has_resent() && lease.reuse(needs_http1, is_repeatable);
        if !is_reused && let Err(error) = Box::pin(lease.connect(worker, needs_http1)).await {
            search.handle_unreachable(lease, &error);
            continue;
        }
        if lease.peer.is_retired() {
            continue;
        }
        let plan = &search.pool.plan;
        let new_host =
            (plan.replaces_host && !sending.keeps_host).then_some(plan.own_host.as_ref());
        let Some(request) = request(head, &body, &lease, new_host, &sending.upgrade) else {
            return plain(StatusCode::BAD_REQUEST);
        };
        let (error, is_unsent) = match lease.send(request).await {
            Ok(response) => {
                body.forget();
                lease.handle_answer(worker.now(), response.status().is_server_error());
                let mut response = passed_on(response, lease, sending.upgrade.as_ref());
                if let Some(cookie) = search.pool.plan.cookie_for(member, sticky) {
                    response.headers_mut().append(SET_COOKIE, cookie);
                }
                return response;
            }
            Err(failure) => failure,
        };
        if let Some(status) = body.fault() {
            return plain(status);
        }
        tracing::debug!(server = %lease.peer.target, ?error, "a request has failed");
        let is_refused = is_refused(&error);
        if is_refused {
            lease.abandon_connection();
        }
        // A server may close an idle connection just when a request is on its way.
        let is_unanswered = is_repeatable && !error.is_parse();
        let is_harmless = is_unsent || is_refused || (is_unanswered && is_reused);
        if !is_harmless {
            lease.handle_answer(worker.now(), true);
        }
        let may_repeat = is_harmless || (is_unanswered && search.has_attempts());
        if !(may_repeat && body.is_whole() && search.handle_unprocessed(lease)) {
            return plain(StatusCode::BAD_GATEWAY);
        }
    }
}

/// Whether the server says that it has not begun with the stream (RFC 9113, 8.7).
fn is_refused(error: &hyper::Error) -> bool {
    error.source().and_then(|cause| cause.downcast_ref::<h2::Error>()).is_some_and(|error| {
        error.is_remote()
            && (error.reason() == Some(h2::Reason::REFUSED_STREAM)
                || (error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR)))
    })
}

/// The request in the form of the lease's protocol. `new_host`: the client's `Host` is replaced, by
/// this one or else by the server's address.
fn request(
    head: &Parts,
    body: &Replay,
    lease: &Lease,
    new_host: Option<Option<&HeaderValue>>,
    upgrade: &Option<HeaderValue>,
) -> Option<Request<Body>> {
    let (target, is_http2) = (&lease.peer.target, lease.is_http2());
    let mut request = Request::new(body.reader(is_http2));
    let length = hyper::body::Body::size_hint(request.body()).exact();
    *request.method_mut() = head.method.clone();
    *request.headers_mut() = head.headers.clone();
    let headers = request.headers_mut();
    // The task is told the length by which the body is read here, whatever the client has said.
    let has_content = matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
    match (length, headers.entry(CONTENT_LENGTH)) {
        (None, Entry::Occupied(said)) => drop(said.remove()),
        (Some(length), Entry::Occupied(mut said)) => drop(said.insert(length.into())),
        (Some(length), Entry::Vacant(none)) if has_content => drop(none.insert(length.into())),
        _ => {}
    }
    if let Some(Some(host)) = new_host {
        headers.insert(HOST, host.clone());
    } else if new_host.is_some() || headers.get(HOST).is_none_or(HeaderValue::is_empty) {
        headers.insert(HOST, target.to_string().try_into().ok()?);
    }
    let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    if is_http2 {
        let scheme = if target.is_tls() { Scheme::HTTPS } else { Scheme::HTTP };
        let uri = Uri::builder().scheme(scheme).authority(headers.remove(HOST)?.as_bytes());
        *request.uri_mut() = uri.path_and_query(path).build().ok()?;
        *request.version_mut() = Version::HTTP_2;
        return Some(request);
    }
    if length.is_none() {
        // Without it hyper would drop the body of a GET.
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol.clone());
    }
    *request.uri_mut() = path.into();
    Some(request)
}

/// The response as it goes to the client.
fn passed_on(
    mut response: Response<Incoming>,
    lease: Lease,
    asked: Option<&HeaderValue>,
) -> Response<Body> {
    let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let protocol = has_switched.then(|| response.headers_mut().remove(UPGRADE)).flatten();
    *response.version_mut() = Version::HTTP_11;
    let is_clear = headers::remove_hop_by_hop(response.headers_mut());
    match (asked, protocol) {
        _ if is_clear && !has_switched => response.map(|body| Body::Task(body, lease)),
        (Some(asked), Some(protocol))
            if asked.as_bytes().eq_ignore_ascii_case(protocol.as_ref()) =>
        {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            response.headers_mut().insert(UPGRADE, protocol);
            let connection = hyper::upgrade::on(&mut response);
            response.map(|_| Body::Switched(connection, lease))
        }
        _ => plain(StatusCode::BAD_GATEWAY),
    }
}
