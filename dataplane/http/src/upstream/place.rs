//! A request's place within its service's limit, and the response for a request that gets none.
use super::inquiry::SentAt;
use crate::{
    body::{Body, empty, plain},
    cores::{
        grpc,
        overload::{Decision, Ending, Limiter, Pass, QUEUE_TIME, Ticket},
    },
    process::snapshot::Service,
    worker::Worker,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
    request::Parts,
};
use std::{future::poll_fn, rc::Rc, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Marks a rejection, so that no other proxy of Shoal retries it or blames the task that passes it on.
const OVERLOADED: HeaderName = HeaderName::from_static("shoal-overloaded");
/// What `Retry-After` is to HTTP (gRFC A6).
const PUSHBACK: HeaderName = HeaderName::from_static("grpc-retry-pushback-ms");
/// When a rejected client may try again. It is the shortest pause that `Retry-After` can express.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// One pool's handle on its service's limiter. Requests count references to this, not across threads.
pub(crate) struct Entrance {
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) service: Arc<Service>,
}

/// A request counts as pending until this is dropped. Without an ending, its client has left.
pub(super) struct Place {
    worker: &'static Worker,
    entrance: Rc<Entrance>,
    pass: Pass,
    pub(super) has_queued: bool,
    /// That of the attempt in progress.
    pub(super) sent: Option<SentAt>,
    ending: Option<Ending>,
    ended: Option<Duration>,
}

/// Leaves the queue when it is dropped.
struct Queued<'a> {
    worker: &'static Worker,
    entrance: &'a Entrance,
    ticket: Ticket,
}

/// Gives its pass back if the client leaves during the delay.
struct Deferred<'a> {
    worker: &'static Worker,
    entrance: &'a Entrance,
    pass: Option<Pass>,
}

impl Place {
    /// `None`: the request is rejected.
    pub(super) async fn take(
        worker: &'static Worker,
        entrance: Rc<Entrance>,
        client: u32,
        now: Duration,
    ) -> Option<Place> {
        let mut decision = entrance.limiter.handle_request(client, now);
        let has_queued = !matches!(decision, Decision::Admit(_));
        // A time limit runs from the sending, so deferring would hide the overload from it.
        if let Decision::Defer { pass, delay } = decision
            && entrance.service.options.timeout_ms.is_none()
        {
            let deferred = Deferred { worker, entrance: &entrance, pass: Some(pass) };
            decision = Box::pin(deferred.wait(delay)).await?;
        }
        let pass = match decision {
            Decision::Admit(pass) | Decision::Defer { pass, .. } => pass,
            Decision::Queue(ticket) => {
                Box::pin(Queued { worker, entrance: &entrance, ticket }.turn()).await?
            }
            Decision::Reject => return None,
        };
        Some(Place { worker, entrance, pass, has_queued, sent: None, ending: None, ended: None })
    }

    /// The response head has come at this time.
    pub(super) fn handle_head(mut self, is_error: bool, now: Duration) {
        // A response may come before the end of the upload.
        let took = self.waited(now).unwrap_or_default();
        self.ending = Some(if is_error { Ending::Other } else { Ending::Answer(took) });
        self.ended = Some(now);
    }

    fn waited(&self, now: Duration) -> Option<Duration> {
        self.sent.as_ref()?.waited(now)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let now = self.ended.unwrap_or_else(|| self.worker.now());
        let ending = self.ending.or_else(|| self.waited(now).map(Ending::GiveUp));
        self.entrance.end(self.pass, ending.unwrap_or(Ending::Other), now);
    }
}

impl Entrance {
    fn end(&self, pass: Pass, ending: Ending, now: Duration) {
        if let Some(change) = self.limiter.handle_end(pass, ending, now) {
            tracing::debug!(service = self.service.name, reason = ?change, "the limit on requests has changed");
        }
    }
}

impl Deferred<'_> {
    async fn wait(mut self, delay: Duration) -> Option<Decision> {
        tracing::debug!(
            service = self.entrance.service.name,
            ?delay,
            "deferring a request while the replicas' queue grows"
        );
        sleep(delay).await;
        Some(self.entrance.limiter.handle_deferred(self.pass.take()?, self.worker.now()))
    }
}

impl Drop for Deferred<'_> {
    fn drop(&mut self) {
        if let Some(pass) = self.pass {
            self.entrance.end(pass, Ending::Other, self.worker.now());
        }
    }
}

impl Queued<'_> {
    async fn turn(self) -> Option<Pass> {
        tracing::debug!(service = self.entrance.service.name, "a request waits for a place");
        let turn = poll_fn(|context| self.entrance.limiter.poll_turn(self.ticket, context.waker()));
        timeout(QUEUE_TIME, turn).await.ok()?
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        if let Some(pass) = self.entrance.limiter.handle_left_queue(self.ticket) {
            self.entrance.end(pass, Ending::Other, self.worker.now());
        }
    }
}

pub(super) fn rejection(request: &Parts) -> Response<Body> {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let mut response = plain(status);
    if grpc::is_call(request) {
        response = empty(StatusCode::OK);
        let headers = response.headers_mut();
        *headers = grpc::failure(status, "shoal: the service is overloaded");
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(PUSHBACK, (RETRY_PAUSE.as_millis() as u64).into());
    } else {
        response.headers_mut().insert(RETRY_AFTER, RETRY_PAUSE.as_secs().into());
    }
    response.headers_mut().insert(OVERLOADED, HeaderValue::from_static("true"));
    response
}

/// Whether an error response with these headers is a rejection by a proxy of Shoal.
pub(crate) fn is_rejection(headers: &HeaderMap) -> bool {
    headers.contains_key(OVERLOADED)
}
