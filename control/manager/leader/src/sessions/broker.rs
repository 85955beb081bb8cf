//! Passes the logs of tasks from their nodes to readers.
//!
//! Each reader has a tokio task ([`reader`]) that requests logs from nodes. A feed is what one node
//! has to deliver to one reader. The node delivers it by calling `PublishLogs`, and the feed is
//! complete when that call ends. Each feed is a separate stream with a small window, so a reader
//! that pauses blocks only its own feeds.

mod reader;

pub(crate) use reader::LogStream;

use crate::sessions::Sessions;
use parking_lot::{Mutex, MutexGuard};
use shoal_model::{LogLine, Timestamp};
use shoal_rpc::{LogAck, LogBatch};
use shoal_store::Store;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Status, Streaming};

/// Maximum number of readers.
const MAX_READERS: usize = 1_000;

/// Number of a node's messages that wait for a slow reader. When it is reached, the node stops
/// sending.
const QUEUE: usize = 1;

/// What one node has to deliver to one reader.
struct Feed {
    node: String,
    tasks: BTreeSet<String>,
    lines: mpsc::Sender<Vec<LogLine>>,
    /// Set when the node has delivered everything. If the channel is closed and this is not set,
    /// the node was lost.
    complete: Arc<AtomicBool>,
}

/// Connects the nodes' feeds with the readers, during one term.
pub(crate) struct LogBroker {
    store: Store,
    sessions: Arc<Sessions>,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// Feeds that the nodes have not started to deliver, by id.
    feeds: Mutex<BTreeMap<String, Feed>>,
    readers: Arc<Semaphore>,
}

impl LogBroker {
    /// The readers' tasks are spawned on `tasks` and end with `stop`.
    pub(crate) fn new(
        store: Store,
        sessions: Arc<Sessions>,
        stop: CancellationToken,
        tasks: TaskTracker,
    ) -> LogBroker {
        let (feeds, readers) = (Mutex::default(), Arc::new(Semaphore::new(MAX_READERS)));
        LogBroker { store, sessions, stop, tasks, feeds, readers }
    }

    fn feeds(&self) -> MutexGuard<'_, BTreeMap<String, Feed>> {
        self.feeds.lock()
    }

    /// Passes a node's lines to the reader until the node's call ends.
    pub(crate) async fn publish(
        &self,
        node: &str,
        mut batches: Streaming<LogBatch>,
    ) -> Result<LogAck, Status> {
        let Some(mut batch) = batches.message().await? else { return Ok(LogAck {}) };
        let id = batch.subscription.clone();
        let feed = {
            let mut feeds = self.feeds();
            let own = feeds.get(&id).is_some_and(|feed| feed.node == node);
            own.then(|| feeds.remove(&id)).flatten()
        };
        let feed = feed
            .ok_or_else(|| Status::not_found(format!("no log subscription {id} of this node")))?;
        loop {
            if batch.subscription != id {
                return Err(Status::invalid_argument("one call delivers to one subscription"));
            }
            let lines = feed.check_lines(batch)?;
            if !lines.is_empty() && feed.lines.send(lines).await.is_err() {
                return Ok(LogAck {}); // the reader has disconnected
            }
            match batches.message().await? {
                Some(next) => batch = next,
                None => break,
            }
        }
        feed.complete.store(true, Ordering::Release);
        Ok(LogAck {})
    }
}

impl Feed {
    /// Returns the lines of a message. Refuses lines of tasks that were not requested.
    fn check_lines(&self, batch: LogBatch) -> Result<Vec<LogLine>, Status> {
        let line = |line: shoal_rpc::LogLine| match self.tasks.contains(&line.task_id) {
            true => Ok(LogLine {
                task_id: line.task_id,
                node_id: self.node.clone(),
                stderr: line.stderr,
                time: Timestamp(line.time),
                line: line.line,
                attributes: line.attributes,
            }),
            false => {
                let text = format!("logs of task {} were not requested", line.task_id);
                Err(Status::permission_denied(text))
            }
        };
        batch.lines.into_iter().map(line).collect()
    }
}
