//! What one attempt says of its server. Its outcome is known only at the end of the response, which may
//! break off or have gRPC's status in its trailers.
use super::{
    Server,
    inquiry::{Inquiry, SentAt, Witness},
};
use crate::{body::Body, cores::common, ledger::Call, worker::Worker};
use std::{rc::Rc, time::Duration};
use tokio::{runtime::Handle, time::sleep};

/// It is a part of its server's load until it is dropped, or a while longer if it was abandoned.
pub(crate) struct Attempt {
    pub(super) worker: &'static Worker,
    server: Rc<Server>,
    /// When the server was chosen, and then when it answered.
    pub(super) time: Duration,
    stage: Stage,
    /// From the start of the request until it has failed.
    inquiry: Option<Inquiry>,
    /// Whether the trailers must have a status.
    pub(super) is_grpc: bool,
    /// Whether the answer blames the client. That says nothing of one server, but may of a release.
    pub(super) is_rejected: bool,
    /// Whether the response has no end, and its client can ask again.
    pub(super) is_stream: bool,
    /// The request, if this attempt's response is the one that its client gets.
    pub(crate) call: Option<Call>,
}

#[derive(Clone, Copy)]
enum Stage {
    Unsent,
    Sent,
    /// It has gone to another server, and this one may still work on it.
    Superseded,
    /// After this time.
    Answered(Duration),
    Counted,
}

impl Attempt {
    pub(super) fn new(worker: &'static Worker, server: Rc<Server>, now: Duration) -> Attempt {
        server.standing.borrow_mut().handle_chosen(now);
        Attempt {
            worker,
            server,
            time: now,
            stage: Stage::Unsent,
            inquiry: None,
            is_grpc: false,
            is_rejected: false,
            is_stream: false,
            call: None,
        }
    }

    pub(super) fn handle_unreachable(&mut self, now: Duration) {
        if self.server.standing.borrow_mut().handle_unreachable(now)
            && let Some(attempts) = &self.server.attempts
        {
            attempts.borrow_mut().record_refusal(now.saturating_sub(self.time));
        }
    }

    pub(crate) fn handle_connected(&self) {
        self.server.is_reported.set(false);
        if self.server.standing.borrow_mut().handle_connected() {
            self.worker.changed.notify_waiters();
        }
    }

    /// Returns the body to send. `is_free`: whether the balancer could have chosen another server.
    /// Only such requests let the judge compare tasks.
    pub(super) fn handle_sent(
        &mut self,
        client: u32,
        is_free: bool,
        body: Body,
        now: Duration,
    ) -> Body {
        self.stage = Stage::Sent;
        let page = if is_free { self.server.page.clone() } else { None };
        let witness = Witness { worker: self.worker, page, client };
        let (inquiry, body) = Inquiry::begin(witness, body, now);
        self.inquiry = Some(inquiry);
        body
    }

    pub(super) fn sent_at(&self) -> Option<SentAt> {
        self.inquiry.as_ref().map(|inquiry| inquiry.sent.clone())
    }

    /// The task has passed on a rejection by another proxy. It is alive, and neither fast nor failing.
    pub(super) fn handle_rejection(&mut self, now: Duration) {
        self.inquiry.take().inspect(|inquiry| inquiry.handle_answer(now));
        self.time = now;
        self.forget();
    }

    pub(super) fn handle_superseded(&mut self) {
        self.stage = Stage::Superseded;
    }

    /// It has failed in a way that says nothing of the server.
    pub(super) fn forget(&mut self) {
        self.stage = Stage::Counted;
    }

    pub(super) fn handle_head(&mut self, now: Duration, is_error: bool) {
        let took = now.saturating_sub(std::mem::replace(&mut self.time, now));
        self.stage = Stage::Answered(took);
        if is_error {
            self.server.standing.borrow().common.handle_failure(now);
            self.inquiry.take().inspect(|inquiry| inquiry.handle_failure(now));
            self.handle_outcome(true);
        } else {
            self.inquiry.as_ref().inspect(|inquiry| inquiry.handle_answer(now));
            self.server.standing.borrow_mut().handle_answer(took);
        }
    }

    /// The status at the end of a call of gRPC.
    pub(super) fn handle_trailers(&mut self, is_error: bool) {
        if is_error && let Some(inquiry) = self.inquiry.take() {
            inquiry.handle_failure(self.worker.now());
        }
        self.handle_outcome(is_error);
    }

    /// Only the first counts.
    pub(super) fn handle_outcome(&mut self, is_error: bool) {
        if let Stage::Answered(took) = std::mem::replace(&mut self.stage, Stage::Counted) {
            self.server.standing.borrow_mut().handle_outcome(is_error);
            self.count(took, is_error);
        }
        if let Some(call) = &mut self.call {
            call.handle_outcome(is_error);
        }
    }

    /// Counts a request that nobody waits for any more. Returns how long it remains load.
    fn abandon(&self) -> Option<Duration> {
        let inquiry = self.inquiry.as_ref()?;
        let linger = common::linger(inquiry.sent.waited(self.worker.now())?)?;
        inquiry.handle_abandoned();
        Some(linger)
    }

    fn end_load(&self) {
        let is_unanswered = matches!(self.stage, Stage::Sent | Stage::Superseded);
        let standing = self.server.standing.borrow();
        if is_unanswered
            && let Some(linger) = self.abandon()
            && let Ok(runtime) = Handle::try_current()
        {
            // A request lingers no longer than it was open, which bounds the number of these tasks.
            let common = standing.common.clone();
            runtime.spawn(async move {
                sleep(linger).await;
                common.handle_end();
            });
        } else {
            standing.common.handle_end();
        }
    }

    fn count(&self, took: Duration, is_error: bool) {
        if let Some(attempts) = &self.server.attempts {
            let mut attempts = attempts.borrow_mut();
            attempts.record(took, is_error);
            attempts.rejected += u64::from(self.is_rejected && !is_error);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.end_load();
        if let Stage::Sent = self.stage {
            // A client that leaves blames nobody, but shows how long it has waited.
            let took = self.worker.now().saturating_sub(self.time);
            self.server.standing.borrow_mut().handle_abandoned(took);
            self.count(took, false);
        } else {
            self.handle_outcome(false);
        }
    }
}
