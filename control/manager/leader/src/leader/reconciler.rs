//! The reconciler: calls the orchestrator, the allocator and the scheduler, which are pure
//! functions of the state ("cores"), and proposes the changes that they return.
use crate::{clock, edit, error::log_failed_write};
use parking_lot::Mutex;
use shoal_common::tick;
use shoal_decisions::{Allocator, Orchestrator, Scheduler, StrayAddresses, next_release};
use shoal_identity::id;
use shoal_model::{Change, State, Timestamp};
use shoal_store::{Store, StoreError};
use std::{sync::Arc, time::Duration};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};
use tokio_util::sync::CancellationToken;

/// Pause after each run, so that the next run handles all changes that arrive meanwhile.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Longest time between two runs. The cores' due times may be wrong if the clock was changed.
const MAX_SLEEP: Duration = Duration::from_secs(5);

/// If the clock goes back by more than this, it was changed.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// Pause after an error of the store.
const RETRY: Duration = Duration::from_secs(1);

/// Maximum number of rounds over the cores in one run. If more are needed, the next run continues
/// after the pause.
const MAX_ROUNDS: usize = 50;

/// Tasks processed in one step of a full pass. A step holds the state's lock for a few
/// milliseconds.
const STEP: usize = 2_000;

/// The cores, with what they remember between calls. New cores begin with a full pass over the
/// state. They last for one term.
struct Cores {
    orchestrator: Orchestrator,
    allocator: Allocator,
    scheduler: Scheduler,
    /// Whether the nodes have said which addresses they use. The allocator waits for that.
    knows_strays: bool,
}

impl Default for Cores {
    fn default() -> Cores {
        Cores {
            orchestrator: Orchestrator::with_batch_size(STEP),
            allocator: Allocator::default(),
            scheduler: Scheduler::default(),
            knows_strays: false,
        }
    }
}

/// Sessions add to it. It is locked only while the state is read.
pub(crate) type Strays = Arc<Mutex<StrayAddresses>>;

/// Runs until `stop`.
pub(crate) async fn run((store, strays): (Store, Strays), stop: CancellationToken) {
    let mut versions = store.watch();
    let mut cores = Cores::default();
    let mut before = clock::now();
    loop {
        versions.borrow_and_update();
        // If the clock was set back, the due times that the cores remember are wrong.
        let now = clock::now();
        if now.after(CLOCK_TOLERANCE) < before {
            cores = Cores::default();
        }
        before = now;
        let pause = match settle(&store, &strays, &mut cores).await {
            Ok(()) => DEBOUNCE,
            Err(error) => {
                log_failed_write(
                    &error,
                    "cannot store the changes of the allocator, orchestrator and scheduler; \
                     trying again",
                );
                RETRY
            }
        };
        let now = store.read(|state| store.time(state, clock::now()));
        let release = store.read(next_release);
        let due = [cores.orchestrator.next_due(now), cores.allocator.next_due(), release];
        let due = due.into_iter().flatten().min();
        let sleep = due.map_or(MAX_SLEEP, |due| due.since(now).min(MAX_SLEEP));
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(sleep) => {}
            () = tick(MAX_SLEEP) => {}
            changed = versions.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs long work without blocking other tasks. In a runtime with several threads, another thread
/// takes over this thread's tasks meanwhile.
fn run_long<R>(work: impl FnOnce() -> R) -> R {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => block_in_place(work),
        _ => work(),
    }
}

/// A core: returns the next changes for the state.
type Core<'a> = dyn FnMut(&State, Timestamp) -> Vec<Change> + Send + 'a;

/// Runs the cores until none of them returns a change.
async fn settle(store: &Store, strays: &Strays, cores: &mut Cores) -> Result<(), StoreError> {
    let Cores { orchestrator, allocator, scheduler, knows_strays } = cores;
    for _ in 0..MAX_ROUNDS {
        let (wall, now) = store.read(|state| {
            let wall = clock::now();
            (wall, store.time(state, wall))
        });
        let mut quiet = true;
        let cores: [&mut Core<'_>; 3] = [
            &mut |state, now| orchestrator.orchestrate_at(state, now, wall, &mut id::new),
            &mut |state, now| {
                *knows_strays = *knows_strays || StrayAddresses::are_reported(state);
                match knows_strays {
                    true => allocator.allocate_beside(state, &strays.lock(), now),
                    false => Vec::new(),
                }
            },
            &mut |state, now| scheduler.schedule(state, now),
        ];
        for core in cores {
            // A full pass reads the whole state.
            let changes = run_long(|| store.read(|state| core(state, now)));
            if !changes.is_empty() {
                quiet = false;
                propose(store, changes).await?;
            }
        }
        if quiet && orchestrator.is_complete() {
            return Ok(());
        }
    }
    Ok(())
}

/// Proposes the changes of a core. If the state refuses a batch because an object has changed, the
/// rest is dropped: the next round reads the new state.
async fn propose(store: &Store, changes: Vec<Change>) -> Result<(), StoreError> {
    match edit::in_batches(store, changes).await {
        Err(StoreError::Refused(reason)) => {
            tracing::debug!(%reason, "the state changed meanwhile");
            Ok(())
        }
        result => result,
    }
}
