//! Fetches results straight from a node that no relay covers.
use super::{
    fallback::{Fetch, FetchKind},
    sources::Event,
    tunnel::ResultTunnel,
};
use crate::session::SessionConfig;
use shoal_common::Backoff;
use shoal_identity::Dialer;
use shoal_model::checks::ResultReport;
use shoal_node_server::{ConnectError, ResultStream};
use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

const FIRST_RETRY: Duration = Duration::from_millis(200);
/// Polling notices sooner that a node is back.
const MAX_RETRY: Duration = Duration::from_secs(16);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_PAUSE: Duration = Duration::from_secs(2);
/// Requests of a poll that stands in for a stream, so that a lost one costs one interval.
const EAGER_ATTEMPTS: u32 = 12;
/// Requests of any other poll, and to a node that is already silent.
const SPARSE_ATTEMPTS: u32 = 3;

pub(super) struct DirectFetch {
    pub(super) node: String,
    pub(super) fetch: Fetch,
    pub(super) session: Arc<SessionConfig>,
    pub(super) dialer: Dialer,
    pub(super) tunnel: Arc<ResultTunnel>,
    pub(super) events: mpsc::Sender<Event>,
}

impl DirectFetch {
    pub(super) async fn run(self) {
        match self.fetch.kind {
            FetchKind::Stream(addr) => match self.follow(addr).await {},
            FetchKind::Poll => {
                self.emit(self.tunnel.fetch(&self.node, SPARSE_ATTEMPTS).await).await
            }
        }
    }

    /// Keeps a stream open, and polls through the tunnel while there is none.
    async fn follow(&self, addr: SocketAddr) -> Infallible {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            let mut stream = tokio::select! {
                stream = self.connect(addr, &mut backoff) => stream,
                never = self.poll() => match never {},
            };
            let opened = Instant::now();
            let Err(error) = self.receive(&mut stream).await;
            tracing::debug!(node = self.node, %error, "the stream of a node's readiness results has ended");
            self.emit(None).await;
            if opened.elapsed() > MAX_RETRY {
                backoff.reset();
            }
            tokio::select! {
                () = sleep(backoff.advance_with_jitter()) => {}
                never = self.poll() => match never {},
            }
        }
    }

    /// Retries until a stream has delivered its first results.
    async fn connect(&self, addr: SocketAddr, backoff: &mut Backoff) -> ResultStream {
        loop {
            match self.open(addr).await {
                Ok(stream) => return stream,
                Err(error) => {
                    tracing::debug!(node = self.node, %error, "cannot stream readiness results")
                }
            }
            sleep(backoff.advance_with_jitter()).await;
        }
    }

    async fn open(&self, addr: SocketAddr) -> Result<ResultStream, ConnectError> {
        let own = self.session.certificate.borrow().clone();
        let mut stream = ResultStream::open(&self.dialer, &own, &self.node, addr).await?;
        self.emit(Some(stream.receive().await?)).await;
        Ok(stream)
    }

    async fn receive(&self, stream: &mut ResultStream) -> Result<Infallible, ConnectError> {
        loop {
            self.emit(Some(stream.receive().await?)).await;
        }
    }

    /// Starts with a pause, in which a stream usually opens.
    async fn poll(&self) -> Infallible {
        let mut pause = Backoff::new(POLL_INTERVAL, MAX_POLL_PAUSE);
        let mut attempts = EAGER_ATTEMPTS;
        sleep(POLL_INTERVAL).await;
        tracing::debug!(
            node = self.node,
            "no stream; polling for readiness results through the tunnel"
        );
        loop {
            let report = self.tunnel.fetch(&self.node, attempts).await;
            let has_responded = report.is_some();
            self.emit(report).await;
            if has_responded {
                attempts = EAGER_ATTEMPTS;
                pause.reset();
                sleep(POLL_INTERVAL).await;
            } else {
                attempts = SPARSE_ATTEMPTS;
                sleep(pause.advance_with_jitter()).await;
            }
        }
    }

    async fn emit(&self, report: Option<ResultReport>) {
        let event = Event::Fetched { node: self.node.clone(), fetch: self.fetch, report };
        // The receiver owns this task, and is about to end it.
        let _ = self.events.send(event).await;
    }
}
