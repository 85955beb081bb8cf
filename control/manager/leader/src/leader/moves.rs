//! Directs the moves of volumes, and answers users' calls about them.
//!
//! One tokio task follows the state, and has another one for each move that is under way. All that a
//! move needs is in the state and on the target's disk, so the next leader goes on with it.
mod marks;
mod mover;

use crate::{
    clock, edit,
    error::{chain, from_store, refuse},
    pacer::Pacer,
};
use mover::Mover;
use parking_lot::Mutex;
use shoal_common::spawn;
use shoal_decisions::{conversion, course::MoveKey, deletion, moves};
use shoal_identity::{Dialer, NodeCertificate};
use shoal_model::{
    Change, ControlError, ErrorKind, MovePhase, MoveStatus, Node, Object, State, VolumeCall,
    VolumeMove,
    data::{ConversionStep, DeletionRequest},
};
use shoal_rpc::{VolumeDiscard, volumes_client::VolumesClient};
use shoal_store::Store;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Status, transport::Channel};
use tracing::Instrument as _;

/// Time between two rounds while there is work or the state changes.
const INTERVAL: Duration = Duration::from_millis(500);

fn all(state: &State) -> impl Iterator<Item = (&Node, &VolumeMove)> {
    state.nodes.values().flat_map(|node| node.volume_moves.iter().map(move |one| (node, one)))
}

/// The moves of one term.
pub(crate) struct Moves {
    store: Store,
    certificate: watch::Receiver<Arc<NodeCertificate>>,
    dialer: Dialer,
    /// Locked after the state.
    progress: Mutex<BTreeMap<MoveKey, MoveStatus>>,
    called: Notify,
}

impl Moves {
    pub(crate) fn new(
        store: Store,
        certificate: watch::Receiver<Arc<NodeCertificate>>,
        dialer: Dialer,
    ) -> Arc<Moves> {
        Arc::new(Moves {
            store,
            certificate,
            dialer,
            progress: Mutex::default(),
            called: Notify::new(),
        })
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut movers: BTreeMap<MoveKey, AbortOnDropHandle<()>> = BTreeMap::new();
        let mut pacer = Pacer::new(self.store.watch());
        loop {
            let drained = edit::all(&self.store, |state| moves::drain(state, clock::now())).await;
            let is_stored = drained.is_ok();
            if let Err(error) = drained {
                tracing::warn!(error = %chain(&error), "cannot move the volumes of drained nodes");
            }
            let wanted = self.store.read(MoveKey::under_way);
            movers.retain(|key, mover| wanted.contains(key) && !mover.is_finished());
            self.progress.lock().retain(|key, _| wanted.contains(key));
            for key in wanted {
                let mover = Mover::new(Arc::clone(&self), key.clone());
                movers.entry(key).or_insert_with_key(|key| {
                    let span = tracing::debug_span!("volume_move", from = key.from);
                    AbortOnDropHandle::new(spawn(mover.run().instrument(span)))
                });
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.called.notified() => {}
                () = pacer.next_round(INTERVAL, is_stored && movers.is_empty()) => {}
            }
        }
    }

    /// Answers with the JSON of all moves.
    pub(crate) async fn call(self: &Arc<Self>, call: VolumeCall) -> Result<String, ControlError> {
        match call {
            VolumeCall::Moves => {}
            VolumeCall::Move(request) => {
                let named = |why| format!("cannot move volume {}: {why}", request.volume);
                edit::step(&self.store, |state| {
                    moves::begin(state, &request, clock::now()).map_err(named)
                })
                .await?;
            }
            VolumeCall::Convert(step) => return self.convert(&step).await,
            VolumeCall::Release(request) => return self.release(&request).await,
            VolumeCall::Cancel(volume) => self.cancel(&volume).await?,
            VolumeCall::RemoveCopy { volume, node } => self.remove_copy(&volume, &node).await?,
        }
        let list: Vec<MoveStatus> = self
            .store
            .read(|state| all(state).map(|(n, one)| self.status(state, n, one)).collect());
        self.called.notify_one();
        serde_json::to_string(&list).map_err(|error| refuse(ErrorKind::Unknown, error))
    }

