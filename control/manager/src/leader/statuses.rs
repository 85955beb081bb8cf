//! Writes the task statuses that agents report into the state, many in one proposal.
use crate::{edit, error::chain, sessions::Sessions};
use shoal_cores::{Report, accept};
use shoal_store::{Store, StoreError};
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

/// Maximum number of reports that wait. When it is reached, the sessions stop reading from their
/// nodes.
const QUEUE: usize = 1_000;

/// Maximum number of reports in one proposal.
const BATCH: usize = 200;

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
            let first = tokio::select! {
                () = stop.cancelled() => return,
                report = reports.recv() => report,
            };
            let Some(first) = first else { return };
            // Reports that arrive during a proposal share the next one. No report is delayed to
            // wait for others.
            let mut batch = vec![first];
            while batch.len() < BATCH
                && let Ok(report) = reports.try_recv()
            {
                batch.push(report);
            }
            self.write(batch).await;
        }
    }

    /// Writes reports in one proposal. If they are too large for one, writes each half separately.
    async fn write(&self, batch: Vec<Report>) {
        let mut rest = vec![batch];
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
                    tracing::error!(
                        error = %chain(&error),
                        "cannot store the task statuses that nodes reported"
                    );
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
    use shoal_model::{
        Change, MadeBy, Meta, Object, Task, TaskState, TaskStatus, TaskTimes, Timestamp,
    };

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
        Task {
            id: id.to_owned(),
            meta: Meta::default(),
            service_id: "s".to_owned(),
            slot: 1,
            node_id: Some("n".to_owned()),
            spec: Arc::default(),
            spec_version: 1,
            name: format!("web.1.{id}"),
            desired: TaskState::Running,
            not_before: Timestamp::default(),
            status: status(TaskState::Assigned, ""),
            networks: vec![],
            made_by: MadeBy::Scale,
            restarts: 0,
            expectation: None,
            job_iteration: None,
            times: TaskTimes::default(),
            assigned_generic_resources: vec![],
            host_ports: vec![],
            host_addresses: None,
        }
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
