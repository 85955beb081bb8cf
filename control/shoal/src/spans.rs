//! Sends the proxies' spans to a collector of OpenTelemetry, by OTLP over HTTP.
//!
//! One tokio task sends one batch at a time, and ends when the queue is dropped. Nothing waits for it: spans
//! that find the queue full, and batches that the collector does not take, are counted and given up.
mod collector;
mod messages;
#[cfg(test)]
mod tests;

use anyhow::{Result, bail};
use prost::Message as _;
use reqwest::{Client, StatusCode, header::CONTENT_TYPE};
use shoal_common::spawn;
use shoal_routes::Span;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::mpsc, time::sleep};

pub(crate) use collector::{Collector, endpoint};

/// Spans that wait for the collector. Further ones are dropped.
const MAX_QUEUED: usize = 8_192;
/// Spans of one request, as with OpenTelemetry's own exporters.
const MAX_BATCH: usize = 512;
/// Time for a batch that is not full to grow.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// Bytes of the collector's answer that are read.
const MAX_ANSWER: usize = 64 << 10;

/// Where spans are handed in.
pub(crate) struct SpanQueue {
    queue: mpsc::Sender<Span>,
    pub(crate) counts: Arc<SpanCounts>,
}

/// What has become of the spans.
#[derive(Default)]
pub(crate) struct SpanCounts {
    sent: AtomicU64,
    failed: AtomicU64,
    dropped: AtomicU64,
}

impl SpanCounts {
    pub(crate) fn by_outcome(&self) -> [(&'static str, u64); 3] {
        let all = [("sent", &self.sent), ("failed", &self.failed), ("dropped", &self.dropped)];
        all.map(|(outcome, count)| (outcome, count.load(Relaxed)))
    }
}

impl SpanQueue {
    /// Starts to send to this collector.
    pub(crate) fn start(collector: Collector, hostname: &str) -> Result<SpanQueue> {
        let (client, counts) = (collector.client()?, Arc::<SpanCounts>::default());
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        tracing::info!(collector = collector.origin(), "spans of requests are sent");
        let hostname = hostname.to_owned();
        spawn(Exporter { client, collector, hostname, counts: counts.clone() }.run(queued));
        Ok(SpanQueue { queue, counts })
    }

    pub(crate) fn offer(&self, spans: &[Span]) {
        for span in spans {
            match self.queue.try_reserve() {
                Ok(place) => place.send(span.clone()),
                Err(_) => drop(self.counts.dropped.fetch_add(1, Relaxed)),
            }
        }
    }
}

struct Exporter {
    client: Client,
    collector: Collector,
    hostname: String,
    counts: Arc<SpanCounts>,
}

impl Exporter {
    async fn run(self, mut queued: mpsc::Receiver<Span>) {
        let mut last_error = None;
        while let Some(first) = queued.recv().await {
            if queued.len() + 1 < MAX_BATCH {
                sleep(BATCH_DELAY).await;
            }
            let further = std::iter::from_fn(|| queued.try_recv().ok());
            let batch: Vec<Span> = std::iter::once(first).chain(further).take(MAX_BATCH).collect();
            let all = batch.len() as u64;
            let (failed, error) = match self.send(&batch).await {
                Ok(0) => (0, None),
                Ok(rejected) => {
                    (rejected.min(all), Some("the collector rejected some spans".to_owned()))
                }
                Err(error) => (all, Some(format!("{error:#}"))),
            };
            self.counts.sent.fetch_add(all - failed, Relaxed);
            self.counts.failed.fetch_add(failed, Relaxed);
            let collector = self.collector.origin();
            match &error {
                _ if error == last_error => {}
                Some(error) => {
                    tracing::warn!(collector, "spans do not reach the collector: {error}")
                }
                None => tracing::info!(collector, "spans reach the collector again"),
            }
            last_error = error;
        }
    }

    /// Returns the number of spans that the collector has rejected.
    async fn send(&self, batch: &[Span]) -> Result<u64> {
        let body = messages::export(batch, &self.collector.service_name, &self.hostname);
        let request = self.client.post(self.collector.url.clone());
        let request =
            request.header(CONTENT_TYPE, "application/x-protobuf").body(body.encode_to_vec());
        // The URL may have a key in it.
        let mut response = request.send().await.map_err(reqwest::Error::without_url)?;
        match response.status() {
            status if status.is_success() => {}
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                bail!("it responded with {status}; OTEL_EXPORTER_OTLP_HEADERS sets credentials")
            }
            status => bail!("it responded with {status}"),
        }
        let mut answer = Vec::new();
        while answer.len() < MAX_ANSWER
            && let Ok(Some(chunk)) = response.chunk().await
        {
            answer.extend_from_slice(&chunk);
        }
        Ok(messages::rejected(&answer))
    }
}
