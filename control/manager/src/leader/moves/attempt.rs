//! Carries out one move, and tries again after a break.
use super::{Key, Moves, key};
use crate::clock;
use shoal_common::spawn;
use shoal_cores::{generations, moves};
use shoal_model::{
    AssignedTask, Change, ErrorKind, MovePhase, MoveStatus, Node, NodeState, State, VolumeMove,
};
use shoal_rpc::{ReceiveOrder, ReceiveReport, VolumeOffer};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// Pause between two attempts.
const RETRY: Duration = Duration::from_secs(1);
/// A move fails after this time without progress.
const PATIENCE: Duration = Duration::from_secs(600);
/// It also fails if it has stopped its tasks so many times in vain.
const MAX_SWITCHES: u32 = 3;
/// Passes beside the running tasks end with this number, with one this short, or when they no longer
/// get shorter by a fourth.
const MAX_PASSES: u32 = 8;
const SHORT_PASS: Duration = Duration::from_millis(200);
/// How long the target may take to report a volume that it has got.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Mover {
    moves: Arc<Moves>,
    key: Key,
    last_progress: Instant,
    switches: u32,
}

/// The target's work on one volume.
struct Transfer {
    orders: mpsc::Sender<ReceiveOrder>,
    reports: Streaming<ReceiveReport>,
    size: u64,
}

impl Mover {
    pub(super) fn new(moves: Arc<Moves>, key: Key) -> Mover {
        Mover { moves, key, last_progress: Instant::now(), switches: 0 }
    }

    pub(super) async fn run(mut self) {
        // The tasks run again while the copy is taken up, also after a leader was lost in a switch.
        while self.set_phase(MovePhase::Copying).await.is_ok()
            && let Ok(one) = self.read(|_, _, one| one.clone())
        {
            let Err(status) = self.attempt(&one).await else {
                return tracing::info!(volumes = ?one.volumes, to = one.to, "volumes have moved");
            };
            let reason = match status.code() {
                Code::Unknown | Code::Internal | Code::Cancelled => {
                    "the connection to a node broke"
                }
                _ => status.message(),
            };
            tracing::warn!(volumes = ?one.volumes, %status, "a move was broken off");
            if status.code() == Code::FailedPrecondition
                || self.switches >= MAX_SWITCHES
                || self.last_progress.elapsed() > PATIENCE
            {
                if self.set_phase(MovePhase::Failed(reason.to_owned())).await.is_ok()
                    && status.code() == Code::FailedPrecondition
                {
                    self.moves.discard_unfinished(one);
                }
                return;
            }
            self.show(|shown| reason.clone_into(&mut shown.error));
            if self.read(|_, _, one| one.phase == MovePhase::Copying).unwrap_or(true) {
                sleep(RETRY).await;
            }
        }
    }

    async fn attempt(&mut self, one: &VolumeMove) -> Result<(), Status> {
        let mut transfers = self.open(one).await?;
        let total = transfers.iter().map(|transfer| transfer.size).sum();
        self.show(|shown| *shown = MoveStatus { total, ..MoveStatus::default() });
        let mut before = Duration::MAX;
        for _ in 0..MAX_PASSES {
            let began = Instant::now();
            self.pass(&mut transfers, false).await?;
            let took = began.elapsed();
            if self.read(is_unused)? || took < SHORT_PASS || took > before / 4 * 3 {
                break;
            }
            before = took;
        }
        // This write fails for a deposed leader, and a later leader's order ends the open ones. So a
        // last pass never replaces a copy that has become the current one.
        self.wait_until(|_, _, _| true).await?;
        self.switches += 1;
        self.wait_until(is_unused).await?;
        self.pass(&mut transfers, true).await?;
        let reported = self.wait_until(|state, _, one| {
            let has = |to: &Node, name: &str| to.has_volume(name) || to.has_unreported_volumes();
            state.nodes.get(&one.to).is_some_and(|to| one.volumes.iter().all(|name| has(to, name)))
        });
        let late = |_| Status::unavailable("the target does not report its new volume");
        timeout(REPORT_TIMEOUT, reported).await.map_err(late)??;
        self.step(moves::complete).await?;
        // This tokio task may be aborted from now on, and the service's task waits for the marks.
        let (moves, volumes) = (Arc::clone(&self.moves), one.volumes.clone());
        spawn(async move { moves.mark(&volumes).await });
        Ok(())
    }

