//! The loop around the cores, like `control/manager/leader/src/leader/reconciler.rs`.
use super::{Waiter, World};
use crate::{
    event::Event,
    log::Author,
    stats::Count,
    time::{MS, Ns, SEC},
};
use shoal_decisions::{Allocator, Orchestrator, Scheduler, next_release};
use shoal_model::{Change, MadeBy, Object};

const DEBOUNCE: Ns = 20 * MS;
const MAX_SLEEP: Ns = 5 * SEC;
const BATCH: usize = 200;
const ROUNDS: u32 = 50;
/// Maximum interval while nothing happens. The product wakes up every five seconds, in case the
/// clock was set. Here the interval is doubled, so that idle days cost little.
const MAX_REST: Ns = 600 * SEC;

/// State of the loop and of the cores with memory.
pub(super) struct Reconciler {
    orchestrator: Orchestrator,
    allocator: Allocator,
    scheduler: Scheduler,
    stage: Stage,
    /// Version that it has processed.
    seen: u64,
    /// Number of the last scheduled wake-up; earlier ones are ignored.
    wake: u64,
    rest: Ns,
}

enum Stage {
    Off,
    Settling(Round),
    Pausing,
    Sleeping,
}

/// A round through the cores.
#[derive(Clone, Default)]
struct Round {
    number: u32,
    core: usize,
    quiet: bool,
    /// Remaining batches, the next one last.
    batches: Vec<Vec<Change>>,
}

impl Reconciler {
    /// With a limit for the orchestrator's initial pass.
    pub(super) fn with_batch_size(most: usize) -> Reconciler {
        Reconciler {
            orchestrator: Orchestrator::with_batch_size(most),
            allocator: Allocator::default(),
            scheduler: Scheduler::default(),
            stage: Stage::Off,
            seen: 0,
            wake: 0,
            rest: 0,
        }
    }
}

impl World {
    pub(super) fn restart_round(&mut self, m: usize) {
        let seen = self.peers[m].state.version;
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.reconciler.seen = seen;
        self.settle(m, Round { quiet: true, ..Round::default() });
    }

    /// Calls the cores until one returns changes, or all return none.
    fn settle(&mut self, m: usize, mut round: Round) {
        loop {
            if let Some(batch) = round.batches.pop() {
                let author = [Author::Orchestrator, Author::Allocator, Author::Scheduler];
                let author = author[round.core].clone();
                if let Some(leadership) = &mut self.leaderships[m] {
                    leadership.reconciler.stage = Stage::Settling(round);
                }
                return self.propose(m, author, batch, Waiter::Reconciler);
            }
            if round.core == 3 {
                let complete = self.leaderships[m]
                    .as_ref()
                    .is_some_and(|l| l.reconciler.orchestrator.is_complete());
                round.quiet &= complete;
                if round.quiet || round.number + 1 == ROUNDS {
                    break;
                }
                round = Round { number: round.number + 1, quiet: true, ..Round::default() };
            }
            let now = self.state_time(m);
            let wall = self.wall(m);
            let mut rng = self.rng.fork();
            let mut new_id = || format!("{:016x}", rng.next());
            let state = &self.peers[m].state;
            let Some(leadership) = &mut self.leaderships[m] else { return };
            let cores = &mut leadership.reconciler;
            let changes = match round.core {
                0 => cores.orchestrator.orchestrate_at(state, now, wall, &mut new_id),
                1 => cores.allocator.allocate(state, now),
                _ => cores.scheduler.schedule(state, now),
            };
            let moved = |c: &&Change| {
                matches!(c, Change::Put(Object::Task(t))
                    if t.made_by == MadeBy::Rebalance && t.meta.version == 0)
            };
            let moved = changes.iter().filter(moved).count();
            self.stats.add_many(Count::TasksMoved, moved as u64);
            if changes.is_empty() {
                round.core += 1;
            } else {
                round.quiet = false;
                round.batches = changes.chunks(BATCH).rev().map(<[Change]>::to_vec).collect();
            }
        }
        if round.quiet {
            let now = self.state_time(m);
            self.checks.at_rest(&self.peers[m].state, now);
        }
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.reconciler.stage = Stage::Pausing;
        leadership.reconciler.rest = MAX_SLEEP;
        self.reconcile_after(m, DEBOUNCE);
    }

    /// A batch was applied or refused. A refusal ends the core's turn.
    pub(super) fn reconciler_answered(&mut self, m: usize, good: bool) {
        let Some(leadership) = &mut self.leaderships[m] else { return };
        let Stage::Settling(round) = &mut leadership.reconciler.stage else { return };
        let mut round = std::mem::take(round);
        if !good {
            round.batches.clear();
        }
        if round.batches.is_empty() {
            round.core += 1;
        }
        self.settle(m, round);
    }

    fn reconcile_after(&mut self, m: usize, delay: Ns) {
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.reconciler.wake += 1;
        let event =
            Event::Reconcile { m, leadership: leadership.id, wake: leadership.reconciler.wake };
        self.after(delay, event);
    }

    pub(crate) fn reconcile(&mut self, m: usize, leadership: u64, wake: u64) {
        let version = self.peers[m].state.version;
        let Some(leadership) = self.leadership(m, leadership).filter(|l| l.reconciler.wake == wake)
        else {
            return;
        };
        match leadership.reconciler.stage {
            Stage::Pausing if version == leadership.reconciler.seen => self.sleep(m),
            Stage::Pausing => self.restart_round(m),
            Stage::Sleeping => {
                let rest = (leadership.reconciler.rest * 2).min(MAX_REST);
                self.restart_round(m);
                // Nothing has changed: the interval is doubled.
                if let Some(leadership) = &mut self.leaderships[m]
                    && matches!(leadership.reconciler.stage, Stage::Pausing)
                {
                    leadership.reconciler.rest = rest;
                }
            }
            Stage::Off | Stage::Settling(_) => {}
        }
    }

    fn sleep(&mut self, m: usize) {
        let now = self.state_time(m);
        let release = next_release(&self.peers[m].state);
        let Some(leadership) = &mut self.leaderships[m] else { return };
        let cores = &mut leadership.reconciler;
        let due = [cores.orchestrator.next_due(now), cores.allocator.next_due(), release];
        let due = due.into_iter().flatten().min();
        leadership.reconciler.stage = Stage::Sleeping;
        let rest = leadership.reconciler.rest;
        let sleep = due.map_or(rest, |due| crate::time::ns(due.since(now)).min(rest));
        self.reconcile_after(m, sleep);
    }

    pub(super) fn reconciler_sees_change(&mut self, m: usize) {
        let version = self.peers[m].state.version;
        let Some(leadership) = &mut self.leaderships[m] else { return };
        if matches!(leadership.reconciler.stage, Stage::Sleeping)
            && version != leadership.reconciler.seen
        {
            self.restart_round(m);
        }
    }

    /// The host's clock was set, so that changes may be due.
    pub(crate) fn reconciler_sees_clock(&mut self, m: usize) {
        let Some(leadership) = self.leaderships.get_mut(m).and_then(Option::as_mut) else { return };
        if matches!(leadership.reconciler.stage, Stage::Sleeping) {
            leadership.reconciler.rest = MAX_SLEEP;
            self.reconcile_after(m, MAX_SLEEP);
        }
    }
}
