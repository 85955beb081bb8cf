//! Chooses between a direct connection to a node and a call-back through the leader.
//!
//! The direct attempt gets a head start, so nodes that reach each other never involve the leader.
//! After it both attempts run, and the first TLS handshake with the right node wins. A node that
//! was not reached directly last time gives the direct attempt no head start.

use super::{Rendezvous, chain};
use parking_lot::Mutex;
use shoal_common::boxed;
use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::sleep;

/// Head start of a direct attempt: longer than the longest supported round trip.
const HEAD_START: Duration = Duration::from_millis(500);

/// Further head start once a host has accepted the TCP connection. It is probably the node, and busy.
const HANDSHAKE_HEAD_START: Duration = Duration::from_secs(2);

/// Nodes that are remembered as unreachable. One that is forgotten costs another head start.
const MAX_REMEMBERED: usize = 4_096;

/// Requests call-backs from the leader.
#[boxed]
pub trait CallBackBroker: Send + Sync {
    /// Asks for a call-back from the node with this id.
    async fn request(&self, node_id: &str) -> io::Result<Rendezvous>;
}

/// How this node connects to other nodes. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Dialer(Arc<Mutex<DialerState>>);

#[derive(Debug, Default)]
struct DialerState {
    broker: Option<Weak<dyn CallBackBroker>>,
    /// Ids of the nodes whose last direct attempt did not succeed.
    unreachable: BTreeSet<String>,
}

impl Dialer {
    /// Uses call-backs for as long as `broker` lives.
    pub fn set_broker(&self, broker: &Arc<dyn CallBackBroker>) {
        self.0.lock().broker = Some(Arc::downgrade(broker));
    }

    /// The node with this id, which advertises `addr`. Other hosts may have the same address, so
    /// connect with [`crate::node_config`].
    pub fn node(&self, node_id: &str, addr: SocketAddr) -> Destination {
        let node = DialedNode { dialer: self.clone(), id: node_id.to_owned() };
        Destination { addr, node: Some(node) }
    }
}

/// Where a connection goes. One that is converted from an address is only tried directly.
#[derive(Clone, Debug)]
pub struct Destination {
    pub(super) addr: SocketAddr,
    pub(super) node: Option<DialedNode>,
}

impl From<SocketAddr> for Destination {
    fn from(addr: SocketAddr) -> Destination {
        Destination { addr, node: None }
    }
}

#[derive(Clone, Debug)]
pub(super) struct DialedNode {
    dialer: Dialer,
    pub(super) id: String,
}

impl DialedNode {
    pub(super) fn broker(&self) -> Option<Arc<dyn CallBackBroker>> {
        self.dialer.0.lock().broker.as_ref()?.upgrade()
    }

    /// Returns the first attempt that succeeds. `direct` sets `is_accepted` when it has a TCP
    /// connection.
    pub(super) async fn race<T>(
        &self,
        direct: impl Future<Output = io::Result<T>>,
        is_accepted: &AtomicBool,
        call_back: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut direct = pin!(async { direct.await.inspect(|_| self.note_reachable()) });
        let mut call_back = pin!(async {
            self.note_unreachable();
            tracing::debug!(node = self.id, "no direct connection yet; requesting a call-back");
            call_back.await.inspect(|_| tracing::debug!(node = self.id, "the node has called back"))
        });
        let delayed = async {
            self.head_start(is_accepted).await;
            call_back.as_mut().await
        };
        tokio::select! {
            biased;
            result = direct.as_mut() => match result {
                Ok(connection) => Ok(connection),
                Err(first) => call_back.await.map_err(|second| both_failed(&first, &second)),
            },
            result = delayed => match result {
                Ok(connection) => Ok(connection),
                Err(second) => direct.await.map_err(|first| both_failed(&first, &second)),
            },
        }
    }

    async fn head_start(&self, is_accepted: &AtomicBool) {
        if self.dialer.0.lock().unreachable.contains(&self.id) {
            return;
        }
        sleep(HEAD_START).await;
        if is_accepted.load(Ordering::Relaxed) {
            sleep(HANDSHAKE_HEAD_START).await;
        }
    }

    fn note_reachable(&self) {
        self.dialer.0.lock().unreachable.remove(&self.id);
    }

    fn note_unreachable(&self) {
        let unreachable = &mut self.dialer.0.lock().unreachable;
        unreachable.insert(self.id.clone());
        if unreachable.len() > MAX_REMEMBERED {
            unreachable.pop_first();
        }
    }
}

fn both_failed(direct: &io::Error, call_back: &io::Error) -> io::Error {
    let text = format!("{}; a call-back failed too: {}", chain(direct), chain(call_back));
    io::Error::new(direct.kind(), text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// An attempt that succeeds or fails after so many milliseconds.
    type Attempt = Result<u64, u64>;

    fn node() -> DialedNode {
        DialedNode { dialer: Dialer::default(), id: "n".into() }
    }

    async fn attempt(name: &str, attempt: Attempt) -> io::Result<String> {
        let (Ok(ms) | Err(ms)) = attempt;
        sleep(Duration::from_millis(ms)).await;
        attempt.map(|_| name.to_owned()).map_err(|_| io::Error::other(format!("no {name}")))
    }

    async fn race(node: &DialedNode, direct: Attempt, is_accepted: bool, back: Attempt) -> String {
        let began = Instant::now();
        let is_accepted = AtomicBool::new(is_accepted);
        let result =
            node.race(attempt("direct", direct), &is_accepted, attempt("back", back)).await;
        let outcome = result.unwrap_or_else(|error| error.to_string());
        format!("{outcome} at {}", began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_far_or_busy_node_is_not_asked_to_call_back() {
        assert_eq!(race(&node(), Ok(400), false, Ok(0)).await, "direct at 400");
        assert_eq!(race(&node(), Ok(2_000), true, Ok(0)).await, "direct at 2000");
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_host_ends_the_head_start() {
        assert_eq!(race(&node(), Err(5), true, Ok(10)).await, "back at 15");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_node_costs_one_head_start_until_it_was_reached_again() {
        let node = node();
        assert_eq!(race(&node, Err(1_500), false, Ok(10)).await, "back at 510");
        assert_eq!(race(&node, Err(1_500), false, Ok(10)).await, "back at 10");
        assert_eq!(race(&node, Ok(5), true, Ok(10)).await, "direct at 5");
        assert_eq!(race(&node, Ok(50), true, Ok(10)).await, "direct at 50");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_fails_only_when_both_attempts_have() {
        assert_eq!(race(&node(), Ok(1_100), false, Err(1)).await, "direct at 1100");
        let failure = race(&node(), Err(1_500), false, Err(1)).await;
        assert_eq!(failure, "no direct; a call-back failed too: no back at 1500");
    }
}
