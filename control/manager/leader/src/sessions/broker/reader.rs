//! One reader of logs. It requests the logs of tasks from their nodes, and records how much of each
//! log has arrived.
//!
//! The reader's tokio task ends when the reader disconnects, when all requested lines have arrived,
//! or with the leader's term. A reader that follows a service also gets the logs of tasks that are
//! created later, on any node. If a node was away and returns, its logs continue where they
//! stopped. Such a request never ends by itself, as in SwarmKit.
use super::{Feed, LogBroker, QUEUE};
use crate::error::{refuse, unavailable};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use shoal_common::boxed;
use shoal_identity::id;
use shoal_model::{
    ControlError, ErrorKind, LogLine, LogOptions, LogSelector, NodeState, State, Task, TaskState,
    Timestamp,
};
use shoal_rpc::{LogSubscription, LogUnsubscription, manager_message::Kind};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval},
};
use tokio_stream::wrappers::ReceiverStream;

/// Lines in batches, as they arrive. An error is the last item.
pub(crate) type LogStream = BoxStream<'static, Result<Vec<LogLine>, ControlError>>;

/// Maximum number of tasks of one reader.
const MAX_TASKS: usize = 10_000;

/// Timeout for a node's first message after a request.
const FEED_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which new tasks are looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An event of a feed.
enum Delivery {
    Lines(Vec<LogLine>),
    /// The feed with this id has ended; `false` if the node was lost before it had delivered
    /// everything.
    End(String, bool),
}

/// A feed that has not ended.
struct OpenFeed {
    node: String,
    tasks: BTreeSet<String>,
    requested: Instant,
}

/// How much of a task's log has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The node is delivering it. Time of the last line.
    Open(Option<Timestamp>),
    /// The node was lost before the end. Time of the last line.
    Lost(Option<Timestamp>),
    Complete,
}

struct Reader {
    broker: Arc<LogBroker>,
    selector: LogSelector,
    options: LogOptions,
    lines: mpsc::Sender<Vec<LogLine>>,
    deliveries: SelectAll<BoxStream<'static, Delivery>>,
    open: BTreeMap<String, OpenFeed>,
    tasks: BTreeMap<String, Progress>,
    /// Tasks that had started when the reader connected. The option `tail` applies only to their
    /// logs.
    earlier: BTreeSet<String>,
    /// Why lines are missing.
    missing: BTreeSet<String>,
    _permit: OwnedSemaphorePermit,
}

impl LogBroker {
    /// Lines of tasks' logs.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        selector: LogSelector,
        options: LogOptions,
    ) -> Result<LogStream, ControlError> {
        let count = match &selector {
            LogSelector::Tasks(tasks) => tasks.len(),
            LogSelector::Service(_) => 0,
        };
        if count > MAX_TASKS {
            let text = format!("logs of {count} tasks were requested; the limit is {MAX_TASKS}");
            return Err(ControlError::new(ErrorKind::InvalidArgument, text));
        }
        let permit = self.readers.clone().try_acquire_owned();
        let text = "too many log streams are open; close some and try again";
        let permit = permit.map_err(|_| unavailable(text))?;
        let (lines, received) = mpsc::channel(QUEUE);
        let (end, ended) = oneshot::channel();
        let mut reader = Reader {
            broker: self.clone(),
            selector,
            options,
            lines,
            deliveries: SelectAll::new(),
            open: BTreeMap::new(),
            tasks: BTreeMap::new(),
            earlier: BTreeSet::new(),
            missing: BTreeSet::new(),
            _permit: permit,
        };
        self.tasks.spawn(boxed(async move {
            let error = reader.run().await.err();
            reader.close();
            let _ = end.send(error); // the reader may have disconnected
        }));
        // The error does not go through the queue, which may be full because the reader pauses.
        let end = stream::once(async { ended.await.ok().flatten() });
        let end = end.filter_map(|error| ready(error.map(Err)));
        Ok(ReceiverStream::new(received).map(Ok).chain(end).boxed())
    }
}

