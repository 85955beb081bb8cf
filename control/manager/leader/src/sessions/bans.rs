//! The cluster's bans, on the leader: nodes ask for changes, and get all changes in a stream.
//!
//! Each stream and each change has a task of the term. The bans do not travel with the assignments,
//! whose size is work for a node at each of their changes.
use crate::{clock, error::from_store, leader::Term};
use shoal_common::boxed;
use shoal_model::{
    BanAction, BanChange, BanOutcome, BanRequest, BanUpdate, ControlError, Role, State, Timestamp,
};
use shoal_rpc::{BanPart, ChangeBansReply};
use shoal_store::Store;
use std::{mem, sync::Arc};
use tokio::sync::{Mutex, mpsc, watch};
use tonic::Status;

/// A message ends with the change that brings it to this number of clients.
const CLIENTS_PER_PART: usize = 1_000;

/// What the tasks for bans share in one term.
pub(crate) struct BanPublisher {
    store: Store,
    /// Held from a decision until it is applied, so that the bound and the later end hold.
    deciding: Mutex<()>,
    /// Wakes the streams. The store's own signal would wake all of them for each task's status.
    changed: watch::Sender<()>,
}

impl BanPublisher {
    pub(crate) fn new(store: Store) -> Arc<BanPublisher> {
        Arc::new(BanPublisher { store, deciding: Mutex::new(()), changed: watch::Sender::new(()) })
    }

    async fn change(&self, node: &str, request: &BanRequest) -> Result<ChangeBansReply, Status> {
        let _deciding = self.deciding.lock().await;
        let outcome = match self.store.read(|state| decide(state, node, request)) {
            Ok((change, outcome)) => {
                let made = match change.clients.is_empty() {
                    // A deposed leader may not know the ban that is to be lifted.
                    true => self.store.barrier().await,
                    false => self.store.propose_bans(change).await,
                };
                self.changed.send_replace(());
                made.map_err(|error| Status::unavailable(from_store(error).message))?;
                Ok(outcome)
            }
            Err(refusal) => Err(refusal),
        };
        let stamp = self.store.read(|state| state.bans.stamp().0);
        Ok(ChangeBansReply { outcome: serde_json::to_vec(&outcome).map_err(unwritable)?, stamp })
    }

    /// Sends what a node lacks, until it does not listen any more.
    async fn send(&self, mut known: Timestamp, to: mpsc::Sender<Result<BanPart, Status>>) {
        let mut changed = self.changed.subscribe();
        loop {
            if let Some(update) = self.store.read(|state| update(state, known)) {
                known = update.stamp;
                for part in parts(update) {
                    if to.send(part).await.is_err() {
                        return;
                    }
                }
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = to.closed() => return,
            }
        }
    }
}

/// Carries out the request of a node.
pub(super) async fn change(
    term: &Term,
    node: String,
    json: &[u8],
) -> Result<ChangeBansReply, Status> {
    let request: BanRequest = serde_json::from_slice(json)
        .map_err(|e| Status::invalid_argument(format!("cannot read the bans: {e}")))?;
    // The streams must be woken even if the caller does not wait.
    let bans = Arc::clone(&term.bans);
    let changed = term.tasks.spawn(boxed(async move { bans.change(&node, &request).await }));
    changed.await.map_err(|_| Status::unavailable("the manager is stopping"))?
}

/// Starts the stream of a node whose copy has this stamp.
pub(super) fn watch(term: &Term, known: Timestamp) -> mpsc::Receiver<Result<BanPart, Status>> {
    let (to, parts) = mpsc::channel(1);
    let (bans, stop) = (Arc::clone(&term.bans), term.stop.clone());
    term.tasks.spawn(boxed(async move { stop.run_until_cancelled(bans.send(known, to)).await }));
    parts
}

fn decide(
    state: &State,
    node: &str,
    request: &BanRequest,
) -> Result<(BanChange, BanOutcome), ControlError> {
    let is_worker = state.nodes.get(node).is_none_or(|node| node.role == Role::Worker);
    let (change, mut outcome) =
        state.bans.list().decide(request, (node, is_worker), clock::now())?;
    outcome.cluster = true;
    if matches!(request.action, BanAction::Ban { .. }) {
        outcome.warnings.extend(shoal_decisions::too_old::ban_warning(state));
    }
    Ok((change, outcome))
}

/// What a node lacks, with host names in place of ids.
fn update(state: &State, known: Timestamp) -> Option<BanUpdate> {
    let mut update = state.bans.since(known)?;
    for ban in update.changes.iter_mut().filter_map(|change| change.ban.as_mut()) {
        if let Some(node) = state.nodes.get(&*ban.node) {
            ban.node = node.hostname().into();
        }
    }
    Some(update)
}

/// The messages of an update, at least one. Each is written when it is due.
fn parts(update: BanUpdate) -> impl Iterator<Item = Result<BanPart, Status>> {
    let BanUpdate { whole, changes, stamp } = update;
    let (mut rest, mut first) = (changes.into_iter().peekable(), true);
    std::iter::from_fn(move || {
        if !mem::take(&mut first) {
            rest.peek()?;
        }
        let (mut changes, mut clients) = (Vec::new(), 0);
        while let Some(change) = rest.next_if(|_| clients < CLIENTS_PER_PART) {
            clients += change.clients.len();
            changes.push(change);
        }
        let (more, time) = (rest.peek().is_some(), clock::now().0);
        let changes = serde_json::to_vec(&changes).map_err(unwritable);
        Some(changes.map(|changes| BanPart { changes, time, whole, more, stamp: stamp.0 }))
    })
}

fn unwritable(error: serde_json::Error) -> Status {
    Status::internal(format!("cannot write the bans: {error}"))
}
