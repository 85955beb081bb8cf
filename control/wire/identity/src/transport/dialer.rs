//! Chooses the way to a node: its advertised address, else the tunnel, else a call-back.
//!
//! Each way gets a head start, so nodes that reach each other use neither the overlay nor the leader.
//! After it the next attempt runs as well, and the first TLS handshake with the right node wins.
//!
//! A transfer over the internet prefers the tunnel, because only there can it yield to other traffic.

use super::{CallBackBroker, Traffic, Tunnel, TunnelInbox, call_backs, chain};
use parking_lot::Mutex;
use shoal_common::{Boxed, boxed, congestion::DISTANT};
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
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

/// Head start of a direct attempt: longer than the longest supported round trip.
const HEAD_START: Duration = Duration::from_millis(500);

/// The same if the last direct attempt did not succeed. A node on the LAN that was only down still
/// answers within it.
const SHORT_HEAD_START: Duration = Duration::from_millis(50);

/// Further head start once a host has accepted the TCP connection. It is probably the node, and busy.
const HANDSHAKE_HEAD_START: Duration = Duration::from_secs(2);

/// Timeout for TCP's handshake through the tunnel. It covers the SYNs that are sent after 1 and 3 s.
const TUNNEL_TIMEOUT: Duration = Duration::from_millis(3_500);

/// Timeout for the same if a direct connection exists already. It ends within that one's head start.
const OPTIONAL_TUNNEL_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Nodes that are remembered as unreachable. One that is forgotten costs another head start.
const MAX_REMEMBERED: usize = 4_096;

/// How this node connects to other nodes. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    state: Arc<Mutex<DialerState>>,
    inbox: TunnelInbox,
}

#[derive(Debug, Default)]
struct DialerState {
    tunnel: Option<Weak<dyn Tunnel>>,
    broker: Option<Weak<dyn CallBackBroker>>,
    /// Ids of the nodes whose last direct attempt did not succeed.
    unreachable: BTreeSet<String>,
}

impl Dialer {
    /// Uses the tunnel for as long as it lives.
    pub fn set_tunnel(&self, tunnel: &Arc<dyn Tunnel>) {
        self.state.lock().tunnel = Some(Arc::downgrade(tunnel));
    }

    /// Uses call-backs for as long as `broker` lives.
    pub fn set_broker(&self, broker: &Arc<dyn CallBackBroker>) {
        self.state.lock().broker = Some(Arc::downgrade(broker));
    }

    /// The connections that other nodes have dialed through the tunnel.
    pub fn inbox(&self) -> TunnelInbox {
        self.inbox.clone()
    }