impl Reader {
    async fn run(&mut self) -> Result<(), ControlError> {
        let stop = self.broker.stop.clone();
        let lines = self.lines.clone();
        let stopped = || unavailable("the swarm's leader has changed: ask for the logs again");
        let mut versions = self.broker.store.watch();
        self.earlier = self.broker.store.read(|state| self.started(state));
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut first = true;
        loop {
            tokio::select! {
                () = stop.cancelled() => return Err(stopped()),
                () = lines.closed() => return Ok(()),
                _ = ticks.tick() => {
                    self.expire_feeds();
                    let changed = versions.has_changed().unwrap_or(false);
                    if first || self.options.follow && (changed || self.has_lost()) {
                        versions.mark_unchanged();
                        self.request_logs();
                        first = false;
                    }
                }
                Some(delivery) = self.deliveries.next() => match delivery {
                    Delivery::Lines(batch) => {
                        self.record_progress(&batch);
                        tokio::select! {
                            () = stop.cancelled() => return Err(stopped()),
                            sent = lines.send(batch) => if sent.is_err() { return Ok(()) },
                        }
                    }
                    Delivery::End(feed, complete) => self.end_feed(&feed, complete),
                },
            }
            if !first && self.deliveries.is_empty() && self.is_complete() {
                return self.result();
            }
        }
    }

    /// Whether no more lines can arrive once all feeds have ended.
    fn is_complete(&self) -> bool {
        let LogSelector::Tasks(tasks) = &self.selector else { return !self.options.follow };
        let complete = |task| matches!(self.tasks.get(task), Some(Progress::Complete));
        !self.options.follow || tasks.iter().all(complete)
    }

