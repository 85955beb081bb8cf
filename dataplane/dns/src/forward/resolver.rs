//! One upstream resolver, and whether it responds.
//!
//! ```text
//!        no response to a query, nor to a probe
//!   up ─────────────────────────────────────────▶ down
//!      ◀─────────────────────────────────────────
//!                    any response
//! ```
//!
//! A slow name alone proves nothing, or any container could take a resolver out of use. While the
//! resolver is down, one task probes it. Dropping the [`Resolver`] cancels that task.
use super::transport::Transport;
use parking_lot::Mutex;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// How long a probe may take, in addition to twice the resolver's round trip.
const PROBE_MARGIN: Duration = Duration::from_millis(100);
/// A response that took longer may be one to a repeated query.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);
/// The pause between probes of a resolver that is down doubles within these limits.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Resolver<T: Transport> {
    shared: Arc<Shared<T, T::Query>>,
    /// Lets queries that are late together share a probe.
    probing: tokio::sync::Mutex<()>,
    watcher: Mutex<Option<AbortOnDropHandle<()>>>,
}

#[derive(Debug)]
struct Shared<T, Q> {
    transport: T,
    address: SocketAddr,
    health: Mutex<Health<Q>>,
}

#[derive(Debug)]
struct Health<Q> {
    last_response: Option<Instant>,
    /// The duration of the fastest exchange.
    round_trip: Option<Duration>,
    /// Set while the resolver is down: the latest query that it missed.
    missed: Option<Q>,
}

impl<T: Transport> Resolver<T> {
    pub(super) fn new(transport: T, address: SocketAddr) -> Self {
        let health = Mutex::new(Health { last_response: None, round_trip: None, missed: None });
        Resolver {
            shared: Arc::new(Shared { transport, address, health }),
            probing: tokio::sync::Mutex::default(),
            watcher: Mutex::default(),
        }
    }

    pub(super) fn is_down(&self) -> bool {
        self.shared.health.lock().missed.is_some()
    }

    /// Like [`is_down`](Self::is_down), and keeps the query for the next probe.
    pub(super) fn misses(&self, query: &T::Query) -> bool {
        let mut health = self.shared.health.lock();
        let Some(missed) = &mut health.missed else { return false };
        missed.clone_from(query);
        true
    }

    pub(super) async fn exchange(&self, query: &T::Query) -> io::Result<Vec<u8>> {
        self.shared.exchange(query).await
    }

    /// Finds out whether the resolver is down, after a query has failed or is late.
    pub(super) async fn check(&self, query: &T::Query, sent: Instant) {
        let shared = &self.shared;
        let is_decided = |health: &Health<T::Query>| {
            health.missed.is_some() || health.last_response > Some(sent)
        };
        let probe = async {
            let _turn = self.probing.lock().await;
            let is_needed = !is_decided(&shared.health.lock());
            is_needed && shared.probe().await.is_ok()
        };
        let round_trip = shared.health.lock().round_trip.unwrap_or(Duration::ZERO);
        let responded = timeout(PROBE_MARGIN + 2 * round_trip, probe).await == Ok(true);
        let mut health = shared.health.lock();
        if !responded && !is_decided(&health) {
            tracing::info!(resolver = %shared.address, "a resolver does not respond, so it is tried last");
            health.missed = Some(query.clone());
            let watcher = tokio::spawn(Arc::clone(shared).watch());
            *self.watcher.lock() = Some(AbortOnDropHandle::new(watcher));
        }
    }
}

impl<T: Transport> Shared<T, T::Query> {
    async fn exchange(&self, query: &T::Query) -> io::Result<Vec<u8>> {
        let sent = Instant::now();
        self.record(sent, self.transport.exchange(self.address, query).await)
    }

    async fn probe(&self) -> io::Result<()> {
        let sent = Instant::now();
        self.record(sent, self.transport.probe(self.address).await)
    }

    fn record<R>(&self, sent: Instant, result: io::Result<R>) -> io::Result<R> {
        let resolver = self.address;
        if let Err(error) = &result {
            tracing::debug!(%resolver, %error, "a resolver did not answer");
            return result;
        }
        let now = Instant::now();
        let mut health = self.health.lock();
        health.last_response = Some(now);
        if now - sent < health.round_trip.unwrap_or(MAX_ROUND_TRIP) {
            health.round_trip = Some(now - sent);
        }
        if health.missed.take().is_some() {
            tracing::info!(%resolver, "a resolver responds again");
        }
        result
    }

    async fn watch(self: Arc<Self>) {
        let mut pause = FIRST_PAUSE;
        loop {
            let Some(missed) = self.health.lock().missed.clone() else { return };
            // Some resolvers drop the probe, so they also get a real query. Both record their result.
            let _ = tokio::join!(self.probe(), self.exchange(&missed));
            sleep(pause).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
    }
}
