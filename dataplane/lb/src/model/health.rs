//! Health of backends, from the results of this node's last connections.
use super::{names::port, packet::TCP, run::Run};
use crate::verdict_of;
use shoal_judge::{Share, Symptom, Verdict};
use shoal_maps::EjectedKey;

const SECOND: u64 = 1_000_000_000;
/// How long a backend that refused a connection is ejected, ns.
const REFUSED_EJECTION: u64 = 2 * SECOND;
/// How long a backend that did not answer is ejected, ns; doubled each time in a row, up to
/// [`MAX_EJECTION`].
const UNANSWERED_EJECTION: u64 = 2 * SECOND;
const MAX_EJECTION: u64 = 60 * SECOND;
/// After a connection to a half-open backend: how long it gets no further one, ns.
const HALF_OPEN_TIME: u64 = 2 * SECOND;
/// How long an expired ejection is kept, ns.
const EJECTION_MEMORY: u64 = 60 * SECOND;

/// How a connection to a backend failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// It answered by a reset.
    Refused,
    /// It did not answer.
    Unanswered,
}

/// One choice of a backend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// The backend's port, network order.
    pub(crate) port: [u8; 2],
    pub(crate) protocol: u8,
    /// A backend with a verdict keeps the turn if this is below its share.
    pub(crate) lot: u8,
    /// Whether the backend would win by having less load than another.
    pub(crate) compares_loads: bool,
}

impl Run<'_> {
    /// Whether no backend at all was ejected recently.
    fn none_ejected(&self) -> bool {
        self.memory.ejected_until <= self.context.now
    }

    fn verdict(&self, task: u64) -> Option<Verdict> {
        let entry = self.memory.ejected.get(&EjectedKey::of_task(task))?;
        verdict_of(entry, self.context.now).filter(|_| !self.none_ejected())
    }

    /// Whether any verdict may be in force, so that a lot matters.
    pub(crate) fn has_verdicts(&self) -> bool {
        self.memory.ejected.keys().any(|key| key.is_verdict != 0)
    }

    /// Whether the backend's TCP port is ejected, or a verdict takes this turn from it.
    pub(crate) fn is_avoided(&self, task: u64, turn: Turn) -> bool {
        let ejection = self.memory.ejected.get(&key(task, turn.port));
        let is_ejected = turn.protocol == TCP
            && !self.none_ejected()
            && ejection.is_some_and(|ejection| self.context.now < ejection.until);
        is_ejected
            || self.verdict(task).is_some_and(|verdict| {
                !verdict.share.admits(turn.lot.into())
                    && (turn.compares_loads || verdict.symptom != Symptom::Hasty)
            })
    }

    /// Whether the task has stopped responding, so that its UDP flows should choose again.
    pub(crate) fn is_silent(&self, task: u64) -> bool {
        self.verdict(task) == Some(Verdict { share: Share::NONE, symptom: Symptom::Silent })
    }

    /// Says why a backend that [is avoided](Run::is_avoided) lost its turn.
    pub(crate) fn explain_avoided(&mut self, task: u64) {
        let name = self.context.names.of_task(task);
        self.step(match self.verdict(task) {
            Some(Verdict { symptom: Symptom::Hasty, .. }) => {
                format!("{name} {}, so its low load earns it no more turns", Symptom::Hasty)
            }
            Some(Verdict { share, symptom }) => {
                format!(
                    "{name} is avoided: it {symptom}, and keeps {} % of its turns",
                    share.percent()
                )
            }
            None => format!("{name} is avoided: its port is ejected"),
        });
    }

    /// Records that a new connection goes to a backend. A half-open backend then gets no further
    /// connection for [`HALF_OPEN_TIME`].
    pub(crate) fn record_connection(&mut self, task: u64, port: [u8; 2]) {
        let (none_ejected, now) = (self.none_ejected(), self.context.now);
        let Some(ejection) = self.memory.ejected.get_mut(&key(task, port)) else { return };
        let (over, remembered) = (ejection.until <= now, now < ejection.until + EJECTION_MEMORY);
        if !none_ejected && ejection.until != 0 && over && remembered {
            ejection.until = now + HALF_OPEN_TIME;
        }
    }

    /// Records that a backend accepted a connection opened at `since`.
    pub(crate) fn accepted(&mut self, task: u64, port: [u8; 2], since: u64) {
        let none_ejected = self.none_ejected();
        if let Some(ejection) = self.memory.ejected.get_mut(&key(task, port))
            && !none_ejected
            && since >= ejection.at
        {
            (ejection.until, ejection.consecutive_unanswered) = (0, 0);
        }
    }

    /// Ejects a backend that refused a connection opened at `since`, or did not answer it.
    pub(crate) fn eject(&mut self, task: u64, at: [u8; 2], since: u64, failure: Failure) {
        let now = self.context.now;
        let ejection = self.memory.ejected.entry(key(task, at)).or_default();
        if ejection.until != 0 && since < ejection.at {
            return;
        }
        let forgotten = ejection.until == 0 || ejection.until + EJECTION_MEMORY <= now;
        let (consecutive_unanswered, pause, what) = match failure {
            Failure::Refused => (0, REFUSED_EJECTION, "refuses"),
            Failure::Unanswered => {
                let before = if forgotten { 0 } else { ejection.consecutive_unanswered };
                let pause = if before < 5 {
                    (UNANSWERED_EJECTION << before).min(MAX_EJECTION)
                } else {
                    MAX_EJECTION
                };
                (before + 1, pause, "does not respond at")
            }
        };
        (ejection.consecutive_unanswered, ejection.at, ejection.until) =
            (consecutive_unanswered, now, now + pause);
        ejection.total += 1;
        self.memory.ejected_until = self.memory.ejected_until.max(now + pause + EJECTION_MEMORY);
        let (name, seconds) = (self.context.names.of_task(task), pause / SECOND);
        self.step(format!("{name} {what} port {}: ejected for {seconds} s", port(at)));
    }
}

fn key(task: u64, port: [u8; 2]) -> EjectedKey {
    EjectedKey::of_port(task, port)
}