    /// The node with this id, which advertises `addr`. Other hosts may have the same address, so
    /// connect with [`crate::node_config`].
    pub fn node(&self, node_id: &str, addr: SocketAddr) -> Destination {
        let node =
            DialedNode { dialer: self.clone(), id: node_id.to_owned(), traffic: Traffic::Calls };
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

impl Destination {
    /// Sets what the connection carries. The default is calls.
    pub fn carrying(self, traffic: Traffic) -> Destination {
        let node = self.node.map(|node| DialedNode { traffic, ..node });
        Destination { node, ..self }
    }
}

#[derive(Clone, Debug)]
pub(super) struct DialedNode {
    dialer: Dialer,
    id: String,
    traffic: Traffic,
}

/// An attempt to open a TLS connection. It starts when it is first polled.
type Attempt<'a, T> = Boxed<'a, io::Result<T>>;

/// Opens a TCP connection that leads to the node.
type Way<'a> = Attempt<'a, TcpStream>;

impl DialedNode {
    /// Returns the first connection that succeeds. `direct` sets `is_accepted` when it has a TCP
    /// connection. `secure` makes a TLS connection by another way.
    pub(super) async fn connect<'a, T: Send>(
        &'a self,
        direct: Attempt<'a, T>,
        is_accepted: &AtomicBool,
        secure: impl Fn(Way<'a>) -> Attempt<'a, T>,
    ) -> io::Result<T> {
        let tunnel = self.tunnel();
        let broker = self.dialer.state.lock().broker.as_ref().and_then(Weak::upgrade);
        if tunnel.is_none() && broker.is_none() {
            return direct.await;
        }
        let through_tunnel = secure(boxed(async move {
            let tunnel = tunnel.ok_or_else(|| io::Error::other("the overlay has not started"))?;
            tracing::debug!(node = self.id, "no direct connection yet; trying the tunnel");
            let connected = timeout(TUNNEL_TIMEOUT, tunnel.connect(&self.id, self.traffic)).await;
            connected.map_err(|_| super::client::no_answer(TUNNEL_TIMEOUT))?
        }));
        let call_back = secure(boxed(async move {
            let broker = broker.ok_or_else(|| io::Error::other("this node has no session"))?;
            call_backs::connect(&*broker, &self.id).await
        }));
        self.race(direct, is_accepted, through_tunnel, call_back).await
    }

    /// Replaces a transfer's direct connection by one through the tunnel, if the node is distant.
    pub(super) async fn prefer_tunnel(&self, direct: TcpStream) -> TcpStream {
        let is_distant = || shoal_common::round_trip(&direct).is_ok_and(|time| time >= DISTANT);
        if self.traffic != Traffic::Bulk || !is_distant() {
            return direct;
        }
        let Some(tunnel) = self.tunnel().filter(|tunnel| tunnel.has_direct_internet_path(&self.id))
        else {
            tracing::debug!(
                node = self.id,
                "a transfer stays outside the tunnel, which has no direct path"
            );
            return direct;
        };
        match timeout(OPTIONAL_TUNNEL_TIMEOUT, tunnel.connect(&self.id, self.traffic)).await {
            Ok(Ok(through_tunnel)) => {
                tracing::debug!(node = self.id, "a transfer to a distant node takes the tunnel");
                through_tunnel
            }
            failure => {
                tracing::debug!(node = self.id, ?failure, "a transfer stays outside the tunnel");
                direct
            }
        }
    }

    fn tunnel(&self) -> Option<Arc<dyn Tunnel>> {
        self.dialer.state.lock().tunnel.as_ref()?.upgrade()
    }

    async fn race<T>(
        &self,
        direct: Attempt<'_, T>,
        is_accepted: &AtomicBool,
        through_tunnel: Attempt<'_, T>,
        call_back: Attempt<'_, T>,
    ) -> io::Result<T> {
        let direct = async { direct.await.inspect(|_| self.note_reachable()) };
        let indirect = async {
            self.note_unreachable();
            let due = call_backs::wait_for_tunnel(self.traffic);
            first_success(through_tunnel, due, call_back, "a call-back").await
        };
        first_success(direct, self.head_start(is_accepted), indirect, "the tunnel").await
    }

    async fn head_start(&self, is_accepted: &AtomicBool) {
        let was_unreachable = self.dialer.state.lock().unreachable.contains(&self.id);
        sleep(if was_unreachable { SHORT_HEAD_START } else { HEAD_START }).await;
        if is_accepted.load(Ordering::Relaxed) {
            sleep(HANDSHAKE_HEAD_START).await;
        }
    }

    fn note_reachable(&self) {
        self.dialer.state.lock().unreachable.remove(&self.id);
    }

    fn note_unreachable(&self) {
        let unreachable = &mut self.dialer.state.lock().unreachable;
        unreachable.insert(self.id.clone());
        if unreachable.len() > MAX_REMEMBERED {
            unreachable.pop_first();
        }
    }
}

/// Starts `fallback` when `preferred` fails or `head_start` ends. Fails only when both have failed.
async fn first_success<T>(
    preferred: impl Future<Output = io::Result<T>>,
    head_start: impl Future<Output = ()>,
    fallback: impl Future<Output = io::Result<T>>,
    fallback_name: &str,
) -> io::Result<T> {
    let both_failed = |first: io::Error, second: io::Error| {
        let text = format!("{}; {fallback_name} failed too: {}", chain(&first), chain(&second));
        io::Error::new(first.kind(), text)
    };
    let mut preferred = pin!(preferred);
    let mut fallback = pin!(fallback);
    let delayed = async {
        head_start.await;
        fallback.as_mut().await
    };
    tokio::select! {
        biased;
        result = preferred.as_mut() => match result {
            Ok(connection) => Ok(connection),
            Err(first) => fallback.await.map_err(|second| both_failed(first, second)),
        },
        result = delayed => match result {
            Ok(connection) => Ok(connection),
            Err(second) => preferred.await.map_err(|first| both_failed(first, second)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// An attempt succeeds or fails after so many milliseconds.
    type Outcome = Result<u64, u64>;

    #[derive(Clone, Copy)]
    struct Ways {
        direct: Outcome,
        is_accepted: bool,
        tunnel: Outcome,
        back: Outcome,
    }

    const BEHIND_NAT: Ways =
        Ways { direct: Err(1_500), is_accepted: false, tunnel: Ok(10), back: Ok(1) };

    fn node() -> DialedNode {
        DialedNode { dialer: Dialer::default(), id: "n".into(), traffic: Traffic::Calls }
    }

    fn attempt(name: &'static str, outcome: Outcome) -> Attempt<'static, String> {
        boxed(async move {
            let (Ok(ms) | Err(ms)) = outcome;
            sleep(Duration::from_millis(ms)).await;
            outcome.map(|_| name.to_owned()).map_err(|_| io::Error::other(format!("no {name}")))
        })
    }

    async fn race(node: &DialedNode, ways: Ways) -> String {
        let began = Instant::now();
        let direct = attempt("direct", ways.direct);
        let tunnel = attempt("tunnel", ways.tunnel);
        let back = attempt("back", ways.back);
        let result = node.race(direct, &AtomicBool::new(ways.is_accepted), tunnel, back).await;
        let outcome = result.unwrap_or_else(|error| error.to_string());
        format!("{outcome} at {}", began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_far_or_busy_node_is_reached_directly() {
        assert_eq!(race(&node(), Ways { direct: Ok(400), ..BEHIND_NAT }).await, "direct at 400");
        let busy = Ways { direct: Ok(2_000), is_accepted: true, ..BEHIND_NAT };
        assert_eq!(race(&node(), busy).await, "direct at 2000");
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_host_ends_the_head_start() {
        let wrong_host = Ways { direct: Err(5), is_accepted: true, ..BEHIND_NAT };
        assert_eq!(race(&node(), wrong_host).await, "tunnel at 15");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_node_costs_one_head_start_until_it_was_reached_again() {
        let node = node();
        assert_eq!(race(&node, BEHIND_NAT).await, "tunnel at 510");
        assert_eq!(race(&node, BEHIND_NAT).await, "tunnel at 60");
        // The tunnel is as quick on a LAN, but its transfers would be slower.
        assert_eq!(race(&node, Ways { direct: Ok(20), ..BEHIND_NAT }).await, "direct at 20");
        assert_eq!(race(&node, Ways { direct: Ok(400), ..BEHIND_NAT }).await, "direct at 400");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_calls_back_when_the_tunnel_fails_or_stays_silent() {
        assert_eq!(race(&node(), Ways { tunnel: Err(0), ..BEHIND_NAT }).await, "back at 501");
        assert_eq!(race(&node(), Ways { tunnel: Err(3_500), ..BEHIND_NAT }).await, "back at 2501");
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_passes_the_leader_only_after_the_tunnel_has_failed() {
        let bulk = || DialedNode { traffic: Traffic::Bulk, ..node() };
        assert_eq!(race(&bulk(), Ways { tunnel: Ok(3_100), ..BEHIND_NAT }).await, "tunnel at 3600");
        assert_eq!(race(&bulk(), Ways { tunnel: Err(3_500), ..BEHIND_NAT }).await, "back at 4001");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_fails_only_when_all_attempts_have() {
        let closed = Ways { tunnel: Err(1), back: Err(1), ..BEHIND_NAT };
        assert_eq!(race(&node(), Ways { direct: Ok(1_100), ..closed }).await, "direct at 1100");
        assert_eq!(race(&node(), Ways { tunnel: Ok(3_000), ..closed }).await, "tunnel at 3500");
        assert_eq!(
            race(&node(), closed).await,
            "no direct; the tunnel failed too: no tunnel; a call-back failed too: no back at 1500"
        );
    }
}
