//! One update under judgement: its periods, its evidence, and the end of each step.
use super::{
    calls::{CallLog, CallOutcome, CallTrial, PERSISTENCE},
    evidence::{Evidence, Reference, is_burst},
    figures,
    history::{History, PERIOD, PERIOD_ATTEMPTS},
};
use crate::{
    orchestrator::{monitor, room},
    serving::{Serving, is_backend},
};
use shoal_model::{OutgoingCalls, Service, State, Task, TaskState, Timestamp, Tolerance};
use shoal_routes::Tally;
use std::{collections::BTreeMap, mem};

/// Good answers that the tasks of a step must have given. A version with a tenth of errors rarely gets so far without
/// raising doubt.
const ENOUGH: u64 = 50;
/// Attempts at old tasks without which they are no measure: then only a step without errors and rejections passes.
const MEASURE: u64 = 20;
/// Failed connections in a row that condemn a task at the end of the wait.
const REFUSALS: u64 = 5;
/// New tasks that have this many errors while the others get no request were not ejected, so the others were.
const UNEJECTED_ERRORS: u64 = 20;
/// A step that raises doubt may take this many times its wait, since the proxies give a bad task few requests.
const EXTENSION: u32 = 4;
/// The same for failing calls, which a task may repeat only every few seconds.
const CALL_EXTENSION: u32 = 2;

/// How a step stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// There is no step, or its tasks do not run yet.
    Waiting,
    Open,
    Passed,
    /// The wait is over without a verdict.
    Undecided,
    Worse(Charge),
}

/// In what the new tasks are worse.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Charge {
    Errors(Group),
    Rejections(Group),
    Slowness(Group),
    Refusals(u64),
    Calls,
    /// A new task passes no readiness check, although its predecessor did.
    Withdrawn,
}

/// New tasks that are judged together. Those of a step would be lost among all, and all have more attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Group {
    Step,
    All,
}

/// The tasks that show what else happens at the same time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Control {
    Old,
    /// No old task is left, but tasks that have passed.
    Earlier,
    #[default]
    None,
}

/// Attempts during the same time.
#[derive(Debug, Default)]
struct Period {
    old: Tally,
    earlier: Tally,
    step: Tally,
    control: Control,
    /// Whether the control failed or was ejected in it. The proxies' choice then decides who gets the errors.
    is_disturbed: bool,
}

impl Period {
    fn control(&self) -> &Tally {
        if self.control == Control::Earlier { &self.earlier } else { &self.old }
    }

    fn new_tasks(&self, group: Group) -> Tally {
        let mut tally = self.step.clone();
        if group == Group::All && self.control != Control::Earlier {
            tally.add(&self.earlier);
        }
        tally
    }
}

/// The evidence against a group, and its attempts.
#[derive(Debug, Default)]
struct Case {
    /// Until the period before the last. Only those have a period on each side.
    settled: Evidence,
    /// With the last one, which must not take a proof back.
    latest: Evidence,
    attempts: Tally,
}

#[derive(Debug)]
pub(super) struct Trial {
    /// The version and the start of the update.
    update: (u64, Option<Timestamp>),
    /// Tasks that were created after this are those of the step.
    through: Timestamp,
    /// Since when they all run.
    step_began: Option<Timestamp>,
    /// Their good answers in periods that have ended.
    answers: u64,
    /// The service's last request, or the start of the trial.
    last_request: Timestamp,
    /// When figures were last written.
    pub(super) shown: Timestamp,
    /// The last two periods that have ended.
    before: Period,
    last: Period,
    open: Period,
    opened: Timestamp,
    step: Case,
    all: Case,
    /// Failed connections of new tasks since their last answers, by their ids.
    refusals: BTreeMap<String, u64>,
    calls: CallTrial,
    call_outcome: CallOutcome,
}

fn update_of(service: &Service) -> (u64, Option<Timestamp>) {
    (service.spec_version, service.update_status.as_ref().map(|status| status.began))
}

/// Whether a task of the step fails a readiness check that it should pass.
fn has_withdrawn_task(state: &State, service: &Service) -> bool {
    let mut step = state.tasks_of_service(&service.id).filter(|task| service.awaits_verdict(task));
    let is_worse = |task: &Task| {
        Serving::of(state, task) == Serving::Withdrawn && !task.succeeds_withdrawn_task()
    };
    let others = state.tasks_of_service(&service.id).filter(|task| !service.awaits_verdict(task));
    // If all other tasks fail too, the cause is one that they share, such as a database.
    let is_shared = others.map(|task| Serving::of(state, task)).max() == Some(Serving::Withdrawn);
    let checks = state.service_config(&service.id).traffic.checks.as_ref();
    step.any(is_worse) && !is_shared && checks.is_some_and(|own| !own.expects_withdrawn_tasks())
}

