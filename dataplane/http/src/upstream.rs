//! The way of a request to a task: choice, connection, further attempts.
mod dialer;
mod http1;
mod http2;
mod peer;
mod replay;
mod search;

pub(crate) use dialer::{Dialer, Host, Io, Sender, Target};
pub(crate) use peer::{Lease, Peer};
pub(crate) use search::{Pool, Retry, Search};

use crate::{
    body::{Body, BodyError, plain},
    cores::{headers, requests::Head, responses::Malformed},
    worker::{Meter, Worker},
};
use http::{
    HeaderValue, Response, StatusCode, Version,
    header::{CONNECTION, HOST, SET_COOKIE, UPGRADE},
    request::Parts,
};
use hyper::body::Body as _;
use replay::Replay;
use std::{borrow::Cow, io, rc::Rc};

/// Why a request that had a connection got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the server has surely not begun with the request")]
    Refused(#[source] hyper::Error),
    #[error("the connection or the stream has ended before the response")]
    Closed(#[from] io::Error),
    #[error("the response is malformed")]
    Malformed(#[from] Malformed),
    #[error("the request's own body has failed")]
    Request(#[source] BodyError),
    #[error("the request's host and path make no address")]
    Address(#[source] http::Error),
}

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
        let Some(host) = host(head, &lease.peer.target, new_host) else {
            return plain(StatusCode::BAD_REQUEST);
        };
        let reader = body.reader(lease.is_http2());
        let request = Head {
            method: &head.method,
            path: head.uri.path_and_query().map_or("/", |path| path.as_str()),
            host: &host,
            headers: &head.headers,
            length: reader.size_hint().exact(),
            upgrade: sending.upgrade.as_ref(),
        };
        let error = match lease.send(&request, reader).await {
            Ok(response) => {
                body.forget();
                lease.handle_answer(worker.now(), response.status().is_server_error());
                let mut response = passed_on(response, lease, sending.upgrade.as_ref());
                if let Some(cookie) = search.pool.plan.cookie_for(member, sticky) {
                    response.headers_mut().append(SET_COOKIE, cookie);
                }
                return response;
            }
            Err(Failure::Address(_) | Failure::Request(BodyError::WrongLength)) => {
                return plain(StatusCode::BAD_REQUEST);
            }
            Err(failure) => failure,
        };
        if let Some(status) = body.fault() {
            return plain(status);
        }
        tracing::debug!(server = %lease.peer.target, ?error, "a request has failed");
        let is_refused = matches!(error, Failure::Refused(_));
        if is_refused {
            lease.abandon_connection();
        }
        // A server may close an idle connection just when a request is on its way.
        let is_unanswered = is_repeatable && matches!(error, Failure::Closed(_));
        let is_harmless = is_refused || (is_unanswered && is_reused);
        if !is_harmless {
            lease.handle_answer(worker.now(), true);
        }
        let may_repeat = is_harmless || (is_unanswered && search.has_attempts());
        if !(may_repeat && body.is_whole() && search.handle_unprocessed(lease)) {
            return plain(StatusCode::BAD_GATEWAY);
        }
    }
}

/// `new_host`: the client's `Host` is replaced, by this one or else by the server's address.
fn host<'a>(
    head: &'a Parts,
    target: &Target,
    new_host: Option<Option<&'a HeaderValue>>,
) -> Option<Cow<'a, HeaderValue>> {
    match new_host.unwrap_or_else(|| head.headers.get(HOST).filter(|host| !host.is_empty())) {
        Some(host) => Some(Cow::Borrowed(host)),
        None => target.to_string().try_into().ok().map(Cow::Owned),
    }
}

/// The response as it goes to the client.
fn passed_on(
    mut response: Response<()>,
    lease: Lease,
    asked: Option<&HeaderValue>,
) -> Response<Body> {
    let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let protocol = has_switched.then(|| response.headers_mut().remove(UPGRADE)).flatten();
    *response.version_mut() = Version::HTTP_11;
    let is_clear = headers::remove_hop_by_hop(response.headers_mut());
    match (asked, protocol) {
        _ if is_clear && !has_switched => response.map(|()| Body::Task(lease)),
        (Some(asked), Some(protocol))
            if asked.as_bytes().eq_ignore_ascii_case(protocol.as_ref()) =>
        {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            response.headers_mut().insert(UPGRADE, protocol);
            response.map(|()| Body::Switched(lease))
        }
        _ => plain(StatusCode::BAD_GATEWAY),
    }
}
