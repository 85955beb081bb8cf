//! Carries out the orders of one move's [`Course`]. Dropping it ends the target's transfers.
use super::Moves;
use crate::{
    clock::{self, Uptime},
    error::from_store,
};
use shoal_common::spawn;
use shoal_decisions::{
    course::{Course, Ending, MoveKey, Now, Order, Outcome},
    generations, moves,
};
use shoal_model::{ApplyError, AssignedTask, MoveStatus, State, VolumeMove};
use shoal_rpc::{ReceiveOrder, ReceiveReport, VolumeOffer};
use shoal_store::StoreError;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

pub(super) struct Mover {
    moves: Arc<Moves>,
    key: MoveKey,
    uptime: Uptime,
    course: Course,
}

/// The target's work on one volume.
struct Transfer {
    orders: mpsc::Sender<ReceiveOrder>,
    reports: Streaming<ReceiveReport>,
    size: u64,
}

impl Mover {
    pub(super) fn new(moves: Arc<Moves>, key: MoveKey) -> Mover {
        let uptime = Uptime::start();
        Mover { moves, course: Course::new(key.clone(), uptime.now()), key, uptime }
    }

    pub(super) async fn run(mut self) {
        let store = self.moves.store.clone();
        let (mut versions, mut transfers, mut outcome) = (store.watch(), Vec::new(), Outcome::Done);
        loop {
            versions.borrow_and_update();
            let now = Now { monotonic: self.uptime.now(), wall: clock::now() };
            let order = store.read(|state| self.course.handle_outcome(state, outcome, now));
            outcome = match order {
                Order::Write(changes) => match store.propose(changes).await {
                    Ok(_) => Outcome::Done,
                    Err(StoreError::Refused(ApplyError::OutOfSequence { .. })) => Outcome::Outdated,
                    Err(error) => Outcome::Broken(from_store(error).message),
                },
                Order::Open(one) => outcome_of(self.open(&one).await.map(|all| transfers = all)),
                Order::Pass { last } => outcome_of(self.pass(&mut transfers, last).await),
                Order::Wait(until) => {
                    let limit = until.map_or(Duration::MAX, |until| until.since(now.monotonic));
                    match timeout(limit, versions.changed()).await {
                        // The store has ended.
                        Ok(Err(_)) => return,
                        _ => Outcome::Done,
                    }
                }
                Order::Close(reason) => {
                    tracing::warn!(from = self.key.from, reason, "a volume move was aborted");
                    transfers.clear();
                    self.show(|shown| shown.error = reason);
                    Outcome::Done
                }
                Order::End(ending) => return self.end(ending),
            };
        }
    }

    fn end(&self, ending: Ending) {
        match ending {
            Ending::Moved(one) => {
                tracing::info!(volumes = ?one.volumes, to = one.to, "volumes have moved");
                // This tokio task may be aborted from now on.
                let moves = Arc::clone(&self.moves);
                spawn(async move { moves.mark(&one.volumes).await });
            }
            Ending::Refused(one) => self.moves.discard_unfinished(one),
            Ending::Left => {}
        }
    }

    async fn open(&self, one: &VolumeMove) -> Result<Vec<Transfer>, Status> {
        let (store, from) = (&self.moves.store, &self.key.from);
        tracing::debug!(volumes = ?one.volumes, from, to = one.to, "starting to move volumes");
        self.moves.mark(&one.volumes).await;
        let (mut source, addr) = self.moves.connect(from).await?;
        let (mut target, _) = self.moves.connect(&one.to).await?;
        let mut transfers = Vec::new();
        for volume in &one.volumes {
            let (services, tasks) =
                store.read(|state| samples(state, from, one)).into_iter().unzip();
            let (node_id, bandwidth) = (one.to.clone(), one.bandwidth);
            source
                .offer(VolumeOffer { volume: volume.clone(), node_id, bandwidth, services })
                .await?;
            let (node_id, addr) = (from.clone(), addr.to_string());
            let generation = store.read(|state| generations::of_arrival(state, volume));
            let first = ReceiveOrder {
                volume: volume.clone(),
                node_id,
                addr,
                tasks,
                last: false,
                generation,
            };
            let (orders, queued) = mpsc::channel(1);
            orders.send(first).await.map_err(broken)?;
            let mut reports = target.receive(ReceiverStream::new(queued)).await?.into_inner();
            let size = reports.message().await?.ok_or(()).map_err(broken)?.total;
            transfers.push(Transfer { orders, reports, size });
        }
        let total = transfers.iter().map(|transfer| transfer.size).fold(0, u64::saturating_add);
        self.show(|shown| *shown = MoveStatus { total, ..MoveStatus::default() });
        Ok(transfers)
    }

    /// One volume after the other, so that the bound holds for all together.
    async fn pass(&mut self, transfers: &mut [Transfer], last: bool) -> Result<(), Status> {
        self.show(|shown| (shown.pass, shown.done) = (shown.pass + 1, 0));
        let mut earlier: u64 = 0;
        for Transfer { orders, reports, size } in transfers {
            orders.send(ReceiveOrder { last, ..ReceiveOrder::default() }).await.map_err(broken)?;
            loop {
                let report = reports.message().await?.ok_or(()).map_err(broken)?;
                self.course.handle_progress(self.uptime.now());
                self.show(|shown| shown.done = earlier.saturating_add(report.done));
                if report.complete {
                    break;
                }
            }
            earlier = earlier.saturating_add(*size);
        }
        tracing::debug!(from = self.key.from, size = earlier, last, "finished a copy pass");
        Ok(())
    }

    fn show(&self, edit: impl FnOnce(&mut MoveStatus)) {
        edit(self.moves.progress.lock().entry(self.key.clone()).or_default());
    }
}

fn outcome_of(result: Result<(), Status>) -> Outcome {
    let Err(status) = result else { return Outcome::Done };
    tracing::debug!(code = ?status.code(), reason = status.message(), "a step of a move failed");
    match status.code() {
        Code::FailedPrecondition => Outcome::Refused(status.message().to_owned()),
        Code::Unknown | Code::Internal | Code::Cancelled => {
            tracing::warn!(%status, "a transfer has lost its connection");
            Outcome::Broken("the connection to a node broke".to_owned())
        }
        _ => Outcome::Broken(status.message().to_owned()),
    }
}

/// The JSON of one task for each service that will follow, by the service's id.
fn samples(state: &State, from: &str, one: &VolumeMove) -> BTreeMap<String, Vec<u8>> {
    let Some(from) = state.nodes.get(from) else { return BTreeMap::new() };
    let samples = moves::occupants(state, from, one).filter_map(|task| {
        let service = state.services.get(&task.service_id)?;
        let assigned = AssignedTask::for_image(service, task);
        Some((service.id.clone(), serde_json::to_vec(&assigned).ok()?))
    });
    samples.collect()
}

fn broken<E>(_: E) -> Status {
    Status::cancelled("the stream has ended")
}
