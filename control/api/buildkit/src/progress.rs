//! The progress of a build, as a sequence of steps that the client displays.

use crate::{
    Error,
    messages::{StatusResponse, Timestamp, Vertex, VertexLog, VertexStatus, VertexWarning},
    steps::Line,
};
use sha2::{Digest, Sha256};
use std::time::SystemTime;
use tokio::sync::mpsc;

const STDOUT: i64 = 1;
const STDERR: i64 = 2;

/// Reports to the client. Its async methods wait while the client does not read.
pub struct Progress {
    /// The build's id. Bake shows all builds together, so their steps need different digests.
    build: String,
    updates: mpsc::Sender<StatusResponse>,
    /// Number of steps that have begun.
    count: u64,
    step: Option<Vertex>,
}

impl Progress {
    pub(crate) fn new(build: &str, updates: mpsc::Sender<StatusResponse>) -> Progress {
        Progress { build: build.to_owned(), updates, count: 0, step: None }
    }

    /// Ends the present step, and begins another.
    pub async fn begin(&mut self, name: String) {
        self.end(None).await;
        self.count += 1;
        let digest = Sha256::digest(format!("{} {}", self.build, self.count));
        let digest = format!("sha256:{}", hex::encode(digest));
        let step = Vertex { digest, name, started: now(), ..Vertex::default() };
        self.step = Some(step.clone());
        self.send(StatusResponse { vertexes: vec![step], ..StatusResponse::default() }).await;
    }

    pub(crate) async fn end(&mut self, error: Option<&Error>) {
        let Some(mut step) = self.step.take() else { return };
        step.completed = now();
        if let Some(error) = error {
            step.error = shoal_common::shortened(&error.to_string());
        }
        self.send(StatusResponse { vertexes: vec![step], ..StatusResponse::default() }).await;
    }

    /// Shows a line of the classic builder's output, which may begin a step.
    pub async fn output(&mut self, line: &str) {
        match Line::read(line) {
            Line::Step(name) => self.begin(name).await,
            Line::Cached => self.step.iter_mut().for_each(|step| step.cached = true),
            Line::Stdout(text) => self.log(STDOUT, text).await,
            Line::Stderr(text) => self.log(STDERR, text).await,
            Line::Hidden => {}
        }
    }

    /// Shows how many bytes of something the present step has handled. A `total` of 0 is unknown.
    /// This never waits, and so drops the update if the client does not read.
    pub fn amount(&self, name: &str, current: u64, total: u64) {
        let Some(step) = &self.step else { return };
        let status = VertexStatus {
            id: name.to_owned(),
            vertex: step.digest.clone(),
            current,
            total,
            timestamp: now(),
            started: step.started.clone(),
            completed: if current == total { now() } else { None },
        };
        let _ =
            self.updates.try_send(StatusResponse { statuses: vec![status], ..Default::default() });
    }

    /// Shows an action of the present step as finished.
    pub fn done(&self, action: &str) {
        self.amount(action, 0, 0);
    }

    /// Adds a warning, which the client shows at the end.
    pub async fn warn(&self, text: String) {
        let warning = VertexWarning { vertex: self.digest(), level: 1, text };
        self.send(StatusResponse { warnings: vec![warning], ..StatusResponse::default() }).await;
    }

    async fn log(&self, stream: i64, text: &str) {
        let log = VertexLog { vertex: self.digest(), timestamp: now(), stream, text: text.into() };
        self.send(StatusResponse { logs: vec![log], ..StatusResponse::default() }).await;
    }

    fn digest(&self) -> String {
        self.step.as_ref().map_or_else(String::new, |step| step.digest.clone())
    }

    async fn send(&self, update: StatusResponse) {
        // A build goes on if its client only stops following it.
        let _ = self.updates.send(update).await;
    }
}

fn now() -> Option<Timestamp> {
    Some(SystemTime::now().into())
}
