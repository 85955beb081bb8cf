//! Fetches results straight from a node that no relay covers.
use super::{
    fallback::{Fetch, FetchKind},
    sources::Event,
};
use crate::session::SessionConfig;
use shoal_common::Backoff;
use shoal_identity::Dialer;
use shoal_model::checks::ResultReport;
use shoal_network::CheckingNodes;
use shoal_node_server::{ConnectError, ResultStream};
use std::{convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};

const FIRST_RETRY: Duration = Duration::from_millis(200);
/// A node that is back may have the new primary. Few streams run at a time, so this adds little load.
const MAX_RETRY: Duration = Duration::from_secs(2);
/// A node that takes longer for its first results is silent, like one that misses a stream's pings.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct DirectFetch {
    pub(super) node: String,
    pub(super) fetch: Fetch,
    /// Has the node's address.
    pub(super) needed: watch::Receiver<CheckingNodes>,
    pub(super) session: Arc<SessionConfig>,
    pub(super) dialer: Dialer,
    pub(super) events: mpsc::Sender<Event>,
}

struct Opened {
    stream: ResultStream,
    first: ResultReport,
}

impl DirectFetch {
    pub(super) async fn run(self) {
        match self.fetch.kind {
            FetchKind::Stream(addr) => match self.follow(addr).await {},
            FetchKind::Poll => self.emit(self.poll().await).await,
        }
    }

    /// Takes the first results of a stream.
    async fn poll(&self) -> Option<ResultReport> {
        let addr = self.needed.borrow().peers.get(&self.node)?.addr;
        match timeout(RESPONSE_TIMEOUT, self.open(addr)).await {
            Ok(Ok(opened)) => return Some(opened.first),
            Ok(Err(error)) => {
                tracing::debug!(node = self.node, %error, "cannot poll readiness results")
            }
            Err(_) => {
                tracing::debug!(node = self.node, "a poll for readiness results has timed out")
            }
        }
        None
    }

    /// Keeps a stream open.
    async fn follow(&self, addr: SocketAddr) -> Infallible {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            let Err(error) = self.receive(addr, &mut backoff).await;
            tracing::debug!(node = self.node, %error, "no stream of a node's readiness results");
            self.emit(None).await;
            sleep(backoff.advance_with_jitter()).await;
        }
    }

    async fn receive(
        &self,
        addr: SocketAddr,
        backoff: &mut Backoff,
    ) -> Result<Infallible, ConnectError> {
        let mut opening = pin!(self.open(addr));
        let Opened { mut stream, first } = match timeout(RESPONSE_TIMEOUT, &mut opening).await {
            Ok(opened) => opened?,
            Err(_) => {
                // A busy node may still respond, and a new attempt would only add to its load.
                self.emit(None).await;
                opening.await?
            }
        };
        let opened_at = Instant::now();
        self.emit(Some(first)).await;
        loop {
            let next = stream.receive().await;
            if opened_at.elapsed() > MAX_RETRY {
                backoff.reset();
            }
            self.emit(Some(next?)).await;
        }
    }

    async fn open(&self, addr: SocketAddr) -> Result<Opened, ConnectError> {
        let own = self.session.certificate.borrow().clone();
        let mut stream = ResultStream::open(&self.dialer, &own, &self.node, addr).await?;
        let first = stream.receive().await?;
        Ok(Opened { stream, first })
    }

    async fn emit(&self, report: Option<ResultReport>) {
        let event = Event::Fetched { node: self.node.clone(), fetch: self.fetch, report };
        // The receiver owns this task, and is about to end it.
        let _ = self.events.send(event).await;
    }
}
