//! A node's link to one relay. It publishes the node's results, and receives the other nodes'.
use super::{
    liveness::{DEAD_AFTER, Liveness, PING_INTERVAL},
    messages::{Changes, FromRelay, LinkError, ToRelay, decode, encode},
    sources::{Event, RelayId},
};
use crate::session::SessionConfig;
use shoal_common::{Backoff, next_tick};
use shoal_identity::{CONNECT_TIMEOUT, chain};
use shoal_model::checks::ResultReport;
use shoal_network::CheckingNodes;
use shoal_node_server::RelayLink;
use shoal_rpc::Json;
use std::{convert::Infallible, future::pending, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;

const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(8);
/// Pauses grow with each group of this many checking nodes, up to this factor. Their handshakes
/// would otherwise crowd out sessions and Raft on a manager that is already overloaded.
const NODES_PER_FACTOR: usize = 16;
const MAX_FACTOR: usize = 8;
/// The longest pause also grows, by this much. A node polls its peers until it has a relay again, so
/// a longer pause would only prolong an overload.
const MAX_RETRY_PER_NODE: Duration = Duration::from_millis(100);

pub(super) struct RelayClient {
    pub(super) relay: RelayId,
    /// `None` in a process that runs no checks.
    pub(super) own: Option<watch::Receiver<ResultReport>>,
    pub(super) events: mpsc::Sender<Event>,
}

impl RelayClient {
    /// Keeps a link open until it is dropped.
    pub(super) async fn run(
        self,
        session: Arc<SessionConfig>,
        manager: String,
        addr: SocketAddr,
        needed: watch::Receiver<CheckingNodes>,
    ) {
        let mut pause = Backoff::new(FIRST_RETRY, MAX_RETRY);
        let mut limit = Backoff::new(CONNECT_TIMEOUT, DEAD_AFTER);
        loop {
            let certificate = session.certificate.borrow().clone();
            let addr = session.dialed_addr(addr);
            match RelayLink::open(&certificate, &manager, addr, limit.advance()).await {
                Ok(link) => {
                    tracing::debug!(manager, "a manager relays readiness results");
                    let opened = Instant::now();
                    let error = chain(&self.exchange(link).await);
                    tracing::debug!(manager, error, "lost a relay of readiness results");
                    if opened.elapsed() > MAX_RETRY {
                        pause.reset();
                        limit.reset();
                    }
                }
                Err(error) => {
                    tracing::debug!(manager, %error, "a manager does not relay readiness results");
                }
            }
            let pause = retry_pause(pause.advance(), needed.borrow().peers.len());
            sleep(Backoff::jittered(pause, rand::random())).await;
        }
    }

    /// Uses a link until it ends.
    pub(super) async fn exchange(&self, link: RelayLink) -> LinkError {
        let ponged = Notify::new();
        let Err(error) = tokio::select! {
            biased;
            ended = self.publish(&link.outgoing) => ended,
            ended = self.receive(link.incoming, &ponged) => ended,
            ended = ping(&link.outgoing, &ponged) => ended,
        };
        self.emit(Event::RelayLost { relay: self.relay }).await;
        error
    }

    async fn publish(&self, outgoing: &mpsc::Sender<Json>) -> Result<Infallible, LinkError> {
        let running = self.own.clone().filter(|own| own.has_changed().is_ok());
        let Some(mut own) = running else { return pending().await };
        loop {
            let room = outgoing.reserve().await.map_err(|_| LinkError::Closed)?;
            let report = Some(own.borrow_and_update().clone());
            room.send(encode(&ToRelay { is_ping: false, report }));
            own.changed().await.map_err(|_| LinkError::ChecksEnded)?;
        }
    }

    async fn receive(
        &self,
        mut incoming: BoxStream<Json>,
        ponged: &Notify,
    ) -> Result<Infallible, LinkError> {
        let began = Instant::now();
        let mut liveness = Liveness::default();
        let mut now = began.elapsed();
        while !liveness.is_dead(now) {
            let was_late = liveness.is_late(now);
            let message =
                match timeout_at(began + liveness.poll_timeout(now), incoming.next()).await {
                    Ok(item) => decode(item)?,
                    Err(_) => FromRelay { is_pong: false, changes: Changes::new() },
                };
            now = began.elapsed();
            if message.is_pong {
                liveness.handle_beat(now);
                ponged.notify_one();
            }
            let is_late = liveness.is_late(now);
            if is_late != was_late || !message.changes.is_empty() {
                self.emit(Event::Relayed { relay: self.relay, changes: message.changes, is_late })
                    .await;
            }
        }
        Err(LinkError::Silent)
    }

    async fn emit(&self, event: Event) {
        // The receiver owns this task, and is about to end it.
        let _ = self.events.send(event).await;
    }
}

async fn ping(outgoing: &mpsc::Sender<Json>, ponged: &Notify) -> Result<Infallible, LinkError> {
    loop {
        let next = next_tick(PING_INTERVAL);
        let ping = encode(&ToRelay { is_ping: true, report: None });
        outgoing.send(ping).await.map_err(|_| LinkError::Closed)?;
        ponged.notified().await;
        sleep_until(next).await;
    }
}

fn retry_pause(backoff: Duration, nodes: usize) -> Duration {
    let factor = nodes.div_ceil(NODES_PER_FACTOR).clamp(1, MAX_FACTOR) as u32;
    let longest = MAX_RETRY_PER_NODE.saturating_mul(nodes as u32).max(MAX_RETRY);
    (backoff * factor).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_clusters_retry_less_often() {
        let pauses = |backoff| [0, 16, 17, 100, 10_000].map(|nodes| retry_pause(backoff, nodes));
        assert_eq!(pauses(FIRST_RETRY), [1, 1, 2, 7, 8].map(|factor| FIRST_RETRY * factor));
        assert_eq!(pauses(MAX_RETRY), [8, 8, 8, 10, 64].map(Duration::from_secs));
    }
}
