//! The way of a request to a task: choice, connection, further attempts.
mod attempt;
pub(crate) mod canaries;
mod cbc;
mod departure;
mod dialer;
mod http1;
mod http2;
mod inquiry;
mod peer;
mod place;
mod pool;
mod replay;
mod search;
mod session;
mod windows;

pub(crate) use departure::{Departure, Departures, is_stream};
pub(crate) use dialer::{Dialer, Host, Io, Sender, Target, tls_connector};
pub(crate) use peer::{Lease, Peer};
pub(crate) use place::{Entrance, is_rejection};
pub(crate) use pool::{Peers, Pool, Server, stable_hash};
pub(crate) use search::{Retry, Search, Source};
pub(crate) use session::Session;

use crate::{
    body::{Body, BodyError, plain},
    cores::{
        admission, grpc, headers, requests::Head, responses::Malformed, retries::Ending, targets,
    },
    ledger::Call,
    mesh::Link,
    meters::Refusal,
    worker::{Meter, Worker},
};
use attempt::Attempt;
use http::{
    HeaderValue, Response, StatusCode, Version,
    header::{AUTHORIZATION, CONNECTION, HOST, SET_COOKIE, UPGRADE, WWW_AUTHENTICATE},
    request::Parts,
};
use hyper::body::Body as _;
use place::Place;
use replay::Replay;
use std::{borrow::Cow, fmt::Display, io, net::IpAddr, rc::Rc, time::Duration};