impl Trial {
    /// A leader that has not seen the old tasks takes their past from the service.
    pub(super) fn new(service: &Service, history: &mut History, now: Timestamp) -> Trial {
        if let Some(stored) = service.verification().filter(|_| history.sum().count == 0) {
            let (count, errors) = (stored.old_count, stored.old_errors);
            let (rejected, classes) = (stored.old_rejected, stored.old_classes.clone());
            history.add(&Tally { count, errors, rejected, classes, ..Tally::default() });
        }
        history.close(now);
        let old = history.periods().next().cloned().unwrap_or_default();
        Trial {
            update: update_of(service),
            through: service.verification().map(|stored| stored.through).unwrap_or_default(),
            step_began: None,
            answers: 0,
            last_request: now,
            shown: now,
            before: Period::default(),
            last: Period { old, ..Period::default() },
            open: Period::default(),
            opened: now,
            step: Case::default(),
            all: Case::default(),
            refusals: BTreeMap::new(),
            calls: CallTrial::default(),
            call_outcome: CallOutcome::NoWorse,
        }
    }

    /// Whether the service is still in this update.
    pub(super) fn is_about(&self, service: &Service) -> bool {
        service.is_on_probation() && self.update == update_of(service)
    }

    pub(super) fn add(&mut self, task: &Task, answered: &Tally, refused: u64, now: Timestamp) {
        self.last_request = now;
        if task.spec_version != self.update.0 {
            return self.open.old.add(answered);
        }
        self.all.attempts.add(answered);
        if task.meta.created > self.through {
            self.open.step.add(answered);
            self.step.attempts.add(answered);
        } else {
            self.open.earlier.add(answered);
        }
        if answered.count > 0 {
            self.refusals.remove(&task.id);
        } else {
            let count = self.refusals.entry(task.id.clone()).or_default();
            *count = count.saturating_add(refused);
        }
    }

    /// Counts the calls of a new task.
    pub(super) fn add_calls(
        &mut self,
        state: &State,
        service: &Service,
        task: &Task,
        calls: &[&OutgoingCalls],
        now: Timestamp,
    ) {
        let tolerance = state.service_config(&service.id).tolerance.unwrap_or_default();
        for calls in calls {
            self.calls.add(task, calls, tolerance.errors, now);
        }
        if !calls.is_empty() && !service.has_proxied_requests() {
            self.last_request = now;
        }
    }

    pub(super) fn follow(
        &mut self,
        state: &State,
        service: &Service,
        history: &mut History,
        call_log: &CallLog,
        now: Timestamp,
    ) -> Outcome {
        let tolerance = state.service_config(&service.id).tolerance.unwrap_or_default();
        if let Some(stored) = service.verification().filter(|v| v.through != self.through) {
            self.begin_step(stored.through);
        }
        self.refusals
            .retain(|id, _| state.tasks.get(id).is_some_and(|task| is_backend(state, task)));
        let tasks = || state.tasks_of_service(&service.id);
        let surplus = room::surplus(state, service);
        let mut awaited = tasks()
            .filter(|task| service.awaits_verdict(task) && !surplus.contains(task.id.as_str()))
            .peekable();
        let is_starting = |task: &Task| {
            task.desired <= TaskState::Running && task.status.state < TaskState::Running
        };
        let runs = awaited.peek().is_some() && !awaited.any(is_starting);
        self.step_began = runs.then(|| self.step_began.unwrap_or(now));
        let shortest = monitor(service.spec.update_config.as_ref().and_then(|c| c.monitor));
        let longest = tolerance.wait.max(shortest);
        let lasted = self.step_began.map(|began| now.since(began));
        if now.since(self.opened) >= PERIOD {
            self.open.control = self.control(state, service);
            let is_warming = lasted.is_none_or(|lasted| lasted < longest / 2);
            self.end_period(history, tolerance, is_warming, now);
        }
        self.calls.follow(state, service, call_log);
        let has_waited = lasted.is_some_and(|lasted| lasted >= longest);
        self.call_outcome = self.calls.outcome(state, call_log, has_waited, now);
        if let CallOutcome::Worse(_) = self.call_outcome {
            return Outcome::Worse(Charge::Calls);
        }
        if let Some(group) = self.proven(Evidence::proves_errors) {
            return Outcome::Worse(Charge::Errors(group));
        }
        if let Some(group) = self.proven(Evidence::proves_rejections) {
            return Outcome::Worse(Charge::Rejections(group));
        }
        let Some(lasted) = lasted else { return Outcome::Waiting };
        // A withdrawn task gets no requests, so nothing else can speak against it.
        if has_withdrawn_task(state, service) {
            return if has_waited { Outcome::Worse(Charge::Withdrawn) } else { Outcome::Open };
        }
        let refusals = self.refusals.values().copied().max().unwrap_or(0);
        let past = history.sum();
        let calls_fail = self.call_outcome == CallOutcome::InDoubt;
        let has_proof = if service.has_proxied_requests() {
            refusals < REFUSALS && self.is_no_worse(&past)
        } else {
            !calls_fail
                && lasted >= PERSISTENCE.min(longest)
                && call_log.step_has_connected(state, service)
        };
        if lasted < shortest || calls_fail && lasted < longest * CALL_EXTENSION {
            Outcome::Open
        } else if has_proof {
            Outcome::Passed
        } else if lasted < longest && now.since(self.last_request) < longest {
            Outcome::Open
        } else if let Some(group) = self.proven(Evidence::proves_slowness) {
            Outcome::Worse(Charge::Slowness(group))
        } else if refusals >= REFUSALS && past.count > past.errors {
            Outcome::Worse(Charge::Refusals(refusals))
        } else if lasted < longest * EXTENSION && self.is_in_doubt() {
            Outcome::Open
        } else {
            Outcome::Undecided
        }
    }

