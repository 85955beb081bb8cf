//! Requests and serves results through the overlay's tunnel, for nodes that have no stream.
//!
//! A stream to a node behind NAT needs the leader. The tunnel works whenever the node's tasks can
//! get traffic.
use super::pages::{MAX_PAGES, Message, Page, RequestId, cursor};
use parking_lot::Mutex;
use shoal_common::tick;
use shoal_model::checks::ResultReport;
use shoal_net::{NodeDatagram, NodeSocket, OverlayAddresses};
use shoal_network::Plane;
use std::{
    collections::BTreeMap, convert::Infallible, io, net::Ipv4Addr, sync::Arc, time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

/// A silent node is detected as soon as on a stream.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);

/// [`ResultTunnel::fetch`] works while [`ResultTunnel::run`] is running.
pub(super) struct ResultTunnel {
    plane: Arc<Plane>,
    /// `None` in a process that runs no checks, and so must not respond.
    own: Option<watch::Receiver<ResultReport>>,
    socket: Mutex<Option<Arc<NodeSocket>>>,
    pending: Mutex<PendingRequests>,
}

impl ResultTunnel {
    pub(super) fn new(plane: Arc<Plane>, own: Option<watch::Receiver<ResultReport>>) -> Self {
        ResultTunnel { plane, own, socket: Mutex::default(), pending: Mutex::default() }
    }

    /// Returns a node's results, or `None` if it does not respond to so many `attempts`.
    pub(super) async fn fetch(&self, node: &str, attempts: u32) -> Option<ResultReport> {
        let addresses = self.plane.overlay_addresses(node)?;
        let mut report = ResultReport::default();
        for _ in 0..MAX_PAGES {
            let page = self.request(addresses, cursor(&report.results), attempts).await?;
            report.results.extend(page.results);
            report.version = page.version;
            if page.is_last {
                return Some(report);
            }
        }
        tracing::debug!(node, "ignored a node's readiness results: there are too many");
        None
    }

    async fn request(
        &self,
        addresses: OverlayAddresses,
        after: &str,
        attempts: u32,
    ) -> Option<Page> {
        let id = RequestId(rand::random());
        let request = Message::ReadinessRequest { id, after: after.to_owned() };
        let mut response = self.pending.lock().add(addresses.peer, id);
        for _ in 0..attempts {
            self.send(addresses, &request);
            if let Ok(page) = timeout(RESPONSE_TIMEOUT / attempts, &mut response).await {
                return page.ok();
            }
        }
        None
    }

    /// Handles incoming datagrams. The device is replaced when `shoal net` crashes.
    pub(super) async fn run(&self) -> Infallible {
        loop {
            let Err(error) = self.receive().await;
            tracing::debug!(%error, "cannot receive readiness results through the tunnel");
            tick(REOPEN_INTERVAL).await;
        }
    }

    async fn receive(&self) -> io::Result<Infallible> {
        let socket = Arc::new(Plane::open_node_socket()?);
        *self.socket.lock() = Some(Arc::clone(&socket));
        loop {
            let NodeDatagram { addresses, payload } = socket.receive().await?;
            match serde_json::from_slice(&payload) {
                Ok(Message::ReadinessRequest { id, after }) => self.respond(addresses, id, &after),
                Ok(Message::ReadinessResponse { id, page }) => {
                    self.pending.lock().handle_response(addresses.peer, id, page);
                }
                Err(_) => tracing::trace!(peer = %addresses.peer, "ignored an unknown datagram"),
            }
        }
    }

    fn respond(&self, addresses: OverlayAddresses, id: RequestId, after: &str) {
        let Some(own) = &self.own else { return };
        let checks_have_ended = own.has_changed().is_err();
        if checks_have_ended || !self.plane.is_peer_address(addresses.peer) {
            return tracing::trace!(peer = %addresses.peer, "ignored a request for results");
        }
        let page = Page::of(&own.borrow(), after);
        self.send(addresses, &Message::ReadinessResponse { id, page });
    }

    fn send(&self, addresses: OverlayAddresses, message: &Message) {
        let Some(socket) = self.socket.lock().clone() else { return };
        let payload = serde_json::to_vec(message).expect("all keys are strings");
        if let Err(error) = socket.send(&NodeDatagram { addresses, payload }) {
            tracing::trace!(%error, peer = %addresses.peer, "cannot send a datagram");
        }
    }
}

/// The latest request to each node, by its overlay address.
#[derive(Default)]
struct PendingRequests(BTreeMap<Ipv4Addr, PendingRequest>);

struct PendingRequest {
    id: RequestId,
    response: oneshot::Sender<Page>,
}

impl PendingRequests {
    fn add(&mut self, peer: Ipv4Addr, id: RequestId) -> oneshot::Receiver<Page> {
        let (response, receiver) = oneshot::channel();
        self.0.insert(peer, PendingRequest { id, response });
        receiver
    }

    fn handle_response(&mut self, peer: Ipv4Addr, id: RequestId, page: Page) {
        if self.0.get(&peer).is_some_and(|request| request.id == id)
            && let Some(request) = self.0.remove(&peer)
        {
            // The caller may have a stream by now.
            let _ = request.response.send(page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_asked_node_can_respond_and_only_to_the_latest_request() {
        let asked = Ipv4Addr::new(10, 0, 0, 2);
        let other = Ipv4Addr::new(10, 0, 0, 3);
        let page = || Page::of(&ResultReport::default(), "");
        let mut pending = PendingRequests::default();
        drop(pending.add(asked, RequestId(1)));
        let mut response = pending.add(asked, RequestId(2));
        pending.handle_response(asked, RequestId(1), page());
        pending.handle_response(other, RequestId(2), page());
        assert!(response.try_recv().is_err());
        pending.handle_response(asked, RequestId(2), page());
        assert!(response.try_recv().is_ok());
    }
}