    async fn open(&mut self, one: &VolumeMove) -> Result<Vec<Transfer>, Status> {
        self.read(|state, from, one| moves::check_source(state, from, &one.volumes))?
            .map_err(Status::failed_precondition)?;
        self.moves.mark(&one.volumes).await;
        let (mut source, addr) = self.moves.connect(&self.key.0).await?;
        let (mut target, _) = self.moves.connect(&one.to).await?;
        let mut transfers = Vec::new();
        for volume in &one.volumes {
            let (services, tasks) = self.read(samples)?.into_iter().unzip();
            let (node_id, bandwidth) = (one.to.clone(), one.bandwidth);
            source
                .offer(VolumeOffer { volume: volume.clone(), node_id, bandwidth, services })
                .await?;
            let (node_id, addr) = (self.key.0.clone(), addr.to_string());
            let generation = self.read(|state, _, _| generations::of_arrival(state, volume))?;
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
                self.last_progress = Instant::now();
                self.show(|shown| shown.done = earlier.saturating_add(report.done));
                if report.complete {
                    break;
                }
            }
            earlier = earlier.saturating_add(*size);
        }
        Ok(())
    }

    /// Keeps the tasks stopped until a condition holds. Fails if one of the two nodes goes away.
    async fn wait_until(
        &self,
        holds: impl Fn(&State, &Node, &VolumeMove) -> bool,
    ) -> Result<(), Status> {
        let mut versions = self.moves.store.watch();
        loop {
            versions.borrow_and_update();
            let away = self.read(|state, from, one| {
                let mut both = state.nodes.get(&one.to).into_iter().chain([from]);
                let away = both.find(|node| node.status.state != NodeState::Ready);
                away.map(|node| Status::unavailable(format!("{} is not ready", node.hostname())))
            });
            away?.map_or(Ok(()), Err)?;
            self.step(|state, from, one| moves::switch(state, from, one, clock::now())).await?;
            if self.read(&holds)? {
                return Ok(());
            }
            versions.changed().await.map_err(broken)?;
        }
    }

    async fn set_phase(&self, phase: MovePhase) -> Result<(), Status> {
        self.step(|_, from, one| {
            let next = VolumeMove { phase: phase.clone(), ..one.clone() };
            Ok(Vec::from_iter((next != *one).then(|| moves::record(from, next))))
        })
        .await
    }

    async fn step(
        &self,
        step: impl Fn(&State, &Node, &VolumeMove) -> Result<Vec<Change>, moves::Refusal>,
    ) -> Result<(), Status> {
        let changed = self.moves.change(|state| self.with(state, &step)?).await;
        changed.map_err(|error| match error.kind {
            ErrorKind::FailedPrecondition => Status::failed_precondition(error.message),
            _ => Status::unavailable(error.message),
        })
    }

    fn read<T>(&self, read: impl FnOnce(&State, &Node, &VolumeMove) -> T) -> Result<T, Status> {
        self.moves.store.read(|state| self.with(state, read)).map_err(Status::failed_precondition)
    }

    fn with<T>(
        &self,
        state: &State,
        read: impl FnOnce(&State, &Node, &VolumeMove) -> T,
    ) -> Result<T, moves::Refusal> {
        let found = state.nodes.get(&self.key.0).and_then(|from| {
            let mut under_way = from.volume_moves.iter().filter(|one| one.is_under_way());
            Some(read(state, from, under_way.find(|one| key(from, one) == self.key)?))
        });
        found.ok_or_else(|| "it was cancelled".to_owned())
    }

    fn show(&self, edit: impl FnOnce(&mut MoveStatus)) {
        edit(self.moves.progress.lock().entry(self.key.clone()).or_default());
    }
}

fn is_unused(state: &State, from: &Node, one: &VolumeMove) -> bool {
    moves::occupants(state, from, one).next().is_none()
}

/// The JSON of one task for each service that will follow, by the service's id.
fn samples(state: &State, from: &Node, one: &VolumeMove) -> BTreeMap<String, Vec<u8>> {
    let samples = moves::occupants(state, from, one).filter_map(|task| {
        let service = state.services.get(&task.service_id)?;
        let assigned = AssignedTask {
            task: task.clone(),
            service_name: service.name().to_owned(),
            service_labels: BTreeMap::new(),
            service_removed: false,
            networks: Vec::new(),
            registry_auth: service.registry_auth.clone(),
            image_id: service.image_id.clone(),
            own_volumes: Vec::new(),
        };
        Some((service.id.clone(), serde_json::to_vec(&assigned).ok()?))
    });
    samples.collect()
}

fn broken<E>(_: E) -> Status {
    Status::cancelled("the stream has ended")
}