    async fn release(&self, request: &DeletionRequest) -> Result<String, ControlError> {
        let mut deletions = Vec::new();
        edit::step(&self.store, |state| {
            let verdict = deletion::decide(state, request).map_err(|error| error.to_string())?;
            deletions = verdict.deletions;
            Ok(verdict.changes)
        })
        .await?;
        serde_json::to_string(&deletions).map_err(|error| refuse(ErrorKind::Unknown, error))
    }

    async fn convert(&self, step: &ConversionStep) -> Result<String, ControlError> {
        let mut after = None;
        edit::step(&self.store, |state| {
            let outcome =
                conversion::step(state, step, clock::now()).map_err(|error| error.to_string())?;
            after = Some(outcome.conversion);
            Ok(outcome.changes)
        })
        .await?;
        tracing::debug!(?step, "took a step of a conversion");
        if let ConversionStep::Finish(conversion) = step {
            self.mark(&[conversion.volume.to_string()]).await;
        }
        serde_json::to_string(&after).map_err(|error| refuse(ErrorKind::Unknown, error))
    }

    fn status(&self, state: &State, from: &Node, one: &VolumeMove) -> MoveStatus {
        let progress =
            self.progress.lock().get(&MoveKey::of(from, one)).cloned().unwrap_or_default();
        let (phase, error) = match &one.phase {
            MovePhase::Copying => ("copying", &progress.error),
            MovePhase::Switching => ("switching", &progress.error),
            MovePhase::Failed(reason) => ("failed", reason),
        };
        MoveStatus {
            volumes: one.volumes.clone(),
            from: from.hostname().to_owned(),
            to: state.nodes.get(&one.to).map(Node::hostname).unwrap_or_default().to_owned(),
            state: phase.to_owned(),
            error: error.clone(),
            ..progress
        }
    }

    async fn cancel(self: &Arc<Self>, volume: &str) -> Result<(), ControlError> {
        let mut cancelled = None;
        let without = |state: &State| {
            let found = all(state).find(|(_, one)| one.has(volume));
            let (from, one) = found.ok_or_else(|| format!("volume {volume} is not being moved"))?;
            let mut node = from.clone();
            node.volume_moves.retain(|other| other != one);
            cancelled = Some(one.clone());
            Ok(vec![Change::Put(Object::Node(Box::new(node)))])
        };
        edit::step(&self.store, without).await?;
        cancelled.into_iter().for_each(|one| self.discard_unfinished(one));
        Ok(())
    }

    /// Frees the target's disk. If it does not hear of this, it does so by itself a day later.
    fn discard_unfinished(self: &Arc<Self>, one: VolumeMove) {
        let own = Arc::clone(self);
        spawn(async move {
            let (mut target, _) = own.connect(&one.to).await?;
            for volume in one.volumes {
                target.discard(VolumeDiscard { volume, unfinished: true }).await?;
            }
            Ok::<(), Status>(())
        });
    }

    async fn remove_copy(&self, volume: &str, node: &str) -> Result<(), ControlError> {
        let failed = |why: &str| {
            ControlError::new(
                ErrorKind::FailedPrecondition,
                format!("the copy of {volume} stays: {why}"),
            )
        };
        let (mut client, _) =
            self.connect(node).await.map_err(|status| failed(status.message()))?;
        self.store.barrier().await.map_err(from_store)?;
        let is_old = |state: &State| {
            state.nodes.get(node).is_some_and(|n| moves::is_old_copy(state, n, volume))
        };
        if !self.store.read(is_old) {
            return Err(failed(
                "it is in use, or the current copy is moving, disputed or unreachable",
            ));
        }
        self.mark(&[volume.to_owned()]).await;
        let request = VolumeDiscard { volume: volume.to_owned(), unfinished: false };
        client.discard(request).await.map(drop).map_err(|status| failed(status.message()))
    }

    async fn connect(&self, id: &str) -> Result<(VolumesClient<Channel>, SocketAddr), Status> {
        let (channel, addr) =
            super::polls::connect(&self.store, &self.certificate, &self.dialer, id).await?;
        Ok((VolumesClient::new(channel), addr))
    }
}
