//! Serves log subscriptions of the manager with the logs of this node's tasks.
use crate::{container::task_of, runner::RunnerContext};
use futures_util::{FutureExt, StreamExt};
use shoal_containers::{ContainerInfo, ContainerState, LogEntry, LogOptions, Stream};
use shoal_rpc::{LogBatch, LogLine, LogSubscription, dispatcher_client::DispatcherClient};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Maximum number of batches that wait to be sent. If the manager is slow, the readers wait.
const MAX_QUEUED_BATCHES: usize = 4;

/// Bytes of lines after which a batch is sent, even if more lines are ready.
const MAX_BATCH_BYTES: usize = 32 << 10;

/// Size of a line without its text, bytes.
const LINE_OVERHEAD: usize = 48;

/// How often to check whether a container was started.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sends what `subscription` requests, until its logs end or the future is dropped.
pub(crate) async fn publish(
    context: Arc<RunnerContext>,
    channel: Channel,
    subscription: LogSubscription,
) {
    let (tx, rx) = mpsc::channel(MAX_QUEUED_BATCHES);
    let first = LogBatch { subscription: subscription.id.clone(), lines: Vec::new() };
    let readers = async {
        let _ = tx.send(first).await;
        let readers = subscription
            .tasks
            .iter()
            .map(|task| read(Arc::clone(&context), task.clone(), subscription.clone(), tx.clone()));
        futures_util::future::join_all(readers).await;
        drop(tx);
    };
    let mut client = DispatcherClient::new(channel);
    let mut publishing = pin!(client.publish_logs(ReceiverStream::new(rx)));
    let sent = tokio::select! {
        // The manager has ended the subscription, perhaps before there was a line.
        sent = publishing.as_mut() => sent,
        () = readers => publishing.await,
    };
    if let Err(status) = sent {
        tracing::debug!(%status, "a log subscription ended");
    }
}

async fn read(
    context: Arc<RunnerContext>,
    task: String,
    subscription: LogSubscription,
    tx: mpsc::Sender<LogBatch>,
) {
    let Some(mut container) = container_of(&context, &task) else { return };
    // The log of a container that was never started would end at once.
    while subscription.follow && container.state == ContainerState::Created {
        tokio::select! {
            () = tx.closed() => return,
            () = sleep(POLL_INTERVAL) => {}
        }
        let Some(now) = container_of(&context, &task) else { return };
        container = now;
    }
    let options = LogOptions {
        stdout: subscription.stdout,
        stderr: subscription.stderr,
        follow: subscription.follow,
        tail: usize::try_from(subscription.tail).ok(),
        since: (subscription.since > 0).then(|| time(subscription.since)),
        until: None,
    };
    let mut entries = match context.runtime.logs(&container.id, options) {
        Ok(entries) => Box::pin(entries.fuse()),
        Err(error) => return tracing::warn!(task, %error, "a log cannot be read"),
    };
    while let Some(first) = entries.next().await {
        // A batch takes all lines that are ready and does not wait for more.
        let (mut lines, mut size, mut next) = (Vec::new(), 0, Some(first));
        while let Some(Ok(entry)) = next {
            let attributes = entry.attributes.iter().map(|(key, value)| key.len() + value.len());
            size += entry.line.len() + attributes.sum::<usize>() + LINE_OVERHEAD;
            lines.push(line(&task, entry));
            next = match size < MAX_BATCH_BYTES {
                true => entries.next().now_or_never().flatten(),
                false => None,
            };
        }
        if let Some(Err(error)) = next {
            tracing::warn!(task, %error, "a log cannot be read to its end");
        }
        let batch = LogBatch { subscription: subscription.id.clone(), lines };
        if tx.send(batch).await.is_err() {
            return; // the manager has ended the subscription
        }
    }
}

fn line(task: &str, entry: LogEntry) -> LogLine {
    LogLine {
        task_id: task.to_owned(),
        stderr: entry.stream == Stream::Stderr,
        time: entry.time.timestamp_nanos_opt().unwrap_or(0),
        line: entry.line.into(),
        attributes: entry.attributes,
    }
}

fn container_of(context: &RunnerContext, task: &str) -> Option<ContainerInfo> {
    let all = context.runtime.list();
    all.into_iter().find(|c| task_of(c) == Some(task))
}

fn time(nanos: i64) -> chrono::DateTime<chrono::Utc> {
    chrono::DateTime::from_timestamp_nanos(nanos)
}
