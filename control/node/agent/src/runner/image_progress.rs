//! Puts the progress of a slow image transfer into the task's status.
use super::RunnerContext;
use shoal_common::Backoff;
use shoal_model::{AssignedTask, FETCHING_IMAGE, TaskState};
use std::{convert::Infallible, time::Duration};
use tokio::time::sleep;

/// Each report is a write to the managers' store, so a fast transfer has none and a long one has few.
const FIRST_REPORT: Duration = Duration::from_secs(5);
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(30);

impl RunnerContext {
    pub(super) async fn report_image_progress(&self, assigned: &AssignedTask) -> Infallible {
        let mut interval = Backoff::new(FIRST_REPORT, MAX_REPORT_INTERVAL);
        let task = &assigned.task.id;
        loop {
            sleep(interval.advance()).await;
            if let Some(transferred) = self.images.progress(assigned) {
                let message = format!("{FETCHING_IMAGE}{transferred}");
                self.report(task, TaskState::Preparing, &message, None, None);
            }
        }
    }

    /// The task may continue to wait for something else.
    pub(super) fn end_image_progress(&self, task: &str) {
        if self.reports.get(task).is_some_and(|status| status.message.starts_with(FETCHING_IMAGE)) {
            self.report(task, TaskState::Preparing, "preparing", None, None);
        }
    }
}
