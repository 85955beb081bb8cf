//! Fetches other nodes' results, with one tokio task for each node that runs a checked task.
//!
//! Results arrive on a stream. While there is none, they are polled through the overlay's tunnel.
use super::tunnel::ResultTunnel;
use crate::session::SessionConfig;
use shoal_common::{Backoff, boxed};
use shoal_identity::{CallBackBroker, Dialer};
use shoal_model::checks::NodeResults;
use shoal_network::Plane;
use shoal_node_server::{ConnectError, ResultStream};
use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinSet, time::sleep};

const FIRST_RETRY: Duration = Duration::from_millis(100);
const MAX_RETRY: Duration = Duration::from_secs(2);
/// Time for the first stream to open, so that a healthy cluster does not poll.
const FIRST_HEAD_START: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The daemon runs this, and so does the supervisor.
#[derive(Clone)]
pub(crate) struct ResultFetcher {
    plane: Arc<Plane>,
    session: Arc<SessionConfig>,
    dialer: Dialer,
    tunnel: Arc<ResultTunnel>,
}

/// Dropping this ends the stream.
struct Fetch {
    addr: SocketAddr,
    _task: JoinSet<()>,
}

impl ResultFetcher {
    /// Also serves `own` to the nodes that poll this one.
    pub(crate) fn new(
        plane: &Arc<Plane>,
        session: &SessionConfig,
        own: Option<watch::Receiver<NodeResults>>,
    ) -> ResultFetcher {
        let session = Arc::new(session.clone());
        let dialer = Dialer::default();
        dialer.set_broker(&(Arc::clone(&session) as Arc<dyn CallBackBroker>));
        let tunnel = Arc::new(ResultTunnel::new(Arc::clone(plane), own));
        ResultFetcher { plane: Arc::clone(plane), session, dialer, tunnel }
    }

    pub(crate) async fn run(self) {
        tokio::select! {
            () = self.follow_all() => {}
            never = self.tunnel.run() => match never {},
        }
    }

    async fn follow_all(&self) {
        let mut nodes = self.plane.checking_nodes();
        let mut fetches: BTreeMap<String, Fetch> = BTreeMap::new();
        loop {
            let wanted = nodes.borrow_and_update().clone();
            fetches.retain(|node, fetch| wanted.get(node) == Some(&fetch.addr));
            for (node, addr) in wanted {
                fetches.entry(node.clone()).or_insert_with(|| {
                    let mut task = JoinSet::new();
                    task.spawn(boxed(self.clone().follow(node, addr)));
                    Fetch { addr, _task: task }
                });
            }
            self.plane.forget_unused_results(|node| fetches.contains_key(node));
            if nodes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn follow(self, node: String, addr: SocketAddr) {
        let mut head_start = FIRST_HEAD_START;
        loop {
            let mut stream = tokio::select! {
                stream = self.connect(&node, addr) => stream,
                never = self.poll(&node, head_start) => match never {},
            };
            let Err(error) = self.receive(&node, &mut stream).await;
            tracing::debug!(node, %error, "the stream of a node's readiness results has ended");
            self.plane.lose_node_results(&node);
            head_start = Duration::ZERO;
            sleep(FIRST_RETRY).await;
        }
    }

    /// Retries until a stream has delivered its first results.
    async fn connect(&self, node: &str, addr: SocketAddr) -> ResultStream {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            match self.open(node, addr).await {
                Ok(stream) => return stream,
                Err(error) => tracing::debug!(node, %error, "cannot stream readiness results"),
            }
            sleep(backoff.advance()).await;
        }
    }

    async fn open(&self, node: &str, addr: SocketAddr) -> Result<ResultStream, ConnectError> {
        let own = self.session.certificate.borrow().clone();
        let mut stream = ResultStream::open(&self.dialer, &own, node, addr).await?;
        self.plane.set_node_results(node, stream.receive().await?);
        Ok(stream)
    }

    async fn receive(
        &self,
        node: &str,
        stream: &mut ResultStream,
    ) -> Result<Infallible, ConnectError> {
        loop {
            self.plane.set_node_results(node, stream.receive().await?);
        }
    }

    async fn poll(&self, node: &str, head_start: Duration) -> Infallible {
        sleep(head_start).await;
        tracing::debug!(node, "no stream; polling for readiness results through the tunnel");
        let mut previous: Option<NodeResults> = None;
        loop {
            let fetched = self.tunnel.fetch(node).await;
            match &fetched {
                None => self.plane.lose_node_results(node),
                Some(_) if fetched == previous => {}
                Some(results) => self.plane.set_node_results(node, results.clone()),
            }
            previous = fetched;
            sleep(POLL_INTERVAL).await;
        }
    }
}
