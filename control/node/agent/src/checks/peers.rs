//! Fetches other nodes' results, with one tokio task for each node that runs a checked task.
use crate::session::SessionConfig;
use shoal_common::{Backoff, boxed};
use shoal_identity::{CallBackBroker, Dialer};
use shoal_network::Plane;
use shoal_node_server::{ConnectError, ResultStream};
use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::sleep};

const FIRST_RETRY: Duration = Duration::from_millis(100);
const MAX_RETRY: Duration = Duration::from_secs(2);

/// The daemon runs this, and so does the supervisor.
#[derive(Clone)]
pub(crate) struct ResultFetcher {
    plane: Arc<Plane>,
    session: Arc<SessionConfig>,
    dialer: Dialer,
}

/// Dropping this ends the stream.
struct Fetch {
    addr: SocketAddr,
    _task: JoinSet<()>,
}

impl ResultFetcher {
    pub(crate) fn new(plane: &Arc<Plane>, session: &SessionConfig) -> ResultFetcher {
        let session = Arc::new(session.clone());
        let dialer = Dialer::default();
        dialer.set_broker(&(Arc::clone(&session) as Arc<dyn CallBackBroker>));
        ResultFetcher { plane: Arc::clone(plane), session, dialer }
    }

    pub(crate) async fn run(self) {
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
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            let Err(error) = self.receive(&node, addr, &mut backoff).await;
            tracing::debug!(node, %error, "cannot fetch a node's readiness results");
            self.plane.lose_node_results(&node);
            sleep(backoff.advance()).await;
        }
    }

    async fn receive(
        &self,
        node: &str,
        addr: SocketAddr,
        backoff: &mut Backoff,
    ) -> Result<Infallible, ConnectError> {
        let own = self.session.certificate.borrow().clone();
        let mut stream = ResultStream::open(&self.dialer, &own, node, addr).await?;
        loop {
            self.plane.set_node_results(node, stream.receive().await?);
            backoff.reset();
        }
    }
}
