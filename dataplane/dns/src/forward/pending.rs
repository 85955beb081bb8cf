//! Lookups in progress at the resolvers. Identical queries share one.
//!
//! Each lookup is a task of its own. It outlives its queries, so that a late response still renews
//! the cache, and ends with the resolvers' timeout or when it loses a slot.
use super::{Forwarder, TIMEOUT, failover};
use crate::{
    query::Query,
    slots::{Slot, Slots},
};
use futures_util::{FutureExt as _, future::Shared};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

/// A lookup may be displaced when it has taken this many times as long as usual. So a burst at a
/// slow resolver waits for its turn, and does not displace itself.
const OVERDUE_FACTOR: u32 = 4;
/// Limits of that time. With the shortest, a container's slots last for 1,000 unanswered names a
/// second.
const MIN_PATIENCE: Duration = Duration::from_millis(250);
const MAX_PATIENCE: Duration = Duration::from_secs(2);
/// The weight of the usual time against one new measurement, as for TCP (RFC 6298, section 2).
const SMOOTHING: u32 = 7;

/// Completes with the response, or `None` if no resolver responds. Fails if it is displaced.
type Lookup = Shared<oneshot::Receiver<Option<Vec<u8>>>>;

/// What makes queries identical.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Key {
    question: Vec<u8>,
    /// A response that is truncated for one client may be of no use to another.
    limit: usize,
}

/// The lookups of one [`Forwarder`]. Its slots bound their number.
#[derive(Debug, Default)]
pub(super) struct Pending {
    by_key: Mutex<HashMap<Key, Lookup>>,
    /// The smoothed duration of answered lookups.
    usual_time: Mutex<Option<Duration>>,
}

/// What a lookup holds while it runs.
struct Turn {
    of_client: Slot,
    of_node: Slot,
}

impl Pending {
    fn find(&self, key: Option<&Key>) -> Option<Lookup> {
        self.by_key.lock().get(key?).cloned()
    }

    fn patience(&self) -> Duration {
        let usual = *self.usual_time.lock();
        usual.map_or(MAX_PATIENCE, |usual| {
            (OVERDUE_FACTOR * usual).clamp(MIN_PATIENCE, MAX_PATIENCE)
        })
    }

    fn record(&self, took: Duration) {
        let mut usual = self.usual_time.lock();
        *usual = Some(usual.map_or(took, |usual| (SMOOTHING * usual + took) / (SMOOTHING + 1)));
    }
}

impl Forwarder {
    /// The resolvers' response to this or an identical query. `None`: no resolver has responded.
    pub(super) async fn look_up(
        self: &Arc<Self>,
        query: &Query,
        client: &Arc<Slots>,
    ) -> Option<Vec<u8>> {
        let deadline = Instant::now() + TIMEOUT;
        let key = query.cache_key().map(|question| Key { question, limit: query.limit() });
        // If another container's flood displaces the lookup, this client starts its own.
        if let Some(lookup) = self.pending.find(key.as_ref())
            && let Ok(response) = lookup.await
        {
            return response;
        }
        let turn = timeout_at(deadline, self.turn(client)).await.ok()?;
        // An identical query may have had its turn in the meantime.
        if let Some(response) = self.cached(query) {
            return Some(response);
        }
        let lookup = match self.pending.find(key.as_ref()) {
            Some(lookup) => {
                drop(turn);
                lookup
            }
            None => self.start(key, query.clone(), turn),
        };
        lookup.await.ok()?
    }

    async fn turn(&self, client: &Arc<Slots>) -> Turn {
        let of_client = client.take(self.pending.patience()).await;
        let of_node = self.slots.take(self.pending.patience()).await;
        Turn { of_client, of_node }
    }

    fn start(self: &Arc<Self>, key: Option<Key>, query: Query, turn: Turn) -> Lookup {
        let (sender, receiver) = oneshot::channel();
        let lookup = receiver.shared();
        if let Some(key) = &key {
            self.pending.by_key.lock().insert(key.clone(), lookup.clone());
        }
        let forwarder = Arc::clone(self);
        tokio::spawn(async move {
            let finished = tokio::select! {
                biased;
                response = forwarder.ask_resolvers(&query) => Some(response),
                () = turn.displaced() => None,
            };
            if let Some(key) = &key {
                forwarder.pending.by_key.lock().remove(key);
            }
            match finished {
                // Fails if all its queries have ended.
                Some(response) => drop(sender.send(response)),
                None => {
                    tracing::debug!(name = query.text(), "gave up an overdue lookup for a new one")
                }
            }
        });
        lookup
    }

    async fn ask_resolvers(&self, query: &Query) -> Option<Vec<u8>> {
        let began = Instant::now();
        let outcome = failover::ask(self.resolvers(query), query).await?;
        if outcome.may_be_cached {
            self.pending.record(began.elapsed());
            if let Some(key) = query.cache_key() {
                self.cache.lock().put(key, &outcome.response, Instant::now().into_std());
            }
        }
        Some(outcome.response)
    }
}

impl Turn {
    async fn displaced(&self) {
        tokio::select! {
            () = self.of_client.displaced() => {}
            () = self.of_node.displaced() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_get_more_time_at_a_slow_resolver() {
        let pending = Pending::default();
        assert_eq!(pending.patience(), MAX_PATIENCE);
        pending.record(Duration::from_millis(2));
        assert_eq!(pending.patience(), MIN_PATIENCE);
        (0..100).for_each(|_| pending.record(Duration::from_millis(300)));
        assert!(pending.patience() > Duration::from_secs(1));
    }
}
