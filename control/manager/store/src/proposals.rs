//! Collects proposals that wait at the same time into one log entry.
//!
//! One task, which ends when the last [`Proposals`] is dropped, and one for each entry in progress.
//! Few entries are in progress at a time; proposals that arrive meanwhile share the next one.

use crate::{
    bugs::{self, Bug},
    error::StoreError,
    leadership::{Leadership, not_leader, while_leading},
    network::Contacts,
    tasks::{self, Failure},
    types::{Batch, EarlyDecode, ManagerId, Peer, Raft, Transaction, Types},
};
use openraft::{
    error::{ClientWriteError, RaftError},
    raft::ClientWriteResponse,
};
use shoal_common::spawn;
use shoal_model::{BanChange, Change, Timestamp};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// The largest proposal, bytes of JSON. A service with ten thousand ports needs 2.1 MiB. A message
/// between managers has 4 MiB, for one entry and up to 1 MiB of entries before it.
pub const MAX_PROPOSAL_BYTES: usize = (3 << 20) - (64 << 10);

/// Proposals that may wait; further callers wait until there is room.
const MAX_WAITING: usize = 256;

/// Entries in progress: while the other managers write one, the leader writes the next.
const MAX_IN_PROGRESS: usize = 2;

/// Most proposals in one entry.
const MAX_BATCH_PROPOSALS: usize = 128;

/// Most bytes of an entry with several proposals. A larger proposal has an entry of its own.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// How often a leadership transfer is checked for its end.
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Proposals(mpsc::Sender<Proposal>);

struct Proposal {
    transaction: Arc<[u8]>,
    early: Arc<EarlyDecode>,
    answer: oneshot::Sender<Result<u64, StoreError>>,
}

impl Proposals {
    pub(crate) fn start(
        raft: Raft,
        leadership: watch::Receiver<Leadership>,
        contacts: Arc<Contacts>,
        failed: &Failure,
    ) -> Proposals {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        tasks::spawn(failed, "proposals", collect(raft, leadership, contacts, receiver));
        Proposals(sender)
    }

    pub(crate) async fn propose(
        &self,
        now: Timestamp,
        changes: Vec<Change>,
        bans: Option<BanChange>,
    ) -> Result<u64, StoreError> {
        let transaction = Transaction { now, changes, bans };
        let transaction: Arc<[u8]> = transaction.encode().map_err(StoreError::raft)?.into();
        let bytes = transaction.len();
        if bytes > MAX_PROPOSAL_BYTES {
            return Err(StoreError::TooLarge { bytes, max: MAX_PROPOSAL_BYTES });
        }
        let stopped = || StoreError::Stopped("it accepts no more changes".into());
        let (answer, answered) = oneshot::channel();
        let early = Arc::<EarlyDecode>::default();
        let proposal = Proposal { transaction: transaction.clone(), early: early.clone(), answer };
        self.0.send(proposal).await.map_err(|_| stopped())?;
        early.decode(&transaction);
        answered.await.map_err(|_| stopped())?
    }
}

async fn collect(
    raft: Raft,
    leadership: watch::Receiver<Leadership>,
    contacts: Arc<Contacts>,
    mut waiting: mpsc::Receiver<Proposal>,
) {
    let in_progress = Arc::new(Semaphore::new(MAX_IN_PROGRESS));
    // A proposal that did not fit into the last entry.
    let mut left_over: Option<Proposal> = None;
    loop {
        // The permit first: proposals that arrive until then share the entry.
        let Ok(permit) = in_progress.clone().acquire_owned().await else { return };
        if left_over.is_none() {
            left_over = waiting.recv().await;
        }
        let Some(first) = left_over.take() else { return };
        let mut bytes = first.transaction.len();
        let mut transactions = vec![first.transaction];
        let (mut early, mut answers) = (vec![first.early], vec![first.answer]);
        while transactions.len() < MAX_BATCH_PROPOSALS {
            let Ok(next) = waiting.try_recv() else { break };
            bytes += next.transaction.len();
            if bytes > MAX_BATCH_BYTES {
                left_over = Some(next);
                break;
            }
            transactions.push(next.transaction);
            early.push(next.early);
            answers.push(next.answer);
        }
        if bugs::active(Bug::Reorder) {
            transactions.reverse();
            early.reverse();
            answers.reverse();
        }
        while contacts.paused.load(Ordering::Relaxed) && leadership.borrow().ours {
            tokio::time::sleep(PAUSE).await;
        }
        let written = match leadership.borrow().ours {
            true => Ok(Batch::new(&transactions).with_early_decodes(early)),
            false => Err(not_leader(&leadership)),
        };
        // Submitted here and not in the task below, so that entries keep the order of the
        // proposals.
        let written = match written {
            Ok(batch) => raft.client_write_ff(batch).await.map_err(StoreError::from),
            Err(error) => Err(error),
        };
        let leadership = leadership.clone();
        spawn(async move {
            let written = match written {
                Ok(response) => {
                    while_leading(leadership, answered(response)).await.map_err(submitted)
                }
                Err(error) => Err(error),
            };
            drop(permit);
            answer(answers, written);
        });
    }
}

/// The error for an entry that openraft has taken. It may be in a log, and a later leader may commit
/// it, so the loss of the leader is no refusal.
fn submitted(error: StoreError) -> StoreError {
    match error {
        StoreError::NoLeader | StoreError::NotLeader { .. } => StoreError::Interrupted,
        other => other,
    }
}

type Written = Result<ClientWriteResponse<Types>, ClientWriteError<ManagerId, Peer>>;

async fn answered(
    response: impl Future<Output = Result<Written, impl std::error::Error>>,
) -> Result<ClientWriteResponse<Types>, StoreError> {
    match response.await {
        Ok(written) => written.map_err(|error| RaftError::APIError(error).into()),
        Err(_) => Err(StoreError::Stopped("the log has ended".into())),
    }
}

fn answer(
    answers: Vec<oneshot::Sender<Result<u64, StoreError>>>,
    written: Result<ClientWriteResponse<Types>, StoreError>,
) {
    match written {
        Ok(response) => {
            debug_assert_eq!(response.data.len(), answers.len());
            for (answer, result) in answers.into_iter().zip(response.data) {
                drop(answer.send(result.map_err(StoreError::Refused)));
            }
        }
        Err(error) => {
            for answer in answers {
                drop(answer.send(Err(error.duplicate())));
            }
        }
    }
}
