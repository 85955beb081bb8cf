//! Follows one attempt for the node's judge. A task owes a response only once it has the whole request,
//! so the time of an upload never counts against it.
use crate::{
    body::{Body, BodyError, Polled},
    journal::Page,
    worker::Worker,
};
use bytes::Bytes;
use hyper::body::{Body as HttpBody, SizeHint};
use shoal_judge::Outcomes;
use std::{
    cell::Cell,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

/// Counts for one client at one task.
#[derive(Clone)]
pub(super) struct Witness {
    pub(super) worker: &'static Worker,
    /// `None` if the server is no task, or the balancer has not chosen it freely.
    pub(super) page: Option<Rc<Page>>,
    /// The client's hash.
    pub(super) client: u32,
}

/// When a request was sent completely.
#[derive(Clone)]
pub(super) enum SentAt {
    Known(Duration),
    /// Set when the upload ends.
    AfterUpload(Rc<Cell<Option<Duration>>>),
}

pub(super) struct Inquiry {
    witness: Witness,
    pub(super) sent: SentAt,
}

impl Inquiry {
    /// Also returns the body to send in place of `body`.
    pub(super) fn begin(witness: Witness, body: Body, now: Duration) -> (Inquiry, Body) {
        if body.is_end_stream() {
            witness.write(Outcomes::record_request);
            return (Inquiry { witness, sent: SentAt::Known(now) }, body);
        }
        let sent = SentAt::AfterUpload(Rc::default());
        let inquiry = Inquiry { witness: witness.clone(), sent: sent.clone() };
        (Inquiry { witness, sent }, Body::Other(Box::new(Upload { body, inquiry })))
    }

    /// The head of a response that is no error.
    pub(super) fn handle_answer(&self, now: Duration) {
        self.handle_sent(now);
        let Some(page) = &self.witness.page else { return };
        let waited = self.sent.waited(now).unwrap_or_default();
        // A task at a distant site is not slow.
        let took = waited.saturating_sub(page.round_trip.get());
        self.witness.write(|outcomes, client| outcomes.record_answer(client, took));
    }

    pub(super) fn handle_failure(&self, now: Duration) {
        self.handle_sent(now);
        self.witness.write(Outcomes::record_failure);
    }

    pub(super) fn handle_abandoned(&self) {
        self.witness.write(|outcomes, _| outcomes.abandoned += 1);
    }

    /// Counts a request with a body, once.
    fn handle_sent(&self, now: Duration) {
        if let SentAt::AfterUpload(end) = &self.sent
            && end.get().is_none()
        {
            end.set(Some(now));
            self.witness.write(Outcomes::record_request);
        }
    }
}

impl SentAt {
    /// How long the server has had the whole request. `None` during the upload.
    pub(super) fn waited(&self, now: Duration) -> Option<Duration> {
        let sent = match self {
            SentAt::Known(sent) => *sent,
            SentAt::AfterUpload(end) => end.get()?,
        };
        Some(now.saturating_sub(sent))
    }
}

impl Witness {
    fn write(&self, count: impl FnOnce(&mut Outcomes, u32)) {
        if let Some(page) = &self.page {
            page.write(self.worker, |outcomes| count(outcomes, self.client));
        }
    }
}

/// A request's body that reports its end.
struct Upload {
    body: Body,
    inquiry: Inquiry,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let frame = ready!(self.body.poll(context));
        let has_ended = match &frame {
            None => true,
            Some(Ok(frame)) => frame.is_trailers() || self.body.is_end_stream(),
            Some(Err(_)) => false,
        };
        if has_ended {
            self.inquiry.handle_sent(self.inquiry.witness.worker.now());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
