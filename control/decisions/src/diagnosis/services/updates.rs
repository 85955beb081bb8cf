//! Updates that a failure has paused or rolled back, and those that went on without a good verdict.
use super::{Case, why_ended};
use shoal_labels::name;
use shoal_model::{Fault, Finding, Severity, Timestamp, UpdateStatus};

impl Case<'_> {
    pub(super) fn paused_update(self) -> Option<Finding> {
        let status = self.service.update_status.as_ref().filter(|status| status.is_paused())?;
        // The message of a verdict has its figures.
        let what = match status.failure.as_ref().filter(|failure| !failure.task.is_empty()) {
            Some(failure) => format!("{}: {}", status.message, why_ended(&failure.err)),
            None => status.message.clone(),
        };
        let name = self.service.name();
        let mut remedy = "correct the cause and update the service again".to_owned();
        // Another rollback would return to what was to be rolled back.
        if !status.is_rollback() && self.service.previous_spec.is_some() {
            remedy = format!("{remedy}, or roll back: `shoal service rollback {name}`");
        }
        // With `start-first` the old tasks may all still run.
        let fails = self.slots.has_failed() || self.slots.recovering > 0;
        let severity = if fails { Severity::Critical } else { Severity::Warning };
        let paused = self.finding(Fault::UpdatePaused, Some(since(status)), what, remedy);
        Some(Finding { severity, ..paused })
    }

    /// It stays until the next update, because the service does not run what was deployed last.
    pub(super) fn rolled_back_update(self) -> Option<Finding> {
        let status = self.service.update_status.as_ref().filter(|status| status.is_rollback())?;
        let reason = why_update_failed(status)?;
        let (severity, what) = match status.in_progress() {
            true => (Severity::Warning, format!("the update is being rolled back: {reason}")),
            false => (Severity::Notice, format!("the update was rolled back: {reason}")),
        };
        let remedy = format!(
            "see `shoal service logs {}`, correct the cause and update the service again",
            self.service.name()
        );
        let found = self.finding(Fault::UpdateRolledBack, Some(since(status)), what, remedy);
        Some(Finding { severity, ..found })
    }

    /// It stays until the next update, too.
    pub(super) fn unverified_update(self) -> Option<Finding> {
        let status = self.service.update_status.as_ref();
        let status = status.filter(|status| status.failure.is_none() && !status.is_rollback())?;
        let verdict = status.verification.as_ref()?;
        let (name, figures) = (self.service.name(), &verdict.figures);
        let (severity, what, remedy) = if verdict.is_worse {
            let what = format!("the update continued although the new tasks were worse: {figures}");
            (Severity::Warning, what, format!("to roll back: `shoal service rollback {name}`"))
        } else if status.completed.is_some() && verdict.passed == 0 && verdict.undecided > 0 {
            let remedy = concat!(
                "each step needs requests through a proxy, or a worker's connection: cause some \
                 during an update, or raise ",
                name!(VERIFY_WAIT)
            );
            (Severity::Notice, format!("the update was not verified: {figures}"), remedy.to_owned())
        } else {
            return None;
        };
        let found = self.finding(Fault::UpdateUnverified, Some(status.began), what, remedy);
        Some(Finding { severity, ..found })
    }
}

fn since(status: &UpdateStatus) -> Timestamp {
    status.failure.as_ref().map_or(status.began, |failure| failure.ended)
}

/// The failure that has paused the update or rolled it back.
pub(crate) fn why_update_failed(status: &UpdateStatus) -> Option<String> {
    let failure = status.failure.as_ref()?;
    Some(match failure.task.as_str() {
        "" => format!("the new tasks were worse: {}", failure.err),
        task => format!("task {task} failed: {}", why_ended(&failure.err)),
    })
}
