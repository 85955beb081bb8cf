//! Task statuses for the manager. A task's latest one is sent at least once, and again in each new session.
use parking_lot::Mutex;
use shoal_model::{TaskState, TaskStatus, checks::Readiness};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Notify;

/// Maximum number of statuses in one message. The others follow in the next.
const MAX_PER_MESSAGE: usize = 500;

/// Statuses of this node's tasks. Bounded by the number of assigned tasks.
#[derive(Debug, Default)]
pub struct Reports {
    inner: Mutex<Inner>,
    changed: Notify,
    heartbeat_wanted: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    statuses: BTreeMap<String, TaskStatus>,
    unsent: BTreeSet<String>,
}

impl Reports {
    /// Sets a task's status and queues it for sending. Ignores a status with an earlier state than
    /// the present one.
    pub fn report(&self, task: &str, status: TaskStatus) {
        let mut inner = self.lock();
        if inner.statuses.get(task).is_some_and(|s| s.state > status.state) {
            return;
        }
        tracing::info!(task, state = status.state.as_str(), err = status.err, "task");
        inner.statuses.insert(task.to_owned(), status);
        inner.unsent.insert(task.to_owned());
        drop(inner);
        self.changed.notify_one();
    }

    /// Queues the status of a running task again if its readiness has changed.
    pub(crate) fn set_readiness(&self, task: &str, readiness: Option<Readiness>) {
        let mut inner = self.lock();
        let running = inner.statuses.get_mut(task).filter(|own| own.state == TaskState::Running);
        let Some(container) = running.and_then(|status| status.container.as_mut()) else { return };
        if std::mem::replace(&mut container.readiness, readiness) != readiness {
            inner.unsent.insert(task.to_owned());
            drop(inner);
            self.changed.notify_one();
        }
    }

    /// The anonymous volumes that a task's last status lists as written.
    pub(crate) fn written_volumes(&self, task: &str) -> Vec<String> {
        let container = self.get(task).and_then(|status| status.container);
        container.map(|container| container.written_volumes).unwrap_or_default()
    }

    /// Queues the status of a task again if these differ.
    pub(crate) fn set_written_volumes(&self, task: &str, names: Vec<String>) {
        let Some(mut status) = self.get(task) else { return };
        if let Some(container) = &mut status.container
            && container.written_volumes != names
        {
            container.written_volumes = names;
            self.report(task, status);
        }
    }

    /// Queues the status that a task had before the daemon restarted, unless it has one already.
    pub(crate) fn resume(&self, task: &str, status: &TaskStatus) {
        let mut inner = self.lock();
        if inner.statuses.contains_key(task) {
            return;
        }
        inner.statuses.insert(task.to_owned(), status.clone());
        inner.unsent.insert(task.to_owned());
        drop(inner);
        self.changed.notify_one();
    }

    /// The last status of a task.
    pub fn get(&self, task: &str) -> Option<TaskStatus> {
        self.lock().statuses.get(task).cloned()
    }

    /// Drops the status of a task that is not assigned.
    pub fn forget(&self, task: &str) {
        let mut inner = self.lock();
        inner.statuses.remove(task);
        inner.unsent.remove(task);
    }

    /// Makes the session send a heartbeat now, to which the manager responds.
    pub(crate) fn request_heartbeat(&self) {
        self.heartbeat_wanted.notify_one();
    }

    pub(crate) async fn heartbeat_requested(&self) {
        self.heartbeat_wanted.notified().await;
    }

    /// Queues all statuses again, for a new session.
    pub(crate) fn resend(&self) {
        let mut inner = self.lock();
        inner.unsent = inner.statuses.keys().cloned().collect();
        drop(inner);
        self.changed.notify_one();
    }

    /// Waits for statuses to send and takes as many as one message holds.
    pub(crate) async fn take(&self) -> Vec<(String, TaskStatus)> {
        loop {
            let taken = {
                let mut inner = self.lock();
                let mut unsent = std::mem::take(&mut inner.unsent);
                if unsent.len() > MAX_PER_MESSAGE {
                    let rest = unsent.iter().nth(MAX_PER_MESSAGE).cloned().unwrap_or_default();
                    inner.unsent = unsent.split_off(&rest);
                }
                let known = unsent.into_iter().filter_map(|task| {
                    let status = inner.statuses.get(&task)?.clone();
                    Some((task, status))
                });
                known.collect::<Vec<_>>()
            };
            if !taken.is_empty() {
                return taken;
            }
            self.changed.notified().await;
        }
    }

    /// Number of tasks by state, for metrics.
    pub(crate) fn by_state(&self) -> BTreeMap<TaskState, u64> {
        let mut counts = BTreeMap::new();
        for status in self.lock().statuses.values() {
            *counts.entry(status.state).or_default() += 1;
        }
        counts
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::Timestamp;

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus {
            state,
            since: Timestamp(1),
            message: String::new(),
            err: String::new(),
            cause: None,
            container: None,
        }
    }

    #[tokio::test]
    async fn a_state_never_goes_back_and_is_sent_again_to_a_new_session() {
        let reports = Reports::default();
        reports.report("t", status(TaskState::Running));
        reports.report("t", status(TaskState::Preparing));
        let sent = reports.take().await;
        assert_eq!(sent.len(), 1);
        assert_eq!(sent[0].1.state, TaskState::Running);
        reports.resend();
        assert_eq!(reports.take().await, sent);
        reports.forget("t");
        assert_eq!(reports.get("t"), None);
    }

    #[tokio::test]
    async fn the_end_of_a_task_is_sent_again_after_a_restart() {
        let reports = Reports::default();
        reports.resume("t", &status(TaskState::Shutdown));
        reports.resume("t", &status(TaskState::Failed));
        let sent = reports.take().await;
        assert_eq!(sent, [("t".to_owned(), status(TaskState::Shutdown))]);
    }

    #[tokio::test]
    async fn many_reports_go_in_messages_of_bounded_size() {
        let reports = Reports::default();
        let all = MAX_PER_MESSAGE + 7;
        (0..all).for_each(|n| reports.report(&format!("t{n:04}"), status(TaskState::Ready)));
        let (first, second) = (reports.take().await, reports.take().await);
        assert_eq!((first.len(), second.len()), (MAX_PER_MESSAGE, 7));
        assert_ne!(first.last(), second.first());
    }
}
