//! What one attempt says of its server. Its outcome is known only at the end of the response, which may
//! break off or have gRPC's status in its trailers.
use super::Server;
use crate::{ledger::Call, worker::Worker};
use std::{rc::Rc, time::Duration};

/// It is a part of its server's load until it is dropped.
pub(crate) struct Attempt {
    pub(super) worker: &'static Worker,
    server: Rc<Server>,
    /// When the server was chosen, and then when it answered.
    pub(super) time: Duration,
    stage: Stage,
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

    pub(super) fn handle_sent(&mut self) {
        self.stage = Stage::Sent;
    }

    /// It has failed in a way that says nothing of the server.
    pub(super) fn forget(&mut self) {
        self.stage = Stage::Counted;
    }

    pub(super) fn handle_head(&mut self, now: Duration, is_error: bool) {
        let took = now.saturating_sub(std::mem::replace(&mut self.time, now));
        self.stage = Stage::Answered(took);
        if is_error {
            self.handle_outcome(true);
        } else {
            self.server.standing.borrow_mut().handle_answer(took);
        }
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
        self.server.standing.borrow_mut().load -= 1;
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
