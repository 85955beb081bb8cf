//! Measures the round trip to each other manager.
//!
//! One task, which ends with openraft's, and one for each other manager, which calls it
//! regularly ([`RaftCall::Ping`]). Followers call each other, too. So the transport has its
//! connections open before an election needs them.

use crate::{
    idle::{Idleness, LONG_PAUSE},
    leadership::Metrics,
    network::Network,
    pace::Pace,
    transport::{RaftCall, TransportError},
    types::ManagerId,
    wire,
};
use parking_lot::Mutex;
use shoal_common::boxed;
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

/// Pause between two pings.
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// The same while the store is idle. A link that gets slower delays a heartbeat or a ping, and either
/// restores the short pause. It ends just before the other manager's second HTTP/2 ping.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(28);

/// Timeout for a ping, which may have to open the connection.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the list of managers is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Measurements that are kept for each manager.
const SAMPLES: usize = 8;

/// The first pings follow each other without a pause, as the very first includes connecting.
const FIRST_PINGS: u32 = 3;

/// Longer measurements count as this. It bounds all timeouts.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

/// The last measurements for each manager. Those of a manager that does not answer stay.
#[derive(Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<ManagerId, Samples>>);

impl RoundTrips {
    /// The timeouts for one manager. Without a measurement they have their lower bounds.
    pub(crate) fn to(&self, id: ManagerId) -> Pace {
        Pace { round_trip: self.0.lock().get(&id).map(|all| all.estimate).unwrap_or_default() }
    }

    /// The timeouts for the farthest manager.
    pub(crate) fn farthest(&self) -> Pace {
        Pace {
            round_trip: self.0.lock().values().map(|all| all.estimate).max().unwrap_or_default(),
        }
    }
}

#[derive(Default)]
struct Samples {
    last: VecDeque<Duration>,
    /// The third longest of eight. So it covers jitter and a host that is always busy, but not a
    /// ping that was lost once or had to open the connection.
    estimate: Duration,
}

impl Samples {
    fn add(&mut self, took: Duration) {
        if self.last.len() == SAMPLES {
            self.last.pop_front();
        }
        self.last.push_back(took.min(MAX_ROUND_TRIP));
        let mut sorted = Vec::from(self.last.clone());
        sorted.sort_unstable();
        self.estimate = sorted[(sorted.len() - 1) * 3 / 4];
    }
}

/// Pings the other managers until openraft has ended.
pub(crate) async fn measure(
    network: Network,
    metrics: watch::Receiver<Metrics>,
    idleness: Idleness,
) {
    let mut tasks = JoinSet::new();
    let mut pinged: BTreeMap<ManagerId, (String, AbortHandle)> = BTreeMap::new();
    while metrics.has_changed().is_ok() {
        let (own, members) = {
            let metrics = metrics.borrow();
            (metrics.id, metrics.membership_config.clone())
        };
        let members = members.membership();
        pinged.retain(|id, (addr, task)| {
            let stays = members.get_node(id).is_some_and(|peer| peer.addr == *addr);
            if !stays {
                task.abort();
                network.contacts.round_trips.0.lock().remove(id);
            }
            stays
        });
        while tasks.try_join_next().is_some() {}
        for (id, peer) in members.nodes().filter(|(id, _)| **id != own) {
            pinged.entry(*id).or_insert_with(|| {
                let pings = ping(network.clone(), idleness.clone(), own, *id, peer.addr.clone());
                (peer.addr.clone(), tasks.spawn(boxed(pings)))
            });
        }
        idleness.sleep(POLL_INTERVAL, LONG_PAUSE).await;
    }
}

/// Pings one manager, and logs when it stops and begins to answer. An answer does not make it
/// reachable: it says nothing about its store.
async fn ping(network: Network, idleness: Idleness, own: ManagerId, id: ManagerId, addr: String) {
    let Ok(request) = wire::encode(&own) else { return };
    let (node, mut answers, mut answering) = (id.to_string(), 0_u32, true);
    loop {
        let sent = Instant::now();
        let call = network.transport.call(&node, &addr, RaftCall::Ping, request.clone());
        let error = match timeout(PING_TIMEOUT, call).await {
            // A manager of an earlier version refuses the call, which takes as long.
            Ok(Ok(_) | Err(TransportError::Refused(_))) => None,
            Ok(Err(TransportError::Unreachable(error))) => Some(error.to_string()),
            Err(_) => Some(format!("no response within {PING_TIMEOUT:?}")),
        };
        match (&error, answering) {
            (Some(error), true) => tracing::warn!(node, addr, error, "a manager does not respond"),
            (None, false) => tracing::info!(node, addr, "a manager is responding again"),
            _ => {}
        }
        answering = error.is_none();
        if answering {
            network.contacts.round_trips.0.lock().entry(id).or_default().add(sent.elapsed());
            answers = answers.saturating_add(1);
        }
        if answering && answers < FIRST_PINGS {
            continue;
        }
        let pace = Pace { round_trip: sent.elapsed() };
        if answering && pace.allows_idle_heartbeat() {
            idleness.sleep(PING_INTERVAL, IDLE_PING_INTERVAL).await;
        } else {
            sleep(PING_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(milliseconds: &[u64]) -> u128 {
        let mut samples = Samples::default();
        milliseconds.iter().for_each(|took| samples.add(Duration::from_millis(*took)));
        samples.estimate.as_millis()
    }

    #[test]
    fn the_estimate_follows_a_link_that_changes_but_not_single_slow_pings() {
        assert_eq!(estimate(&[320, 80]), 80, "the first one has opened the connection");
        assert_eq!(estimate(&[80, 80, 360, 80, 80, 4_000, 80, 80]), 80);
        assert_eq!(estimate(&[1, 1, 1, 1, 1, 1, 1, 1, 300, 300, 300]), 300);
        assert_eq!(estimate(&[300, 300, 300, 300, 1, 1, 1, 1, 1, 1]), 1);
        assert_eq!(estimate(&[4_000; 8]), 1_000);
    }
}
