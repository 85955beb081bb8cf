//! Lets a query wait until a task has published the events that were on their way.
use tokio::sync::watch;

/// Numbers the requests to one publishing task, and its answers.
#[derive(Default)]
pub(super) struct CatchUp {
    requested: watch::Sender<u64>,
    served: watch::Sender<u64>,
}

/// The task's end. Queries wait for the task only while it holds this.
pub(super) struct Requests {
    requested: watch::Receiver<u64>,
    served: watch::Sender<u64>,
}

impl CatchUp {
    /// Returns when the task has published everything that happened before this call, or has ended.
    pub(super) async fn wait(&self) {
        let mut number = 0;
        self.requested.send_modify(|last| {
            *last += 1;
            number = *last;
        });
        let mut served = self.served.subscribe();
        tokio::select! {
            _ = served.wait_for(|served| *served >= number) => {}
            () = self.requested.closed() => {}
        }
    }

    pub(super) fn requests(&self) -> Requests {
        let mut requested = self.requested.subscribe();
        // A query that began before this call may already be waiting.
        requested.mark_changed();
        Requests { requested, served: self.served.clone() }
    }
}

impl Requests {
    /// Waits for a request that is newer than the last [`Requests::latest`]. Safe to cancel.
    pub(super) async fn arrival(&mut self) {
        if self.requested.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// The number of the last request. Read it before looking for events.
    pub(super) fn latest(&mut self) -> u64 {
        *self.requested.borrow_and_update()
    }

    /// Answers all requests up to this one.
    pub(super) fn answer(&self, number: u64) {
        self.served.send_replace(number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn a_query_waits_for_an_answer_to_its_own_request() {
        let catch_up = CatchUp::default();
        let mut requests = catch_up.requests();
        let earlier = requests.latest();
        let mut query = pin!(catch_up.wait());
        assert!(query.as_mut().now_or_never().is_none());
        requests.answer(earlier);
        assert!(query.as_mut().now_or_never().is_none());
        requests.arrival().await;
        let latest = requests.latest();
        requests.answer(latest);
        query.await;
    }

    #[tokio::test]
    async fn a_query_does_not_wait_for_a_task_that_has_ended() {
        let catch_up = CatchUp::default();
        let requests = catch_up.requests();
        let mut query = pin!(catch_up.wait());
        assert!(query.as_mut().now_or_never().is_none());
        drop(requests);
        query.await;
        catch_up.wait().await;
    }
}
