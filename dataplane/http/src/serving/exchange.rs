//! One request and its response: checks, the router, and what is counted and logged at the end.
use super::{Client, Visit, between, http2, progress::Progress};
use crate::{
    body::{Body, BodyError, Polled, empty, in_grpc_form, plain},
    cores::{
        grpc,
        headers::{self, Origin},
        targets,
    },
    ledger::CLIENT_LEFT,
    meters::Refusal,
    process::access_log::Line,
    steps::{self, Step},
    upstream::{self, Pool, Sending},
    worker::{Meter, Worker},
};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header, request::Parts};
use hyper::body::{Body as HttpBody, Incoming, SizeHint};
use shoal_routes::{clean_host, clean_path};
use std::{
    convert::Infallible,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

/// RFC 8555, 8.3.
const CHALLENGES: &str = "/.well-known/acme-challenge/";

type Responding = Pin<Box<dyn Future<Output = Result<Response<Outgoing>, Infallible>>>>;

/// Where a router leads.
struct Way {
    visit: Visit,
    steps: Option<Arc<[Arc<Step>]>>,
    pool: Option<Rc<Pool>>,
    upgrade: Option<HeaderValue>,
}

pub(super) fn begin(
    client: &Rc<Client>,
    progress: &Rc<Progress>,
    request: Request<Incoming>,
    has_room: bool,
) -> Responding {
    let (client, worker) = (client.clone(), client.worker);
    let (mut head, body) = request.into_parts();
    targets::unmask(&mut head);
    let version = head.version;
    let is_http1 = version < Version::HTTP_2;
    progress.begin();
    client.has_request.set(true);
    progress.has_request.set(true);
    progress.has_unread.set(false);
    let mut record = Record {
        worker,
        progress: progress.clone(),
        meter: client.link.is_none().then(|| (worker.no_router.clone(), worker.now())),
        is_grpc: client.link.is_none() && grpc::is_call(&head),
        status: CLIENT_LEFT,
        stream_began: None,
        bytes: 0,
        line: None,
    };
    let body = if body.is_end_stream() {
        Body::EMPTY
    } else {
        progress.begin();
        if !is_http1 {
            http2::warn_of_expectation(&head);
        }
        // A stream of gRPC may be silent for long.
        let may_pause = !is_http1 && body.size_hint().exact().is_none();
        Body::Other(Box::new(FromClient {
            body: Some(body),
            worker,
            progress: progress.clone(),
            // Clients of gRPC expect the reset, and a server often ends a call before its client does.
            lingers: !is_http1 && !grpc::is_call(&head),
            may_pause,
            is_trusted: client.link.is_some(),
            has_ended: false,
        }))
    };
    if let Some(link) = client.link.clone() {
        return Box::pin(async move {
            let response =
                between::respond(worker, &link, &client.session, &mut head, body, has_room).await;
            Ok(outgoing(&client, response, record, version))
        });
    }
    let way = route(&client, &mut head, &mut record).and_then(|way| {
        has_room.then_some(way).ok_or_else(|| {
            worker.refuse(Refusal::Busy);
            Box::new(plain(StatusCode::SERVICE_UNAVAILABLE))
        })
    });
    Box::pin(async move {
        let response = match way {
            Err(response) => *response,
            Ok(Way { visit, steps, pool, upgrade }) => {
                client.session.set_visitor(visit.address);
                // In HTTP/2 a front has requests of several visitors at once.
                let session =
                    (is_http1 || visit.address == client.address).then_some(&client.session);
                let meter = record.meter.as_ref().map(|(meter, _)| &**meter);
                let visitor = Some(visit.address);
                let sending = Sending { upgrade, meter, session, visitor, ..Sending::default() };
                match (steps, pool) {
                    (Some(steps), pool) => {
                        Box::pin(steps::run(&client, visit, &steps, pool, head, body, sending))
                            .await
                    }
                    (None, Some(pool)) => {
                        headers::add_client(&mut head.headers, &client.address_text);
                        upstream::forward(worker, pool, &mut head, body, &sending).await
                    }
                    (None, None) => empty(StatusCode::IM_A_TEAPOT),
                }
            }
        };
        Ok(outgoing(&client, response, record, version))
    })
}

fn outgoing(
    client: &Client,
    mut response: Response<Body>,
    mut record: Record,
    version: Version,
) -> Response<Outgoing> {
    record.status = response.status().as_u16();
    if let Some((meter, _)) = &record.meter {
        meter.handle_outcome(response.status().is_server_error());
        // Nothing tells a stream of gRPC from a single call.
        if record.is_grpc || upstream::is_stream(response.headers()) {
            record.stream_began = Some(record.worker.now());
        }
    }
    // gRPC's form has the status 200, so the metrics and the log take the status before it.
    if record.is_grpc && matches!(record.status, 502..=504) {
        response = in_grpc_form(response);
    }
    record.progress.has_response.set(true);
    record.progress.awaits_reading.set(true);
    let is_http1 = version < Version::HTTP_2;
    if is_http1 && client.is_to_leave() && !matches!(response.body(), Body::Switched(..)) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    if version == Version::HTTP_10 {
        announce_close(&mut response);
    }
    response.map(|body| {
        if let (Some(line), Body::Task(lease) | Body::Switched(lease)) = (&mut record.line, &body) {
            line.server = Some(lease.peer.target.to_string());
        }
        let Body::Switched(lease) = body else { return Outgoing { body, record } };
        client.switched.set(Some(lease));
        Outgoing { body: Body::EMPTY, record }
    })
}

/// Tells a client of HTTP/1.0 if this response is the last of its connection.
///
/// HTTP/1.0 has no chunks, so the close ends a body of unknown length (RFC 9112, 6.3). hyper would still
/// grant a request for `keep-alive`, even next to `close`, unless the response has the old version too.
fn announce_close(response: &mut Response<Body>) {
    let has_length = response.body().is_end_stream()
        || response.body().size_hint().exact().is_some()
        || response.headers().contains_key(header::CONTENT_LENGTH);
    let closes = response.headers().get(header::CONNECTION).is_some_and(|value| value == "close");
    if closes || !has_length {
        tracing::debug!(has_length, "the response ends a connection of HTTP/1.0");
        *response.version_mut() = Version::HTTP_10;
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Finds the request's way, or the response that takes its place.
fn route(
    client: &Client,
    head: &mut Parts,
    record: &mut Record,
) -> Result<Way, Box<Response<Body>>> {
    let (worker, view) = (client.worker, client.worker.view());
    let routes = &view.snapshot.routes;
    let not_found = || Box::new(plain(StatusCode::NOT_FOUND));
    let malformed = |status| {
        worker.refuse(Refusal::Malformed);
        Box::new(plain(status))
    };
    let entry_point = routes.entry_points.get(&client.port).ok_or_else(not_found)?;
    let is_trusted = entry_point.trusted.iter().any(|subnet| subnet.contains(client.address));
    let mut visit = Visit::new(client, entry_point, is_trusted, &head.headers);
    let is_forwarded = visit.address != client.address;
    let front = is_forwarded.then_some(client.address).or(client.front.balancer);
    if routes.has_access_log {
        let line = Line::new(visit.address, front, &entry_point.name, client.is_tls, head);
        record.line = Some(Box::new(line));
    }
    if front.is_some() && worker.refuses_banned(visit.address) {
        return Err(Box::new(plain(StatusCode::FORBIDDEN)));
    }
    if shoal_routes::find_encoded(entry_point.refuse_encoded.as_deref(), head.uri.path()).is_some()
    {
        return Err(malformed(StatusCode::BAD_REQUEST));
    }
    if head.method == Method::CONNECT {
        return Err(malformed(StatusCode::METHOD_NOT_ALLOWED));
    }
    let origin = Origin {
        address: &client.address_text,
        node: &worker.node,
        is_tls: client.is_tls || visit.had_tls,
        is_trusted,
    };
    let upgrade = headers::admit(head, &origin).map_err(malformed)?;
    client.front.sole_visitor.set((is_forwarded && upgrade.is_some()).then_some(visit.address));
    if head.uri.path() == "*" && head.method == Method::OPTIONS {
        return Err(Box::new(Response::new(Body::EMPTY)));
    }
    let path = clean_path(head.uri.path()).map_err(|_| malformed(StatusCode::BAD_REQUEST))?;
    // A token that is not the cluster's may be that of a task with a client of its own.
    if let Some(token) = path.strip_prefix(CHALLENGES)
        && let Some(answer) = view.snapshot.certificates.answer(token)
    {
        return Err(Box::new(plain(StatusCode::OK).map(|_| Body::Whole(answer))));
    }
    let request = shoal_routes::Request {
        method: head.method.as_str(),
        host: &clean_host(headers::text(&head.headers, header::HOST)),
        path: &path,
        query: head.uri.query().unwrap_or_default(),
        headers: &head.headers,
        client: client.address,
    };
    let name_at = |port| routes.entry_points.get(&port).map(|own| own.name.as_str());
    let secure =
        visit.had_tls.then(|| routes.matcher.secure_port(&entry_point.name, &request, name_at));
    let secure = secure.flatten().and_then(|port| routes.entry_points.get(&port));
    let refused = secure.and_then(|own| own.refuse_encoded.as_deref());
    if shoal_routes::find_encoded(refused, head.uri.path()).is_some() {
        return Err(malformed(StatusCode::BAD_REQUEST));
    }
    visit.is_secure |= secure.is_some();
    let entry_point = secure.unwrap_or(entry_point);
    let Some(index) = routes.matcher.http(&entry_point.name, visit.is_secure, &request) else {
        tracing::debug!(entry_point = entry_point.name, tls = visit.is_secure, "no route matches");
        return Err(not_found());
    };
    let router = &routes.routers[index];
    tracing::debug!(router = router.names.0, closed = router.is_closed, "matched a route");
    if let Some((meter, _)) = &mut record.meter {
        *meter = worker.meter(index);
    }
    if router.is_closed {
        return Err(not_found());
    }
    let (sent, is_raw) = (head.uri.path(), entry_point.has_raw_paths || router.has_raw_paths);
    let is_safe =
        || routes.matcher.allows_as_sent(&entry_point.name, visit.is_secure, &request, sent);
    if path != sent && !(is_raw && is_safe()) {
        let path = path.into_owned();
        steps::set_path(head, &path).map_err(malformed)?;
    } else if !is_raw {
        targets::forget_path(head);
    }
    if upgrade.is_some() && router.is_own {
        headers::use_scheme_of_page(&mut head.headers);
    }
    client.session.forget_spelling(headers::SET_BY_PROXY.iter().chain(&router.set_headers));
    // A front may pass on what the visitor has put there. Traefik's routers keep it, as Traefik does.
    if is_forwarded && router.is_own {
        headers::set_real_ip(&mut head.headers, visit.address);
    }
    Ok(Way {
        visit,
        steps: router.steps.clone(),
        pool: router.pool.map(|pool| worker.pool(pool)),
        upgrade,
    })
}

/// Counts and logs a request when it is dropped.
struct Record {
    worker: &'static Worker,
    progress: Rc<Progress>,
    /// With the time of its start. `None` for a caller's.
    meter: Option<(Rc<Meter>, Duration)>,
    /// Whether it is a call of gRPC through a route.
    is_grpc: bool,
    status: u16,
    /// When the head of a stream came. How long a stream lasts says nothing of a task's speed.
    stream_began: Option<Duration>,
    bytes: u64,
    line: Option<Box<Line>>,
}

impl Drop for Record {
    fn drop(&mut self) {
        self.progress.awaits_reading.set(false);
        self.progress.end();
        let Some((meter, started)) = &self.meter else { return };
        let took = self.worker.now().saturating_sub(*started);
        let latency = self.stream_began.map_or(took, |began| began.saturating_sub(*started));
        meter.requests.borrow_mut().count(self.status, latency);
        if self.status == CLIENT_LEFT {
            meter.handle_abandoned(took);
        }
        if let Some(line) = &self.line {
            self.worker.lines.add(line, &meter.names, self.status, self.bytes, took);
        }
    }
}

/// The body of a response.
pub(super) struct Outgoing {
    body: Body,
    record: Record,
}

impl HttpBody for Outgoing {
    type Data = bytes::Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let polled = self.body.poll(context);
        self.record.progress.awaits_reading.set(polled.is_ready());
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.record.progress.has_moved.set(true);
            self.record.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a request.
struct FromClient {
    /// `None` only while this is dropped.
    body: Option<Incoming>,
    worker: &'static Worker,
    progress: Rc<Progress>,
    /// Whether its stream stays open for a moment if the rest is not wanted.
    lingers: bool,
    may_pause: bool,
    /// Whether its trailers stay as they are.
    is_trusted: bool,
    has_ended: bool,
}

impl HttpBody for FromClient {
    type Data = bytes::Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let mut polled = Pin::new(body).poll_frame(context);
        self.progress.awaits_body.set(polled.is_pending() && !self.may_pause);
        match &mut polled {
            Poll::Ready(Some(Ok(frame))) => {
                self.progress.has_moved.set(true);
                if let Some(trailers) = frame.trailers_mut() {
                    headers::remove_where(trailers, |name| {
                        !self.is_trusted && headers::is_forwarding(name)
                    });
                    self.has_ended = true;
                }
            }
            Poll::Ready(None) => self.has_ended = true,
            _ => {}
        }
        polled.map_err(BodyError::from)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Incoming::size_hint).unwrap_or_default()
    }
}

impl Drop for FromClient {
    fn drop(&mut self) {
        if !self.has_ended && !self.is_end_stream() {
            self.progress.has_unread.set(true);
            if self.lingers
                && let Some(body) = self.body.take()
            {
                http2::discard(self.worker, body);
            }
        }
        self.progress.awaits_body.set(false);
        self.progress.end();
    }
}
