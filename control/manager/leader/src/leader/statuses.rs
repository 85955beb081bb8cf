//! Writes the task statuses that agents report into the state, many in one proposal.
use crate::{edit, error::log_failed_write, sessions::Sessions};
use shoal_decisions::{Report, accept};
use shoal_store::{Store, StoreError};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

/// Maximum number of reports that wait. When it is reached, the sessions stop reading from their
/// nodes.
const QUEUE: usize = 1_000;

/// Maximum number of reports in one proposal.
const BATCH: usize = 200;

/// After reports of so many nodes at once, the next ones are collected for [`PAUSE`]. The log has the whole
/// task for each state that is stored, and of those in one proposal only the last is.
const MANY_NODES: usize = 16;
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) type Sender = mpsc::Sender<Report>;
pub(crate) type Receiver = mpsc::Receiver<Report>;

pub(crate) fn channel() -> (Sender, Receiver) {
    mpsc::channel(QUEUE)
}

/// The task that writes the statuses.
#[derive(Clone)]
pub(crate) struct StatusWriter {
    pub(crate) store: Store,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) reports: Arc<Mutex<Receiver>>,
}

impl StatusWriter {
    /// Runs until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut reports = self.reports.lock().await;
        loop {
            // Reports that arrive during a proposal share the next one.
            let mut all = Vec::new();
            let received = stop.run_until_cancelled(reports.recv_many(&mut all, QUEUE)).await;
            if received.unwrap_or(0) == 0 {
                return;
            }
            let nodes = BTreeSet::from_iter(all.iter().map(|report| &report.node)).len();
            let pause =
                (nodes >= MANY_NODES && all.len() < QUEUE).then(|| tokio::time::sleep(PAUSE));
            self.write(all).await;
            if let Some(pause) = pause {
                stop.run_until_cancelled(pause).await;
            }
        }
    }

    /// Writes reports in proposals of [`BATCH`]. Of one that is too large, writes each half separately.
    async fn write(&self, mut all: Vec<Report>) {
        // This brings the reports of a task together, and keeps the order of each node's.
        all.sort_by(|a, b| a.node.cmp(&b.node));
        let mut rest: Vec<Vec<Report>> = all.chunks(BATCH).rev().map(<[Report]>::to_vec).collect();
        while let Some(mut batch) = rest.pop() {
            let written = edit::change(&self.store, |state| {
                let changes = accept(state, &batch);
                (!changes.is_empty()).then_some(changes)
            });
            match written.await {
                Ok(()) => {}
                Err(StoreError::TooLarge { .. }) if batch.len() > 1 => {
                    let second = batch.split_off(batch.len() / 2);
                    rest.push(second);
                    rest.push(batch);
                }
                Err(error) => {
                    log_failed_write(&error, "cannot store the task statuses that nodes reported");
                    // In their next session the nodes report all statuses again.
                    batch.iter().for_each(|report| self.sessions.close(&report.node));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::new_store;
    use shoal_model::{Change, Object, Task, TaskState, TaskStatus, Timestamp};

    /// Maximum length of each text in a status: longer ones are cut.
    const TEXT: usize = 4_096;

    fn status(state: TaskState, text: &str) -> TaskStatus {
        TaskStatus {
            state,
            since: Timestamp::default(),
            message: text.to_owned(),
            err: text.to_owned(),
            cause: None,
            container: None,
        }
    }

    fn task(id: &str) -> Task {
        let assigned = status(TaskState::Assigned, "");
        Task {
            slot: 1,
            node_id: Some("n".to_owned()),
            spec_version: 1,
            name: format!("web.1.{id}"),
            ..Task::new(id.to_owned(), "s".to_owned(), Arc::default(), assigned)
        }
    }

    #[tokio::test]
    async fn of_the_waiting_reports_of_a_task_only_the_last_is_stored() {
        let (_dir, store) = new_store().await;
        let ids = Vec::from_iter((0..BATCH).map(|number| format!("t{number}")));
        let new = ids.iter().map(|id| Task { node_id: Some(id.clone()), ..task(id) });
        let new = new.map(|task| Change::Put(Object::Task(task.into()))).collect();
        let before = store.propose(new).await.unwrap();
        let (sender, receiver) = channel();
        for state in [TaskState::Preparing, TaskState::Running] {
            for id in &ids {
                let report =
                    Report { node: id.clone(), task: id.clone(), status: status(state, "") };
                sender.try_send(report).unwrap();
            }
        }
        drop(sender);
        let reports = Arc::new(Mutex::new(receiver));
        let writer = StatusWriter { store: store.clone(), sessions: Arc::default(), reports };
        writer.run(CancellationToken::new()).await;
        store.read(|state| {
            assert!(state.tasks.values().all(|task| task.status.state == TaskState::Running));
            assert_eq!(state.touched_since(before).unwrap().count(), BATCH);
        });
    }

    #[tokio::test]
    async fn reports_that_are_too_large_together_are_written_in_two_halves() {
        let (_dir, store) = new_store().await;
        // The tasks alone fit into one proposal.
        let name = "x".repeat(shoal_store::MAX_PROPOSAL_BYTES / BATCH - TEXT);
        let large = |number| Task { name: name.clone(), ..task(&format!("t{number}")) };
        let tasks: Vec<Task> = (0..BATCH).map(large).collect();
        let reports = tasks.iter().map(|task| Report {
            node: "n".to_owned(),
            task: task.id.clone(),
            status: status(TaskState::Running, &"x".repeat(TEXT)),
        });
        let reports = reports.collect();
        let new = tasks.into_iter().map(|task| Change::Put(Object::Task(task.into()))).collect();
        let before = store.propose(new).await.unwrap();
        let writer = StatusWriter {
            store: store.clone(),
            sessions: Arc::default(),
            reports: Arc::new(Mutex::new(channel().1)),
        };
        writer.write(reports).await;
        store.read(|state| {
            assert!(state.tasks.values().all(|task| task.status.state == TaskState::Running));
            assert_eq!(state.version, before + 2);
        });
    }
}