/// A body with `Expect` is sent after this time, if the server says nothing.
const PATIENCE: Duration = Duration::from_secs(1);
/// Time between a worker's warnings about the responses of one server, so that none can fill the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Why a request that had a connection got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the server did not start processing the request")]
    Refused(#[source] hyper::Error),
    #[error("the connection or the stream has ended before the response")]
    Closed(#[from] io::Error),
    #[error("the response is malformed")]
    Malformed(#[from] Malformed),
    #[error("the request's own body has failed")]
    Request(#[source] BodyError),
    #[error("the request's host and path do not form a valid URL")]
    Address(#[source] http::Error),
    #[error("the service's time limit has passed")]
    Timeout,
    #[error("the task is stopping or silent, and another can respond")]
    Superseded,
    #[error("the response has a protocol or a transfer coding that was not asked for")]
    Unasked,
}

/// How a request is sent.
#[derive(Default)]
pub(crate) struct Sending<'a> {
    /// The protocol to which it asks to switch.
    pub(crate) upgrade: Option<HeaderValue>,
    pub(crate) retry: Retry,
    /// Counts further attempts.
    pub(crate) meter: Option<&'a Meter>,
    /// Only if it comes from a caller.
    pub(crate) link: Option<&'a Link>,
    /// Whether `Host` stays whatever the pool says.
    pub(crate) keeps_host: bool,
    /// Without one, a connection with a login serves only this request.
    pub(crate) session: Option<&'a Session>,
    /// Whether the client has sent all of the body already.
    pub(crate) has_read_body: bool,
    /// The client of a route, which may be behind a trusted proxy.
    pub(crate) visitor: Option<IpAddr>,
}

impl Sending<'_> {
    /// A hash of the caller or the visitor. The proxy's own requests count as those of one client.
    fn client(&self) -> u32 {
        match self.link {
            Some(link) => link.caller.hash,
            None => stable_hash(self.visitor.map(admission::host)) as u32,
        }
    }

    /// The client's own connections to a server, if it logs in there now or has done so.
    fn own(&self, pool: &Rc<Pool>, peer: &Rc<Peer>, logs_in: bool) -> Option<Rc<Peer>> {
        match self.session {
            Some(session) if logs_in => Some(session.log_in(pool, peer)),
            Some(session) => session.own(peer),
            None => logs_in.then(|| peer.for_one_client()),
        }
    }

    /// For how long the body waits until the server asks for it. A server that never asks must have
    /// some of its time limit left.
    fn patience(&self, head: &Parts, body: &Replay, limit_ms: Option<u64>) -> Option<Duration> {
        (!body.is_empty() && !self.has_read_body && headers::expects_continue(&head.headers))
            .then(|| limit_ms.map_or(PATIENCE, |ms| PATIENCE.min(Duration::from_millis(ms / 2))))
    }
}

/// Begins to count a request to this pool, unless its servers are no tasks.
pub(crate) fn call(worker: &'static Worker, pool: &Pool) -> Option<Call> {
    pool.account.clone().map(|account| Call::new(worker, account, worker.now()))
}

/// Sends a request to one of the pool's servers. Failures become responses.
pub(crate) async fn forward(
    worker: &'static Worker,
    pool: Rc<Pool>,
    head: &mut Parts,
    body: Body,
    sending: &Sending<'_>,
) -> Response<Body> {
    let pool = canaries::choose(worker, pool, &head.headers, sending.visitor);
    let login = sending.session.and_then(|session| session.resume(&pool, sending.link, head));
    let (pool, logged_in) = login.map_or((pool, None), |(pool, peer)| (pool, Some(peer)));
    let mut call = call(worker, &pool);
    if let Some(call) = call.as_mut().filter(|_| worker.shared.wants_spans) {
        call.trace(head);
    }
    let head = &*head;
    let sticky = pool.plan.sticky.as_ref().and_then(|c| headers::cookie(&head.headers, &c.name));
    let body = Replay::new(body);
    let is_repeatable = body.is_empty() && head.method.is_idempotent();
    let is_safe = is_repeatable && head.method.is_safe();
    let client = sending.client();
    let needs_http1 =
        sending.upgrade.is_some() || (sending.link.is_some() && head.version < Version::HTTP_2);
    let source =
        sending.link.map_or(Source::Outside(sending.meter), |link| Source::Caller(link, head));
    let mut search = Search::new(worker, pool, call, source, sending.retry);
    search.logged_in = logged_in;
    search.visitor = sending.visitor;
    let logs_in = headers::has_connection_login(&head.headers, AUTHORIZATION);
    let spelling = sending.session.and_then(Session::spelling);
    let mut place = None;
    if let Some(entrance) = search.pool.entrance.clone() {
        place = Place::take(worker, entrance, client, search.now()).await;
        match &place {
            Some(place) if place.has_queued => search.handle_pause(),
            Some(_) => {}
            None => {
                search.handle_shed();
                return place::rejection(head);
            }
        }
    }
    let status = loop {
        if let Some(place) = &mut place {
            place.sent = None;
        }
        let (member, mut lease) = match search.next(sticky).await {
            Ok(found) => found,
            Err(status) => break status,
        };
        lease.own = sending.own(&search.pool, &lease.peer, logs_in);
        // Servers that offer both versions take such a login only in HTTP/1.1.
        let needs_http1 = needs_http1
            || (lease.own.is_some() && lease.peer.target.is_tls() && !grpc::is_call(head));
        let is_reused = !search.has_resent() && lease.reuse(needs_http1, is_repeatable);
        if !is_reused
            && let Err(error) =
                Box::pin(search.connect(lease.peer.clone(), lease.connect(worker, needs_http1)))
                    .await
        {
            if error.kind() == io::ErrorKind::QuotaExceeded {
                break StatusCode::SERVICE_UNAVAILABLE;
            }
            search.handle_unreachable(lease, &error);
            continue;
        }
        if lease.peer.is_retired() && !search.has_left() {
            continue;
        }
        let plan = &search.pool.plan;
        let new_host =
            (plan.replaces_host && !sending.keeps_host).then_some(plan.own_host.as_ref());
        let Some(host) = host(head, &lease.peer.target, new_host) else {
            break StatusCode::BAD_REQUEST;
        };
        let options = plan.service.as_ref().map(|service| &service.options);
        let has_retries = options.is_some_and(|options| options.retries > 0);
        let reader = body.reader(lease.is_http2() || has_retries);
        let sent_at = if is_reused { lease.attempt.time } else { worker.now() };
        let reader = lease.attempt.handle_sent(client, search.is_free(), reader, sent_at);
        if let Some(place) = &mut place {
            place.sent = lease.attempt.sent_at();
        }
        let limit_ms = options.and_then(|options| options.timeout_ms);
        let path = match lease.is_http2() {
            true => targets::encoded(head).as_bytes().into(),
            false => targets::as_sent(head),
        };
        let request = Head {
            method: &head.method,
            path: &path,
            host: &host,
            headers: &head.headers,
            spelling: spelling.as_deref(),
            patience: sending.patience(head, &body, limit_ms),
            length: reader.size_hint().exact(),
            upgrade: sending.upgrade.as_ref(),
        };
        let server = is_safe.then(|| lease.peer.server.clone());
        let is_stranded = |server: &Server| search.is_stranded_at(server);
        let sent = match limit_ms {
            None => {
                let sent = std::pin::pin!(lease.send(&request, reader));
                departure::unless_superseded(
                    server,
                    worker.shared.tuning.give_way,
                    is_stranded,
                    sent,
                )
                .await
            }
            Some(ms) => {
                let sent = lease.send(&request, reader);
                let sent = Box::pin(within(Duration::from_millis(ms), &body, sent));
                // With a time limit it is no long poll.
                departure::unless_superseded(server, Duration::MAX, is_stranded, sent).await
            }
        };
        let checked = sent.and_then(|response| passed_on(response, sending.upgrade.as_ref()));
        let mut response = match checked {
            Ok(response) => response,
            Err(failure) => {
                match after_failure(&mut search, lease, &failure, head, &body, is_reused) {
                    Some(status) => break status,
                    None => continue,
                }
            }
        };
        let (status, is_grpc) = (response.status(), lease.is_http2() && grpc::is_call(head));
        if status == StatusCode::UNAUTHORIZED
            && headers::has_connection_login(response.headers(), WWW_AUTHENTICATE)
        {
            lease.own = sending.own(&search.pool, &lease.peer, true);
        }
        if lease.has_withheld_body() && head.version < Version::HTTP_2 {
            // Nobody could tell whether the client's next bytes are that body or a request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let grpc = is_grpc.then(|| grpc::status(response.headers())).flatten();
        let is_error = status.is_server_error() || grpc.is_some_and(grpc::blames_server);
        lease.attempt.is_grpc = is_grpc && grpc.is_none() && status == StatusCode::OK;
        lease.attempt.is_stream =
            is_repeatable && lease.size_hint().exact().is_none() && is_stream(response.headers());
        lease.attempt.is_rejected = status.is_client_error() || grpc.is_some_and(|code| code != 0);
        let is_shed = is_error && is_rejection(response.headers());
        if is_shed {
            lease.attempt.handle_rejection(worker.now());
        } else {
            lease.attempt.handle_head(worker.now(), is_error);
        }
        let ending = Ending::Answer(status, grpc);
        if has_retries
            && !is_shed
            && body.is_whole()
            && search.handle_ending(&lease, &head.method, ending)
        {
            continue;
        }
        if is_error && !is_shed && is_safe && search.handle_failed_trial(&lease) {
            continue;
        }
        body.forget();
        if let Some(place) = place {
            place.handle_head(is_error, lease.attempt.time);
        }
        if let Some(cookie) = search.pool.plan.cookie_for(member, sticky) {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        lease.attempt.call = search.call.take();
        if let Some(call) = &mut lease.attempt.call {
            call.handle_head(status, lease.attempt.time);
        }
        let has_switched = status == StatusCode::SWITCHING_PROTOCOLS;
        if is_error || has_switched {
            lease.attempt.handle_outcome(is_error);
        }
        return response
            .map(|()| if has_switched { Body::Switched(lease) } else { Body::Task(lease) });
    };
    match place {
        // When the service's time limit passes, the proxy gives up as a client does.
        Some(place) if status == StatusCode::GATEWAY_TIMEOUT => drop(place),
        Some(place) => place.handle_head(true, worker.now()),
        None => {}
    }
    if let Some(call) = &mut search.call {
        call.handle_head(status, worker.now());
        call.handle_outcome(status.is_server_error());
    }
    plain(status)
}

async fn within(
    limit: Duration,
    body: &Replay,
    sent: impl Future<Output = Result<Response<()>, Failure>>,
) -> Result<Response<()>, Failure> {
    tokio::select! {
        biased;
        sent = sent => sent,
        () = body.overdue(limit) => Err(Failure::Timeout),
    }
}

/// The status for the client. `None`: the request is sent again.
fn after_failure(
    search: &mut Search<'_>,
    mut lease: Lease,
    failure: &Failure,
    head: &Parts,
    body: &Replay,
    is_reused: bool,
) -> Option<StatusCode> {
    let is_bad = matches!(failure, Failure::Address(_) | Failure::Request(BodyError::WrongLength));
    if let Some(status) = is_bad.then_some(StatusCode::BAD_REQUEST).or(body.fault()) {
        lease.attempt.forget();
        return Some(status);
    }
    let is_refused = matches!(failure, Failure::Refused(_) | Failure::Superseded);
    if is_refused {
        lease.abandon_connection();
    }
    // A server may close an idle connection just when a request is on its way.
    let is_unanswered =
        body.is_empty() && head.method.is_idempotent() && matches!(failure, Failure::Closed(_));
    let is_harmless = is_refused || (is_unanswered && is_reused);
    let now = lease.attempt.worker.now();
    let has_failed_before = lease.peer.server.standing.borrow().common.has_failed_recently(now);
    if matches!(failure, Failure::Superseded) {
        lease.attempt.handle_superseded();
    } else if is_harmless {
        lease.attempt.forget();
    } else {
        lease.attempt.handle_head(now, true);
    }
    let (ending, refusal, status) = match failure {
        Failure::Timeout => (Ending::Timeout, Refusal::Timeout, StatusCode::GATEWAY_TIMEOUT),
        _ => (Ending::Reset, Refusal::Response, StatusCode::BAD_GATEWAY),
    };
    let is_sent_again = body.is_whole()
        && if is_harmless || (is_unanswered && search.has_attempts()) {
            search.handle_unprocessed(&lease)
        } else {
            let is_safe = is_unanswered && head.method.is_safe();
            search.handle_ending(&lease, &head.method, ending)
                || (is_safe && search.handle_failed_trial(&lease))
                || (is_safe && has_failed_before && search.handle_repeated_failure(&lease))
        };
    tracing::debug!(
        address = lease.peer.target.to_string(),
        reason = ?failure,
        retrying = is_sent_again,
        "a request has failed"
    );
    warn_of_rejected_response(&search.pool, &lease.peer, failure, now);
    (!is_sent_again).then(|| search.refuse(refusal, status))
}

/// The server's own log shows a success, so only the proxy can tell why the client gets 502.
fn warn_of_rejected_response(pool: &Pool, peer: &Peer, failure: &Failure, now: Duration) {
    let reason: &dyn Display = match failure {
        Failure::Malformed(malformed) => malformed,
        Failure::Unasked => failure,
        _ => return,
    };
    let logged = &peer.server.rejection_logged;
    if logged.get().is_some_and(|last| now < last + WARNING_INTERVAL) {
        return;
    }
    logged.set(Some(now));
    tracing::warn!(
        service = ?pool.plan.name,
        server = %peer.target,
        "rejected a response: {reason}. Correct the server's response, or the port and \
         scheme in the service's labels"
    );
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

/// The head of the response as it goes to the client.
fn passed_on(
    mut response: Response<()>,
    asked: Option<&HeaderValue>,
) -> Result<Response<()>, Failure> {
    let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let protocol = has_switched.then(|| response.headers_mut().remove(UPGRADE)).flatten();
    *response.version_mut() = Version::HTTP_11;
    let is_clear = headers::remove_hop_by_hop(response.headers_mut());
    match (asked, protocol) {
        _ if is_clear && !has_switched => {}
        (Some(asked), Some(protocol))
            if asked.as_bytes().eq_ignore_ascii_case(protocol.as_ref())
                || protocol.to_str().is_ok_and(|one| headers::has_entry(asked.as_bytes(), one)) =>
        {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            response.headers_mut().insert(UPGRADE, protocol);
        }
        _ => return Err(Failure::Unasked),
    }
    Ok(response)
}
