//! How a task loses its share and gets it back.
//!
//! ```text
//!          silent, failing, lossy       its pause ends           good responses, or time
//! healthy ───────────────────────▶ none ──────────────▶ 1/8 ─▶ 1/4 ─▶ 1/2 ─▶ healthy
//!    │                               ▲                   ▲ │     │      │
//!    │ slow                          └───────────────────┼─┴─────┴──────┘ the symptom returns
//!    └───────────────────────────────────────────────────┘
//! ```
//!
//! A silent task takes one more step, at 1/16.
use crate::{Channel, Share, Symptom, Verdict};
use std::time::Duration;

/// A pause lasts a third of the time for which the task has been in trouble, within these bounds.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The share with which a trial begins.
const FIRST_SHARE: Share = Share(2);
/// The same for a silent task. Each request that it gets before the verdict returns is lost, and costs
/// its client a whole timeout.
const FIRST_SHARE_IF_SILENT: Share = Share(1);
/// A hasty task is one of two candidates twice as often as its equal share, and always has less
/// load. Winning a little under half of those turns leaves it at most an equal share.
const HASTY_SHARE: Share = Share(7);
/// The share doubles after this time and this many responses, or else after `QUIET_STEP`.
const STEP: Duration = Duration::from_secs(1);
const STEP_ANSWERS: u64 = 3;
const QUIET_STEP: Duration = Duration::from_secs(3);
/// Trouble that returns within this time counts as the same.
const MEMORY: Duration = Duration::from_secs(30);
/// A shorter trouble, such as one pause of a garbage collector, is not worth a finding.
const MIN_REPORTED: Duration = Duration::from_secs(5);

/// A symptom, and where it has shown. The worst is the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Sign {
    pub(crate) symptom: Symptom,
    pub(crate) channel: Channel,
}

/// What a task has shown in one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    pub(crate) sign: Option<Sign>,
    /// Its responses in the sentence's channel since its history was last forgotten.
    pub(crate) answers: u64,
    /// How long a request may take before it shows anything.
    pub(crate) patience: Duration,
}

/// The state of a task that is or lately was in trouble.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sentence {
    symptom: Symptom,
    channel: Channel,
    share: Share,
    /// When the trouble began, and when it last showed.
    since: Duration,
    shown: Duration,
    /// When the share last changed, and the task's responses at that time.
    changed: Duration,
    answers: u64,
}

/// What becomes of a task's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Past {
    Keep,
    /// A trial counts only what happens from now on.
    Forget,
}

impl Sentence {
    /// A task without trouble so far.
    pub(crate) fn new(Sign { symptom, channel }: Sign, now: Duration) -> Sentence {
        let share = Share::FULL;
        Sentence { symptom, channel, share, since: now, shown: now, changed: now, answers: 0 }
    }

    /// What it has shown last.
    pub(crate) fn sign(&self) -> Sign {
        Sign { symptom: self.symptom, channel: self.channel }
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        (self.share < Share::FULL).then_some(Verdict { share: self.share, symptom: self.symptom })
    }

    /// Whether the task gets less than an equal share.
    pub(crate) fn is_avoided(&self) -> bool {
        self.share < Share::FULL && self.symptom != Symptom::Hasty
    }

    /// The start of a trouble that has lasted.
    pub(crate) fn lasting_since(&self) -> Option<Duration> {
        (self.is_avoided() && self.shown >= self.since + MIN_REPORTED).then_some(self.since)
    }

    /// Whether the symptom has shown only once.
    pub(crate) fn is_first(&self) -> bool {
        self.shown == self.since
    }

    pub(crate) fn is_over(&self, now: Duration) -> bool {
        self.share == Share::FULL && now > self.changed + MEMORY
    }

    /// Gives the task its whole share back at once.
    pub(crate) fn lift(&mut self, now: Duration) {
        self.set(Share::FULL, 0, now);
    }

    pub(crate) fn handle_round(&mut self, evidence: Evidence, now: Duration) -> Past {
        let held = now.saturating_sub(self.changed);
        if self.share == Share::NONE {
            let pause = (self.shown.saturating_sub(self.since) / 3).clamp(MIN_PAUSE, MAX_PAUSE);
            if held < pause {
                return Past::Keep;
            }
            let is_silent = self.symptom == Symptom::Silent;
            self.set(if is_silent { FIRST_SHARE_IF_SILENT } else { FIRST_SHARE }, 0, now);
            return Past::Forget;
        }
        match evidence.sign {
            Some(Sign { symptom: Symptom::Hasty, .. }) if self.is_avoided() => {}
            Some(sign) => return self.handle_sign(sign, now),
            None => {}
        }
        if self.share == Share::FULL {
            return Past::Keep;
        }
        let has_answered = evidence.answers >= self.answers + STEP_ANSWERS;
        let is_due = held >= STEP && has_answered || held >= QUIET_STEP.max(evidence.patience);
        if is_due {
            let share = if self.is_avoided() { Share(2 * self.share.0) } else { Share::FULL };
            self.set(share, evidence.answers, now);
        }
        Past::Keep
    }

    fn handle_sign(&mut self, Sign { symptom, channel }: Sign, now: Duration) -> Past {
        if self.symptom == Symptom::Hasty {
            self.since = now;
        }
        self.symptom = symptom;
        self.channel = channel;
        self.shown = now;
        let share = match symptom {
            Symptom::Silent | Symptom::Failing | Symptom::Lossy => Share::NONE,
            Symptom::Slow => FIRST_SHARE,
            Symptom::Hasty => HASTY_SHARE,
        };
        self.set(share, 0, now);
        if symptom == Symptom::Slow { Past::Forget } else { Past::Keep }
    }

    fn set(&mut self, share: Share, answers: u64, now: Duration) {
        self.share = share;
        self.changed = now;
        self.answers = answers;
    }
}
