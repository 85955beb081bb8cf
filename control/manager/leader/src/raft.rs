//! The replicated log between managers.
//!
//! | module | content |
//! |---|---|
//! | `peers`, `appends`, `repeats` | connections to the other managers |
//! | `threads` | the thread that runs Raft |
//! | `managers` | adding and removing managers; the list of managers for nodes |
//!
//! The gRPC service that the other managers call is in this module.

mod appends;
pub(crate) mod managers;
pub(crate) mod peers;
mod repeats;
pub(crate) mod threads;

use crate::{error::chain, manager::Shared};
use futures_util::stream::{BoxStream, StreamExt as _, try_unfold};
use repeats::LastMessage;
use shoal_common::boxed;
use shoal_identity::{Identity, Peer, authorize};
use shoal_rpc::{
    RaftAppend, RaftAppendReply, RaftReply, RaftRequest, raft_append_reply::Answer,
    raft_server::Raft,
};
use shoal_store::{RaftCall, Store};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataValue};

const APPENDS: &str = "/shoal.v1.Raft/Appends";

/// Round trips within which a lost leader is replaced. No change of the cluster takes more.
const ELECTION_ROUND_TRIPS: u32 = 20;

/// A timeout for something that involves other managers: `near`, and the time for their distance.
pub(crate) fn for_distance(store: &Store, near: Duration) -> Duration {
    near + store.round_trip() * ELECTION_ROUND_TRIPS
}

/// Waits for `work`, and gives up after a `period` in which `progress` has not changed. No fixed
/// timeout suits a large state on a slow link.
pub(crate) async fn while_advancing<T>(
    period: Duration,
    progress: impl Fn() -> u64,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    loop {
        let before = progress();
        let outcome = tokio::time::timeout(period, &mut work).await.ok();
        if outcome.is_some() || progress() == before {
            return outcome;
        }
    }
}

/// The gRPC service.
pub(crate) struct RaftService(pub(crate) Arc<Shared>);

#[boxed]
impl Raft for RaftService {
    async fn call(&self, request: Request<RaftRequest>) -> Result<Response<RaftReply>, Status> {
        let from = Peer::of(&request)?.node()?.node_id.clone();
        let request = request.into_inner();
        let kind = RaftCall::named(&request.kind).ok_or_else(|| {
            let text = format!("unknown message of the replicated log: {:?}", request.kind);
            Status::invalid_argument(text)
        })?;
        self.0.peers.received_from(&from);
        let handled = self.0.store.handle(&from, kind, &request.body).await;
        match handled {
            Ok(body) => Ok(Response::new(RaftReply { body })),
            Err(error) => Err(Status::unavailable(chain(&error))),
        }
    }

    type AppendsStream = BoxStream<'static, Result<RaftAppendReply, Status>>;

    async fn appends(
        &self,
        request: Request<Streaming<RaftAppend>>,
    ) -> Result<Response<Self::AppendsStream>, Status> {
        let from = Peer::of(&request)?.node()?.clone();
        let caller = Arc::new(Caller { shared: self.0.clone(), from });
        let start = (request.into_inner(), LastMessage::default());
        let answers = try_unfold(start, move |(mut requests, mut last)| {
            let caller = caller.clone();
            async move {
                let request = tokio::select! {
                    request = requests.message() => request?,
                    () = caller.shared.stop.cancelled() => None,
                };
                let Some(request) = request else { return Ok(None) };
                let body = last.expand(request.body);
                Ok(Some((caller.append(&body).await?, (requests, last))))
            }
        });
        let mut response: Response<Self::AppendsStream> = Response::new(answers.boxed());
        response.metadata_mut().insert(repeats::HEADER, MetadataValue::from_static("1"));
        Ok(response)
    }
}

/// The manager that has opened a stream.
struct Caller {
    shared: Arc<Shared>,
    from: Identity,
}

impl Caller {
    async fn append(&self, body: &[u8]) -> Result<RaftAppendReply, Status> {
        // Checked for each message, because the caller may be demoted or removed while its stream
        // is open.
        authorize(APPENDS, Some(&self.from), &*self.shared)?;
        let from = &self.from.node_id;
        self.shared.peers.received_from(from);
        let answer = match self.shared.store.handle(from, RaftCall::Append, body).await {
            Ok(body) => Answer::Body(body),
            Err(error) => Answer::Refused(chain(&error)),
        };
        Ok(RaftAppendReply { answer: Some(answer) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cell::Cell, future::pending};

    #[tokio::test(start_paused = true)]
    async fn a_transfer_may_take_long_but_not_stand_still() {
        const PERIOD: Duration = Duration::from_millis(2);
        let bytes = Cell::new(0);
        let received = || bytes.replace(bytes.get() + 1);
        assert_eq!(while_advancing(PERIOD, || received().min(5), pending::<()>()).await, None);
        let long = tokio::time::sleep(20 * PERIOD);
        assert_eq!(while_advancing(PERIOD, received, long).await, Some(()));
    }
}
