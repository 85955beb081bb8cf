//! Exchanges results with other nodes, as [`Sources`] decides.
//!
//! It owns a tokio task for each manager and each direct fetch. While the node's table has no
//! checked task, there are none.
use super::{
    direct::DirectFetch,
    fallback::Fetch,
    liveness::PING_INTERVAL,
    relay_client::RelayClient,
    sources::{Event, RelayId, Sources},
};
use crate::{managers::KnownManager, session::SessionConfig};
use shoal_common::{boxed, next_tick};
use shoal_identity::Dialer;
use shoal_model::checks::ResultReport;
use shoal_network::{CheckingNodes, Plane};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep_until},
};

/// Of more managers, all nodes use those with the lowest IDs.
const MAX_RELAYS: usize = 7;
/// Tasks wait while the queue is full.
const EVENT_QUEUE: usize = 16;

/// The daemon runs this, and so does the supervisor.
#[derive(Clone)]
pub(crate) struct ResultFetcher {
    plane: Arc<Plane>,
    session: Arc<SessionConfig>,
    own: Option<watch::Receiver<ResultReport>>,
    dialer: Dialer,
}

impl ResultFetcher {
    /// Also publishes `own` to the relays.
    pub(crate) fn new(
        plane: &Arc<Plane>,
        session: &SessionConfig,
        dialer: &Dialer,
        own: Option<watch::Receiver<ResultReport>>,
    ) -> ResultFetcher {
        let session = Arc::new(session.clone());
        let dialer = dialer.clone();
        ResultFetcher { plane: Arc::clone(plane), session, own, dialer }
    }

    pub(crate) async fn run(self) {
        let (events, received) = mpsc::channel(EVENT_QUEUE);
        let exchange = Exchange {
            fetcher: &self,
            sources: Sources::new(rand::random()),
            has_checks: false,
            relays: Vec::new(),
            fetches: BTreeMap::new(),
            events,
        };
        exchange.run(received).await;
    }
}

struct Exchange<'a> {
    fetcher: &'a ResultFetcher,
    sources: Sources,
    has_checks: bool,
    relays: Vec<RunningRelay>,
    fetches: BTreeMap<String, RunningFetch>,
    events: mpsc::Sender<Event>,
}

struct RunningRelay {
    manager: KnownManager,
    id: RelayId,
    _task: JoinSet<()>,
}

struct RunningFetch {
    fetch: Fetch,
    _task: JoinSet<()>,
}

impl Exchange<'_> {
    async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let began = Instant::now();
        let mut needs = self.fetcher.plane.checking_nodes();
        needs.mark_changed();
        let mut unserved = self.fetcher.plane.unserved_services();
        loop {
            // The list of managers is read at a tick at which the pings wake this process anyway.
            let tick = next_tick(PING_INTERVAL);
            let wake_at = self.sources.poll_timeout().map_or(tick, |due| tick.min(began + due));
            let has_timer = self.has_checks;
            let wake_at = wake_at.max(Instant::now());
            tokio::select! {
                changed = needs.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let nodes = needs.borrow_and_update().clone();
                    self.handle_needs(&nodes, began.elapsed());
                }
                Some(event) = events.recv() => self.sources.handle_event(event, began.elapsed()),
                Ok(()) = unserved.changed() => {}
                () = sleep_until(wake_at), if has_timer => {}
            }
            if has_timer {
                self.sources.handle_timer_delay(wake_at.elapsed());
            }
            self.sources.has_unserved = !unserved.borrow_and_update().is_empty();
            self.follow_managers(began.elapsed());
            let updates = self.sources.poll_updates(began.elapsed());
            if !updates.is_empty() {
                self.fetcher.plane.update_node_results(updates);
            }
            self.run_fetches();
        }
    }

    fn handle_needs(&mut self, nodes: &CheckingNodes, now: Duration) {
        let plane = &self.fetcher.plane;
        self.has_checks = nodes.includes_own || !nodes.peers.is_empty();
        self.sources.handle_needs(&nodes.peers, |node| plane.result_version(node), now);
        plane.forget_unused_results(|node| nodes.peers.contains_key(node));
    }

    fn wanted_relays(&self) -> Vec<KnownManager> {
        if !self.has_checks {
            return Vec::new();
        }
        let mut managers = self.fetcher.session.selector().all().to_vec();
        managers.retain(|manager| !manager.id.is_empty());
        managers.sort_by(|first, second| first.id.cmp(&second.id));
        managers.truncate(MAX_RELAYS);
        managers
    }

    fn follow_managers(&mut self, now: Duration) {
        let wanted = self.wanted_relays();
        for former in self.relays.extract_if(.., |relay| !wanted.contains(&relay.manager)) {
            self.sources.remove_relay(former.id, now);
        }
        for manager in wanted {
            if self.relays.iter().any(|relay| relay.manager == manager) {
                continue;
            }
            let id = self.sources.add_relay(&manager.id);
            let client = RelayClient {
                relay: id,
                own: self.fetcher.own.clone(),
                events: self.events.clone(),
            };
            let session = Arc::clone(&self.fetcher.session);
            let needed = self.fetcher.plane.checking_nodes();
            let task = owned_task(client.run(session, manager.id.clone(), manager.addr, needed));
            self.relays.push(RunningRelay { manager, id, _task: task });
        }
    }

    fn run_fetches(&mut self) {
        let wanted = self.sources.fetches();
        self.fetches.retain(|node, running| wanted.get(node) == Some(&running.fetch));
        for (node, &fetch) in wanted {
            self.fetches.entry(node.clone()).or_insert_with(|| {
                let direct = DirectFetch {
                    node: node.clone(),
                    fetch,
                    needed: self.fetcher.plane.checking_nodes(),
                    session: Arc::clone(&self.fetcher.session),
                    dialer: self.fetcher.dialer.clone(),
                    events: self.events.clone(),
                };
                RunningFetch { fetch, _task: owned_task(direct.run()) }
            });
        }
    }
}

/// Dropping the result ends the task.
fn owned_task(work: impl Future<Output = ()> + Send + 'static) -> JoinSet<()> {
    let mut task = JoinSet::new();
    task.spawn(boxed(work));
    task
}
