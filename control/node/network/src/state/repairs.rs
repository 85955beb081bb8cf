//! Decides when each difference from the kernel is repaired. Repairs back off if they fail, or if another
//! program keeps undoing them.
use super::{Command, Flaw, Object, owned::Compared};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Repairs of one object that follow each other without a pause. A firewall's reload may flush the rules
/// several times.
pub(super) const PROMPT_REPAIRS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Traffic may be down during a pause, so it stays short.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(10);
/// After this time without a repair, the next ones are prompt again.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Failures in a row (about four seconds) until an object counts as beyond repair. Attempts continue.
pub(super) const MAX_FAILURES: u32 = 5;

/// The history of each object of the last comparison.
#[derive(Default)]
pub(super) struct Repairs {
    objects: BTreeMap<Object, History>,
    has_compared: bool,
}

#[derive(Default)]
struct History {
    flaw: Option<Flaw>,
    /// Whether the object has been as it should be. Otherwise it is set up, and not repaired.
    was_intact: bool,
    attempts: u32,
    last_attempt: Option<Instant>,
    /// The last attempts that failed.
    failures: u32,
    error: Option<String>,
}

/// An object whose last attempt has failed.
pub(super) struct Failing<'a> {
    pub(super) object: &'a Object,
    pub(super) error: &'a str,
    pub(super) was_intact: bool,
    pub(super) is_beyond_repair: bool,
}

impl History {
    /// `None`: at any time.
    fn due(&self) -> Option<Instant> {
        let doublings = match self.failures {
            0 => self.attempts.checked_sub(PROMPT_REPAIRS)?,
            failures => failures - 1,
        };
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(doublings));
        Some(self.last_attempt? + pause.min(MAX_PAUSE))
    }
}

impl Repairs {
    /// Returns the commands that are due, in the order of the comparison.
    pub(super) fn handle_comparison(&mut self, all: Vec<Compared>, now: Instant) -> Vec<Command> {
        let mut before = std::mem::take(&mut self.objects);
        let is_first = !std::mem::replace(&mut self.has_compared, true);
        let mut commands = Vec::new();
        for Compared { object, flaw } in all {
            let mut history = before.remove(&object).unwrap_or_default();
            if (flaw == Some(Flaw::Surplus)) != (history.flaw == Some(Flaw::Surplus)) {
                // The node has changed its mind, which is no fight with another program.
                history = History::default();
            }
            history.flaw = flaw;
            history.was_intact |= is_first && object.is_of_container();
            match flaw {
                None => {
                    history.was_intact = true;
                    history.failures = 0;
                    history.error = None;
                }
                Some(flaw) if history.due().is_some_and(|due| due > now) => {
                    tracing::debug!(%object, ?flaw, history.attempts, "a repair backs off");
                }
                Some(Flaw::Surplus) => {
                    commands.push(Command::Remove(object.clone()));
                }
                Some(flaw) => {
                    let is_repair = history.was_intact;
                    commands.push(Command::Restore { object: object.clone(), flaw, is_repair });
                }
            }
            self.objects.insert(object, history);
        }
        commands
    }

    pub(super) fn handle_attempt(&mut self, object: &Object, error: Option<String>, now: Instant) {
        let Some(history) = self.objects.get_mut(object) else { return };
        if history.last_attempt.is_some_and(|last| now >= last + FORGET_AFTER) {
            history.attempts = 0;
        }
        history.attempts = history.attempts.saturating_add(1);
        history.last_attempt = Some(now);
        history.failures = if error.is_some() { history.failures.saturating_add(1) } else { 0 };
        history.error = error;
    }

    /// When the next repair that backs off is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.objects
            .values()
            .filter(|history| history.flaw.is_some())
            .filter_map(History::due)
            .min()
    }

    pub(super) fn failing(&self) -> impl Iterator<Item = Failing<'_>> {
        self.objects.iter().filter_map(|(object, history)| {
            Some(Failing {
                object,
                error: history.error.as_deref().filter(|_| history.flaw != Some(Flaw::Surplus))?,
                was_intact: history.was_intact,
                is_beyond_repair: history.failures >= MAX_FAILURES,
            })
        })
    }
}