    /// An error with Docker's text if lines are missing.
    fn result(&self) -> Result<(), ControlError> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let reasons = self.missing.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let text = "warning: incomplete log stream. some logs could not be retrieved for the following reasons";
        Err(refuse(ErrorKind::Unknown, format!("{text}: {reasons}")))
    }

    /// The selected tasks that have a log.
    fn started(&self, state: &State) -> BTreeSet<String> {
        let started = |t: &&Task| t.node_id.is_some() && t.status.state >= TaskState::Starting;
        match &self.selector {
            LogSelector::Service(id) => {
                state.tasks_of_service(id).filter(started).map(|t| t.id.clone()).collect()
            }
            LogSelector::Tasks(ids) => {
                let has_log = |id: &&String| state.tasks.get(id).is_some_and(|t| started(&t));
                ids.iter().filter(has_log).cloned().collect()
            }
        }
    }

    fn has_lost(&self) -> bool {
        self.tasks.values().any(|progress| matches!(progress, Progress::Lost(_)))
    }

    /// Requests the logs of tasks that were not requested yet, or whose nodes were lost.
    fn request_logs(&mut self) {
        // There is one request for all tasks of a node whose logs begin at the same line.
        let mut requests: BTreeMap<(String, Option<u64>, Option<Timestamp>), BTreeSet<String>> =
            BTreeMap::new();
        let mut down = BTreeSet::new();
        let store = self.broker.store.clone();
        store.read(|state| {
            let exists = |id: &String| state.tasks.contains_key(id);
            self.tasks.retain(|id, p| *p != Progress::Complete || exists(id));
            if let LogSelector::Tasks(ids) = &self.selector {
                let removed = ids.iter().filter(|id| !exists(id));
                self.tasks.extend(removed.map(|id| (id.clone(), Progress::Complete)));
                let waits = |id: &&String| {
                    !self.options.follow
                        && state.tasks.get(id).is_some_and(|task| task.node_id.is_none())
                };
                let waiting = ids.iter().filter(waits);
                let text = |id| format!("task {id} has not been scheduled");
                self.missing.extend(waiting.map(text));
            }
            for id in self.started(state) {
                let (tail, since) = match self.tasks.get(&id) {
                    None | Some(Progress::Lost(None)) => {
                        let tail = self.options.tail.filter(|_| self.earlier.contains(&id));
                        (tail, self.options.since)
                    }
                    Some(Progress::Lost(Some(last))) => (None, Some(Timestamp(last.0 + 1))),
                    Some(Progress::Open(_) | Progress::Complete) => continue,
                };
                let node = state.tasks.get(&id).and_then(|t| t.node_id.clone());
                let Some(node) = node else { continue };
                if state.nodes.get(&node).is_none_or(|n| n.status.state == NodeState::Down) {
                    down.insert(node.clone());
                }
                requests.entry((node, tail, since)).or_default().insert(id);
            }
        });
        for ((node, tail, since), tasks) in requests {
            if self.tasks.len() + tasks.len() > MAX_TASKS {
                self.missing.insert(format!("it has more than {MAX_TASKS} tasks"));
                break;
            }
            let available = !down.contains(&node) && self.open_feed(&node, &tasks, tail, since);
            if !available {
                self.mark_lost(&tasks, format!("node {node} is not available"));
            }
        }
    }

    /// Requests logs from a node. Returns `false` if the node cannot be reached.
    fn open_feed(
        &mut self,
        node: &str,
        tasks: &BTreeSet<String>,
        tail: Option<u64>,
        since: Option<Timestamp>,
    ) -> bool {
        let Some(session) = self.broker.sessions.get(node) else { return false };
        let id = id::new();
        let message = LogSubscription {
            id: id.clone(),
            tasks: tasks.iter().cloned().collect(),
            follow: self.options.follow,
            stdout: self.options.stdout,
            stderr: self.options.stderr,
            tail: tail.map_or(-1, |n| i64::try_from(n).unwrap_or(i64::MAX)),
            since: since.map_or(0, |t| t.0),
        };
        let (lines, received) = mpsc::channel(QUEUE);
        let complete = Arc::new(AtomicBool::new(false));
        let feed =
            Feed { node: node.to_owned(), tasks: tasks.clone(), lines, complete: complete.clone() };
        self.broker.feeds().insert(id.clone(), feed);
        if !session.send(Kind::Subscribe(message)) {
            self.broker.feeds().remove(&id);
            return false;
        }
        for task in tasks {
            let last = match self.tasks.get(task) {
                Some(Progress::Open(last) | Progress::Lost(last)) => *last,
                _ => None,
            };
            self.tasks.insert(task.clone(), Progress::Open(last));
        }
        let (node, requested) = (node.to_owned(), Instant::now());
        self.open.insert(id.clone(), OpenFeed { node, tasks: tasks.clone(), requested });
        let end = async move { Delivery::End(id, complete.load(Ordering::Acquire)) };
        let lines = ReceiverStream::new(received).map(Delivery::Lines);
        self.deliveries.push(lines.chain(stream::once(end)).boxed());
        true
    }

    /// Records the last line of each task, where its log has to continue if the node is lost.
    fn record_progress(&mut self, batch: &[LogLine]) {
        if !self.options.follow {
            return;
        }
        for line in batch {
            if let Some(Progress::Open(last)) = self.tasks.get_mut(&line.task_id) {
                *last = (*last).max(Some(line.time));
            }
        }
    }

    fn end_feed(&mut self, feed: &str, complete: bool) {
        let Some(OpenFeed { node, tasks, .. }) = self.open.remove(feed) else { return };
        if complete {
            self.tasks.extend(tasks.into_iter().map(|task| (task, Progress::Complete)));
        } else {
            self.mark_lost(&tasks, format!("node {node} disconnected unexpectedly"));
        }
    }

    /// Removes feeds that their nodes have not started in time. This closes the feeds' channels.
    fn expire_feeds(&mut self) {
        let late = self.open.iter().filter(|(_, open)| open.requested.elapsed() > FEED_TIMEOUT);
        let late: Vec<String> = late.map(|(id, _)| id.clone()).collect();
        let mut feeds = self.broker.feeds();
        late.iter().for_each(|id| drop(feeds.remove(id)));
    }

    /// Records that a node was lost. A reader that follows gets the rest of the lines when the node
    /// returns. Any other reader gets an error at the end.
    fn mark_lost(&mut self, tasks: &BTreeSet<String>, why: String) {
        for task in tasks {
            let last = match self.tasks.get(task) {
                Some(Progress::Open(last) | Progress::Lost(last)) => *last,
                _ => None,
            };
            let progress =
                if self.options.follow { Progress::Lost(last) } else { Progress::Complete };
            self.tasks.insert(task.clone(), progress);
        }
        if !self.options.follow {
            self.missing.insert(why);
        }
    }

    /// Stops all feeds at their nodes.
    fn close(&mut self) {
        for (id, open) in std::mem::take(&mut self.open) {
            self.broker.feeds().remove(&id);
            if let Some(session) = self.broker.sessions.get(&open.node) {
                session.send(Kind::Unsubscribe(LogUnsubscription { id }));
            }
        }
        self.deliveries.clear();
    }
}
