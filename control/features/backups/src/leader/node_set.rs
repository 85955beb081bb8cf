//! The copies that a node holds while a set is saved or restored.
use super::work::{Failure, Runner};
use serde::de::DeserializeOwned;
use serde_json::json;
use shoal_common::{programs::Running, spawn};
use shoal_model::backups::{Captured, Installed, Place};
use std::{ffi::OsString, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink},
    time::timeout,
};

/// Time for a node to copy all data of a task on its own disks.
const COPY_TIME: Duration = Duration::from_secs(3 * 3_600);
/// A longer response of a node is an error, bytes.
const MAX_RESPONSE: u64 = 64 << 10;

/// Time for the node to delete a set. If this request fails, the set expires automatically.
const CLOSE_TIME: Duration = Duration::from_secs(10);

/// Dropping this makes the node delete its copies: at once, unless they are resumable.
pub(super) struct NodeSet<'a> {
    runner: &'a Runner,
    node: &'a str,
    path: String,
    /// The commands whose responses have not ended.
    requests: Vec<Running>,
}

impl<'a> NodeSet<'a> {
    pub(super) fn new(runner: &'a Runner, node: &'a str) -> NodeSet<'a> {
        let path = format!("/shoal/volumes/{}/set", shoal_identity::id::new());
        NodeSet { runner, node, path, requests: Vec::new() }
    }

    /// Begins the set with copies of these places, as of one moment. The node numbers them above
    /// `sequence`.
    pub(super) async fn open(
        &mut self,
        places: &[Place],
        sequence: i64,
    ) -> Result<Vec<Captured>, Failure> {
        let reports: Vec<Captured> =
            self.post(&format!("?sequence={sequence}&resumable=1"), places).await?;
        tracing::debug!(node = self.node, "the node has made its copies");
        Ok(reports)
    }

    /// Begins a set for a restore. It is not resumable, so that no backup replaces it.
    pub(super) async fn open_empty(&mut self) -> Result<(), Failure> {
        self.post::<Captured>("?sequence=0", &[]).await.map(drop)
    }

    /// The command that downloads the archive of a part, and continues after an outage.
    pub(super) fn download(&self, part: usize) -> Result<Vec<OsString>, String> {
        self.archive("download", part)
    }

    /// Makes the node delete its copies now.
    pub(super) async fn close(self) {
        let request = async {
            let line = self.runner.relay(self.node, "delete", &self.path)?;
            Runner::finish(Runner::start(&line)?).await
        };
        let closed = timeout(CLOSE_TIME, request).await;
        if let Err(failure) = closed.unwrap_or_else(|elapsed| Err(elapsed.to_string().into())) {
            tracing::debug!(node = self.node, %failure, "the node will delete its copies later");
        }
    }

    /// Moves the uploaded parts to these places.
    pub(super) async fn install(&mut self, places: &[Place]) -> Result<Vec<Installed>, Failure> {
        self.post("/install", places).await
    }

    /// The command that downloads (`get`) or uploads (`put`) the archive of a part.
    pub(super) fn archive(&self, method: &str, part: usize) -> Result<Vec<OsString>, String> {
        self.runner.relay(self.node, method, &format!("{}/archive?part={part}", self.path))
    }

    async fn post<T: DeserializeOwned>(
        &mut self,
        action: &str,
        places: &[Place],
    ) -> Result<Vec<T>, Failure> {
        let line = self.runner.relay(self.node, "post", &format!("{}{action}", self.path))?;
        let mut running = Runner::start(&line)?;
        let mut input = running.stdin.take().expect("it is piped");
        input.write_all(json!(places).to_string().as_bytes()).await?;
        drop(input);
        let mut output = BufReader::new(running.stdout.take().expect("it is piped"));
        let mut first = String::new();
        let read = timeout(COPY_TIME, (&mut output).take(MAX_RESPONSE).read_line(&mut first)).await;
        if read.map_err(|_| "the node has not finished its copy in time".to_owned())?? == 0 {
            Runner::finish(running).await?;
        } else {
            // The rest is heartbeats, which end with the command.
            spawn(async move { drop(copy(&mut output, &mut sink()).await) });
            self.requests.push(running);
        }
        match serde_json::from_str::<Vec<T>>(&first) {
            Ok(results) if results.len() == places.len() => Ok(results),
            _ => Err("the node has sent an invalid response".to_owned().into()),
        }
    }
}
