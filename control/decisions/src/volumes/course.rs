//! The course of one move: the order of its steps, further attempts, and giving up.
//!
//! ```text
//!                          ┌──┐ while passes get shorter
//!                          ▼  │
//! Resuming ─▶ Opening ─▶ Copying ─▶ Stopping ─▶ LastPass ─▶ Reporting ─▶ Completing ─▶ moved
//!    ▲           └──────────┴──────────┴─────┬─────┴───────────┴─────────────┘
//!    └────────── Pausing ◀──── a break ──────┴── a refusal, too many breaks ──▶ Failing ─▶ failed
//! ```
//! Only the move's phase is in the cluster's state. So each leader begins at `Resuming`, which lets
//! the tasks run again while the copy is taken up.
use super::moves;
use shoal_model::{
    Change, MovePhase, Node, NodeState, State, Timestamp, VolumeMove,
    bugs::{self, Bug},
};
use std::{collections::BTreeSet, time::Duration};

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

/// Tells moves apart. With a new bound a move counts as another one, and resumes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MoveKey {
    /// Id of the source.
    pub from: String,
    began: Timestamp,
    bandwidth: u64,
}

impl MoveKey {
    /// The key of one of this node's moves.
    pub fn of(from: &Node, one: &VolumeMove) -> MoveKey {
        MoveKey { from: from.id.clone(), began: one.began, bandwidth: one.bandwidth }
    }

    /// The moves that need a [`Course`].
    pub fn under_way(state: &State) -> Vec<MoveKey> {
        let all = state.nodes.values().flat_map(|from| {
            let under_way = from.volume_moves.iter().filter(|one| one.is_under_way());
            under_way.map(move |one| MoveKey::of(from, one))
        });
        all.collect()
    }

    fn find<'a>(&self, state: &'a State) -> Option<(&'a Node, &'a VolumeMove)> {
        let from = state.nodes.get(&self.from)?;
        let mut under_way = from.volume_moves.iter().filter(|one| one.is_under_way());
        Some((from, under_way.find(|one| MoveKey::of(from, one) == *self)?))
    }
}

/// What the leader has to do next.
#[derive(Clone, PartialEq, Debug)]
pub enum Order {
    /// Propose these changes together.
    Write(Vec<Change>),
    /// Send the volumes' due marks, let the source offer them, and open the target's transfers.
    Open(VolumeMove),
    /// Let the target copy what has changed.
    Pass {
        /// Whether the copy then takes the place of the target's volume.
        last: bool,
    },
    /// Wait until the state changes, but not beyond this monotonic time.
    Wait(Option<Timestamp>),
    /// End the transfers, and show this reason.
    Close(String),
    /// Drop the course.
    End(Ending),
}

/// What is left to do when a course ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    /// Send the volumes' marks, for which their tasks wait.
    Moved(VolumeMove),
    /// Let the target delete its unfinished copies.
    Refused(VolumeMove),
    /// Nothing. A later course can go on from what is copied.
    Left,
}

/// What has become of an order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It is carried out. A course also begins with this.
    Done,
    /// The changes were not applied, since one of their objects had changed.
    Outdated,
    /// It has failed for a reason that may pass.
    Broken(String),
    /// It would fail again.
    Refused(String),
}

/// The leader's clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// For time limits.
    pub monotonic: Timestamp,
    /// For objects.
    pub wall: Timestamp,
}

/// One move under one leader. [`Course::handle_outcome`] takes the outcome of an order and gives the
/// next, so only one is open at a time. [`Course::handle_progress`] may be called in between.
#[derive(Clone, Debug)]
pub struct Course {
    key: MoveKey,
    stage: Stage,
    last_progress: Timestamp,
    vain_switches: u32,
    /// The source's tasks when the last pass began. Any other may have written after it.
    ended: BTreeSet<String>,
}

#[derive(Clone, Debug)]
enum Stage {
    Resuming,
    Opening,
    Copying { pass: u32, began: Timestamp, before: Duration },
    Stopping,
    LastPass,
    Reporting { until: Timestamp },
    Completing(VolumeMove),
    Pausing { until: Timestamp },
    Failing { reason: String, ending: Ending },
}

/// The move as the state has it now.
#[derive(Clone, Copy)]
struct Present<'a> {
    state: &'a State,
    from: &'a Node,
    one: &'a VolumeMove,
    now: Now,
}

impl Course {
    /// For a move in any phase. `now` is monotonic.
    pub fn new(key: MoveKey, now: Timestamp) -> Course {
        Course {
            key,
            stage: Stage::Resuming,
            last_progress: now,
            vain_switches: 0,
            ended: BTreeSet::new(),
        }
    }

    /// The target has copied something. `now` is monotonic.
    pub fn handle_progress(&mut self, now: Timestamp) {
        self.last_progress = now;
    }

    /// The next order. The state has the changes of a write that is done.
    pub fn handle_outcome(&mut self, state: &State, outcome: Outcome, now: Now) -> Order {
        let Some((from, one)) = self.key.find(state) else {
            return Order::End(match (&self.stage, outcome) {
                (Stage::Completing(one), Outcome::Done) => Ending::Moved(one.clone()),
                (Stage::Failing { ending, .. }, Outcome::Done) => ending.clone(),
                _ => Ending::Left,
            });
        };
        let present = Present { state, from, one, now };
        match outcome {
            Outcome::Done | Outcome::Outdated => self.advance(present),
            // The store takes no writes.
            _ if matches!(self.stage, Stage::Resuming | Stage::Failing { .. }) => {
                Order::End(Ending::Left)
            }
            Outcome::Broken(reason) => self.break_off(present, reason),
            Outcome::Refused(reason) => self.refuse(present, reason),
        }
    }

