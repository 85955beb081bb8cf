//! Tells the nodes the generations of their copies, and stops tasks on outdated ones.
use super::{INTERVAL, Moves};
use crate::{clock, edit, error::chain, pacer::Pacer};
use futures_util::{StreamExt as _, stream};
use shoal_decisions::generations::{self, DueMark};
use shoal_model::{CopyStanding, State};
use shoal_rpc::{VolumeMark, volume_mark::Standing};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

/// How long one node may take. What it has not got by then follows in the next round.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Nodes that are called at the same time.
const MAX_CALLS: usize = 64;

impl Moves {
    /// Runs until `stop`.
    pub(crate) async fn keep_marks(self: Arc<Self>, stop: CancellationToken) {
        let rounds = async {
            let mut settled = None;
            let mut pacer = Pacer::new(self.store.watch());
            loop {
                let version = Some(self.store.read(State::nodes_version));
                if settled != version && self.mark_all().await {
                    settled = version;
                }
                pacer.next_round(INTERVAL, settled == version).await;
            }
        };
        stop.run_until_cancelled(rounds).await;
    }

    /// Returns whether there was nothing to do.
    async fn mark_all(&self) -> bool {
        let mut is_sound = true;
        let stops = |state: &State| {
            let stops = generations::stop_outdated(state, clock::now());
            is_sound = stops.is_none();
            stops.unwrap_or_default()
        };
        if let Err(error) = edit::all(&self.store, stops).await {
            tracing::warn!(error = %chain(&error), "cannot stop the tasks on outdated volumes");
        }
        let due = self
            .store
            .read(|state| generations::due_marks(state, generations::claimed_volumes(state)));
        let is_settled = is_sound && due.is_empty();
        self.send_marks(due).await;
        is_settled
    }

    /// Marks the copies of these volumes without waiting for the next round.
    pub(crate) async fn mark(&self, volumes: &[String]) {
        let due = self
            .store
            .read(|state| generations::due_marks(state, volumes.iter().map(String::as_str)));
        self.send_marks(due).await;
    }

    /// The current copies come last, so that no task writes one before the former knows of it.
    async fn send_marks(&self, due: Vec<DueMark>) {
        let mut steps: [BTreeMap<String, Vec<DueMark>>; 2] = Default::default();
        for mark in due {
            let step = usize::from(mark.standing == CopyStanding::Current);
            steps[step].entry(mark.node.clone()).or_default().push(mark);
        }
        for step in steps {
            let calls =
                stream::iter(step).for_each_concurrent(MAX_CALLS, |(node, marks)| async move {
                    let outcome = timeout(TIMEOUT, self.send_to(&node, marks)).await;
                    if !matches!(outcome, Ok(Ok(()))) {
                        tracing::debug!(node, ?outcome, "cannot mark the volumes of a node");
                    }
                });
            calls.await;
        }
    }

    async fn send_to(&self, node: &str, marks: Vec<DueMark>) -> Result<(), Status> {
        let (mut client, _) = self.connect(node).await?;
        let mut outcome = Ok(());
        for DueMark { volume, standing, generation, .. } in marks {
            let standing = match standing {
                CopyStanding::Current => Standing::Current,
                CopyStanding::Superseded => Standing::Superseded,
                CopyStanding::Disputed => Standing::Disputed,
            };
            match client.mark(VolumeMark { volume, standing: standing.into(), generation }).await {
                // One volume's refusal must not hold up the others.
                Err(status) if status.code() == Code::FailedPrecondition => outcome = Err(status),
                other => other.map(drop)?,
            }
        }
        outcome
    }
}
