//! Progress of work on images, line by line in Docker's form.
use crate::error::{Answer, ApiError};
use axum::{
    body::{Body, Bytes},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use shoal_common::{DECIMAL_UNITS, scaled_size, spawn};
use shoal_registry::Step;
use std::convert::Infallible;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// Progress lines that may be queued for a client. Further ones are dropped.
const QUEUE: usize = 1_024;
/// Width of a progress bar (Docker's).
const BAR: usize = 50;

/// Receives the progress of some work.
pub(super) struct Reporter(mpsc::Sender<Bytes>);

impl Reporter {
    /// Queues a line. If the client does not read, lines are dropped and the work continues.
    pub(super) fn report(&self, step: Step) {
        drop(self.0.try_send(line(&step)));
    }

    /// Queues a line that must not be lost. Waits while the client does not read.
    pub(super) async fn send(&self, line: &Value) {
        drop(self.0.send(text(std::slice::from_ref(line))).await);
    }

    /// Sends the head of the response before there is a line.
    pub(super) async fn begin(&self) {
        drop(self.0.send(Bytes::new()).await);
    }
}

/// Starts work, and streams its progress to the client. The work returns the last lines. It ends
/// when the client disconnects. An error before the first line becomes the status of the response,
/// a later one the last line.
pub(super) async fn stream<W>(work: impl FnOnce(Reporter) -> W) -> Answer
where
    W: Future<Output = Result<Vec<Value>, ApiError>> + Send + 'static,
{
    let (sender, mut queue) = mpsc::channel(QUEUE);
    let work = AbortOnDropHandle::new(spawn(work(Reporter(sender))));
    let Some(first) = queue.recv().await else { return Ok(lines(&work.await??)) };
    let rest = stream::unfold((queue, Some(work)), async |(mut queue, mut work)| {
        if let Some(line) = queue.recv().await {
            return Some((line, (queue, work)));
        }
        let last = match work.take()?.await {
            Ok(Ok(last)) => text(&last),
            Ok(Err(e)) => text(&[failure(&e)]),
            Err(e) => text(&[failure(&e.into())]),
        };
        (!last.is_empty()).then_some((last, (queue, work)))
    });
    let body = stream::once(async { first }).chain(rest).map(Ok::<Bytes, Infallible>);
    Ok(json_lines(Body::from_stream(body)))
}

/// A response of finished lines.
pub(super) fn lines(lines: &[Value]) -> Response {
    json_lines(text(lines))
}

fn json_lines(body: impl IntoResponse) -> Response {
    (StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

fn text(lines: &[Value]) -> Bytes {
    lines.iter().map(|line| format!("{line}\r\n")).collect::<String>().into()
}

/// The message with which a response ends whose work has failed.
pub(super) fn failure(error: &ApiError) -> Value {
    let message = shoal_common::shortened(&error.message);
    json!({ "errorDetail": { "message": message }, "error": message })
}

fn line(step: &Step) -> Bytes {
    let mut line = json!({ "status": step.status });
    if let Some(id) = &step.id {
        line["id"] = id.as_str().into();
    }
    if step.layer {
        line["progressDetail"] = json!({});
    }
    if let Some((done, all)) = step.amount {
        line["progressDetail"] = json!({ "current": done, "total": all });
        line["progress"] = bar(done, all).into();
    }
    text(&[line])
}

fn bar(done: u64, all: u64) -> String {
    let part = done.min(all) as f64 / all.max(1) as f64;
    let full = (part * BAR as f64) as usize;
    let (full, head) = if full < BAR { (full, ">") } else { (BAR, "") };
    let free = BAR - full - head.len();
    format!("[{}{head}{}]  {:>8}/{}", "=".repeat(full), " ".repeat(free), size(done), size(all))
}

/// Four significant digits and a decimal unit.
fn size(bytes: u64) -> String {
    scaled_size(i64::try_from(bytes).unwrap_or(i64::MAX), 1000.0, DECIMAL_UNITS, 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_docker_s() {
        let step = |id: Option<&str>, status: &str, layer, amount| Step {
            id: id.map(str::to_owned),
            status: status.to_owned(),
            layer,
            amount,
            downloaded: None,
        };
        let text = |step| String::from_utf8(line(&step).to_vec()).unwrap();
        assert_eq!(text(step(None, "Digest: x", false, None)), "{\"status\":\"Digest: x\"}\r\n");
        let half = text(step(Some("abc"), "Downloading", true, Some((5_000_000, 10_000_000))));
        assert!(
            half.contains(r#""progressDetail":{"current":5000000,"total":10000000}"#),
            "{half}"
        );
        let bar = format!("[{}>{}]       5MB/10MB", "=".repeat(25), " ".repeat(24));
        assert!(half.contains(&bar), "{half}");
        assert_eq!((size(999), size(1_234_567)), ("999B".to_owned(), "1.235MB".to_owned()));
    }
}