    pub(super) fn figures(&self, service: &Service, outcome: Outcome, history: &History) -> String {
        if let CallOutcome::Worse(cause) = &self.call_outcome {
            return cause.clone();
        }
        let attempts = |group| match group {
            Group::Step => &self.step.attempts,
            Group::All => &self.all.attempts,
        };
        let old = history.sum();
        match outcome {
            Outcome::Worse(Charge::Errors(group)) => figures::errors(attempts(group), &old),
            Outcome::Worse(Charge::Rejections(group)) => figures::rejections(attempts(group), &old),
            Outcome::Worse(Charge::Slowness(group)) => figures::slowness(attempts(group), &old),
            Outcome::Worse(Charge::Refusals(count)) => figures::refusals(count),
            Outcome::Worse(Charge::Withdrawn) => {
                "a new task fails the readiness check that the old one passed".to_owned()
            }
            _ if !service.has_proxied_requests() => self.calls.figures(),
            _ => figures::both(&self.all.attempts, &old),
        }
    }

    fn begin_step(&mut self, through: Timestamp) {
        (self.through, self.step_began, self.answers) = (through, None, 0);
        self.step = Case::default();
        for period in [&mut self.before, &mut self.last, &mut self.open] {
            period.earlier.add(&mem::take(&mut period.step));
        }
    }

    fn control(&self, state: &State, service: &Service) -> Control {
        let mut serving =
            state.tasks_of_service(&service.id).filter(|task| is_backend(state, task));
        let has_passed = service.verification().is_some_and(|stored| stored.passed > 0);
        let mut has_earlier = false;
        let has_old = serving.any(|task| {
            has_earlier |= has_passed && task.meta.created <= self.through;
            task.spec_version != service.spec_version
        });
        match (has_old, has_earlier) {
            (true, _) => Control::Old,
            (false, true) => Control::Earlier,
            (false, false) => Control::None,
        }
    }

    /// Ends the open period, if it has enough attempts, and weighs the one before it.
    fn end_period(
        &mut self,
        history: &mut History,
        tolerance: Tolerance,
        is_warming: bool,
        now: Timestamp,
    ) {
        let (new, open) = (self.open.new_tasks(Group::All), &mut self.open);
        let counted = if open.control == Control::None { &new } else { open.control() };
        if counted.count < PERIOD_ATTEMPTS {
            open.is_disturbed |= new.errors >= UNEJECTED_ERRORS;
            return;
        }
        let tolerated = if open.control == Control::Earlier { tolerance.errors } else { 0.0 };
        open.is_disturbed |= is_burst(open.control(), &history.sum(), tolerated);
        self.answers = self.answers.saturating_add(open.step.count - open.step.errors);
        history.close(now);
        let past = history.sum();
        let periods = [&self.before, &self.last, &self.open];
        let weigh = |evidence: &mut Evidence, period: &Period, group, around: &[&Period]| {
            let is_past = period.control == Control::None;
            let mut beside: Vec<&Tally> = around.iter().map(|period| period.control()).collect();
            // What failed when the last old task stopped may still fail.
            beside.extend(history.periods().take(if is_past { 2 } else { 0 }));
            let Tolerance { errors, latency, .. } = tolerance;
            let reference = Reference { past: &past, beside, is_past, errors, latency, is_warming };
            if !around.iter().any(|period| period.is_disturbed) {
                evidence.add(&period.new_tasks(group), &reference);
            }
        };
        for (case, group) in [(&mut self.step, Group::Step), (&mut self.all, Group::All)] {
            weigh(&mut case.settled, &self.last, group, &periods);
            case.latest = case.settled;
            weigh(&mut case.latest, &self.open, group, &periods[1..]);
        }
        self.before = mem::replace(&mut self.last, mem::take(&mut self.open));
        self.opened = now;
    }

    fn proven(&self, proves: fn(&Evidence) -> bool) -> Option<Group> {
        let cases = [(&self.step, Group::Step), (&self.all, Group::All)].into_iter();
        let mut proven = cases.filter(|(case, _)| proves(&case.settled) && proves(&case.latest));
        proven.next().map(|(_, group)| group)
    }

    fn is_no_worse(&self, past: &Tally) -> bool {
        let Tally { errors, rejected, .. } = self.step.attempts;
        self.answers >= ENOUGH
            && (past.count >= MEASURE || errors == 0 && rejected == 0)
            && !self.last.is_disturbed
            && !self.is_in_doubt()
    }

    fn is_in_doubt(&self) -> bool {
        self.step.latest.raises_doubt() || self.all.latest.raises_doubt()
    }
}