    /// Each write is made from the present state, so an outdated one is simply made again.
    fn advance(&mut self, present: Present<'_>) -> Order {
        let Present { state, from, one, now: Now { monotonic: now, .. } } = present;
        match self.stage.clone() {
            Stage::Resuming if one.phase != MovePhase::Copying => present.set(MovePhase::Copying),
            Stage::Resuming => match moves::check_source(state, from, &one.volumes) {
                Ok(()) => self.begin(Stage::Opening, Order::Open(one.clone())),
                Err(reason) => self.refuse(present, reason),
            },
            Stage::Opening => self.pass(1, now, Duration::MAX),
            Stage::Copying { pass, began, before } => {
                let took = now.since(began);
                let gains = took >= SHORT_PASS && took <= before / 4 * 3;
                match gains && pass < MAX_PASSES && present.is_used() {
                    true => self.pass(pass + 1, now, took),
                    false => self.enter(Stage::Stopping, present),
                }
            }
            // The first write fails for a deposed leader, and a later leader's order ends the open
            // ones. So a last pass never replaces a copy that has become the current one.
            Stage::Stopping => match self.keep_stopped(present) {
                Some(order) => order,
                None if present.is_used() => Order::Wait(None),
                None => {
                    self.ended = present.tasks();
                    let last = !(bugs::active(Bug::KeepTargetCopy) && present.has_arrived());
                    self.begin(Stage::LastPass, Order::Pass { last })
                }
            },
            Stage::LastPass | Stage::Completing(_) => {
                self.enter(Stage::Reporting { until: now.after(REPORT_TIMEOUT) }, present)
            }
            Stage::Reporting { .. } if !present.tasks().is_subset(&self.ended) => {
                self.break_off(present, "a task has used it since the last pass".into())
            }
            Stage::Reporting { until } => match self.keep_stopped(present) {
                Some(order) => order,
                None if present.has_arrived() => match moves::complete(state, from, one) {
                    Ok(all) => self.begin(Stage::Completing(one.clone()), Order::Write(all)),
                    Err(reason) => self.refuse(present, reason),
                },
                None if now < until => Order::Wait(Some(until)),
                None => self.break_off(present, "the target does not report its new volume".into()),
            },
            // Stopped tasks do not wait for the pause.
            Stage::Pausing { until } if now < until && one.phase == MovePhase::Copying => {
                Order::Wait(Some(until))
            }
            Stage::Pausing { .. } => self.enter(Stage::Resuming, present),
            Stage::Failing { reason, .. } => present.set(MovePhase::Failed(reason)),
        }
    }

    /// `None` if all tasks have their order to stop, and both nodes are there.
    fn keep_stopped(&mut self, present: Present<'_>) -> Option<Order> {
        let Present { state, from, one, now } = present;
        let mut both = state.nodes.get(&one.to).into_iter().chain([from]);
        if let Some(away) = both.find(|node| node.status.state != NodeState::Ready) {
            return Some(self.break_off(present, format!("{} is not ready", away.hostname())));
        }
        match moves::switch(state, from, one, now.wall) {
            Ok(changes) => (!changes.is_empty()).then_some(Order::Write(changes)),
            Err(reason) => Some(self.refuse(present, reason)),
        }
    }

    fn break_off(&mut self, present: Present<'_>, reason: String) -> Order {
        let (now, close) = (present.now.monotonic, Order::Close(reason.clone()));
        self.vain_switches += u32::from(present.one.phase == MovePhase::Switching);
        match self.vain_switches >= MAX_SWITCHES || now.since(self.last_progress) > PATIENCE {
            true => self.begin(Stage::Failing { reason, ending: Ending::Left }, close),
            false => self.begin(Stage::Pausing { until: now.after(RETRY) }, close),
        }
    }

    fn refuse(&mut self, present: Present<'_>, reason: String) -> Order {
        let (ending, close) = (Ending::Refused(present.one.clone()), Order::Close(reason.clone()));
        self.begin(Stage::Failing { reason, ending }, close)
    }

    fn pass(&mut self, pass: u32, began: Timestamp, before: Duration) -> Order {
        self.begin(Stage::Copying { pass, began, before }, Order::Pass { last: false })
    }

    fn begin(&mut self, stage: Stage, order: Order) -> Order {
        self.stage = stage;
        order
    }

    fn enter(&mut self, stage: Stage, present: Present<'_>) -> Order {
        self.stage = stage;
        self.advance(present)
    }
}

impl Present<'_> {
    fn set(self, phase: MovePhase) -> Order {
        Order::Write(vec![moves::record(self.from, VolumeMove { phase, ..self.one.clone() })])
    }

    fn tasks(self) -> BTreeSet<String> {
        moves::tasks_on_source(self.state, self.from, self.one)
            .map(|task| task.id.clone())
            .collect()
    }

    fn is_used(self) -> bool {
        moves::occupants(self.state, self.from, self.one).next().is_some()
    }

    fn has_arrived(self) -> bool {
        self.state.nodes.get(&self.one.to).is_some_and(|to| {
            to.has_unreported_volumes() || self.one.volumes.iter().all(|name| to.has_volume(name))
        })
    }
}
