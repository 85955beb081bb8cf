//! Joins the calls that make up one build.
//!
//! ```text
//! Control.Solve     ├─ has the image's names; runs the build; returns its id ─┤
//! Control.Status    ├─ streams the progress ─────────────────────────────────┤
//! LLBBridge.Solve      ├─ has the options; waits for the image ─┤
//! LLBBridge.Return                                                ├─┤
//! ```
//!
//! A client may also put the options into `Control.Solve`, and then makes no call of the bridge. buildx
//! begins with a job that builds nothing, to learn the daemon's capabilities.

use crate::{
    Backend, BuildRequest, Error, Progress, Sessions,
    messages::{
        BridgeRequest, BridgeResponse, BridgeResult, Definition, Reference, ReturnRequest,
        SolveRequest, SolveResponse, StatusResponse,
    },
    registry::Registry,
    request::exporters,
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;

/// Updates of the progress that wait for the client. Then the build waits.
const QUEUE: usize = 64;
/// Time for which a finished job waits for the call that follows its progress.
const LATE_FOLLOWER: Duration = Duration::from_secs(1);

/// What other calls reach of a `Control.Solve` in progress.
pub(crate) struct Job {
    commands: mpsc::Sender<Command>,
    /// `None` once a call follows the progress.
    statuses: Mutex<Option<mpsc::Receiver<StatusResponse>>>,
    is_followed: Notify,
}

enum Command {
    Build { request: BridgeRequest, reply: oneshot::Sender<Result<String, Error>> },
    Finish(ReturnRequest),
}

/// The jobs of one user.
#[derive(Clone)]
pub(crate) struct Jobs {
    registry: Registry<Arc<Job>>,
    owner: String,
}

/// The state of a `Control.Solve`.
struct Runner<'a> {
    solve: &'a SolveRequest,
    backend: &'a dyn Backend,
    sessions: &'a Sessions,
    progress: Progress,
}

impl Jobs {
    pub(crate) fn new(registry: Registry<Arc<Job>>, owner: &str) -> Jobs {
        Jobs { registry, owner: owner.to_owned() }
    }

    /// `Control.Solve`.
    pub(crate) async fn run(
        &self,
        solve: SolveRequest,
        backend: &dyn Backend,
        sessions: &Sessions,
    ) -> Result<SolveResponse, Error> {
        let (commands, queue) = mpsc::channel(1);
        let (updates, statuses) = mpsc::channel(QUEUE);
        let statuses = Mutex::new(Some(statuses));
        let job = Arc::new(Job { commands, statuses, is_followed: Notify::new() });
        let _registration = self.registry.insert(&self.owner, &solve.id, Arc::clone(&job))?;
        let progress = Progress::new(&solve.id, updates);
        let image = Runner { solve: &solve, backend, sessions, progress }.run(queue).await;
        let _ = timeout(LATE_FOLLOWER, job.is_followed.notified()).await;
        let mut response = SolveResponse::default();
        if let (Some(id), Some(exporter)) = (image?, exporters(&solve).first()) {
            response.results.insert("containerimage.digest".to_owned(), id.clone());
            response.results.insert("containerimage.config.digest".to_owned(), id);
            let names = exporter.options.get("name");
            response.results.extend(names.map(|names| ("image.name".to_owned(), names.clone())));
        }
        Ok(response)
    }

    /// `Control.Status`.
    pub(crate) async fn follow(&self, id: &str) -> Result<ReceiverStream<StatusResponse>, Error> {
        let job = self.registry.get(&self.owner, id).await?;
        let statuses = job.statuses.lock().take();
        job.is_followed.notify_one();
        let taken = || Error::Invalid(format!("another call follows the build {id:?}"));
        statuses.map(ReceiverStream::new).ok_or_else(taken)
    }

    /// `LLBBridge.Solve`.
    pub(crate) async fn build(
        &self,
        id: &str,
        request: BridgeRequest,
    ) -> Result<BridgeResponse, Error> {
        let (reply, built) = oneshot::channel();
        self.send(id, Command::Build { request, reply }).await?;
        let image = built.await.map_err(|_| cancelled())??;
        let definition = Some(Definition::of_image(&image));
        let reference = Some(Reference { id: image, definition });
        Ok(BridgeResponse { result: Some(BridgeResult { reference }) })
    }

    /// `LLBBridge.Return`.
    pub(crate) async fn finish(&self, id: &str, request: ReturnRequest) -> Result<(), Error> {
        self.send(id, Command::Finish(request)).await
    }

    async fn send(&self, id: &str, command: Command) -> Result<(), Error> {
        let job = self.registry.get(&self.owner, id).await?;
        job.commands.send(command).await.map_err(|_| cancelled())
    }
}

impl Runner<'_> {
    /// Returns the id of the image, if one was built.
    async fn run(mut self, mut queue: mpsc::Receiver<Command>) -> Result<Option<String>, Error> {
        let SolveRequest { definition, frontend, options, inputs, .. } = self.solve;
        if definition.is_some() || !frontend.is_empty() {
            let request = BridgeRequest {
                definition: definition.clone(),
                frontend: frontend.clone(),
                options: options.clone(),
                inputs: inputs.clone(),
            };
            return self.build(request).await.map(Some);
        }
        let mut image = None;
        loop {
            match queue.recv().await.ok_or_else(cancelled)? {
                Command::Build { request, mut reply } => {
                    let built = tokio::select! {
                        built = self.build(request) => built,
                        () = reply.closed() => return Err(cancelled()),
                    };
                    image = built.as_ref().ok().cloned();
                    // A client that has left cancels this call, too.
                    let _ = reply.send(built);
                }
                Command::Finish(ReturnRequest { error: None }) => return Ok(image),
                Command::Finish(ReturnRequest { error: Some(error) }) => {
                    return Err(Error::Failed(error.message));
                }
            }
        }
    }

    async fn build(&mut self, request: BridgeRequest) -> Result<String, Error> {
        let request = BuildRequest::read(self.solve, request)?;
        let checker = &self.solve.source_policy_session;
        if !checker.is_empty() && !self.sessions.get(checker).await?.allows_all_sources().await {
            return Err(Error::Unsupported("source policies".to_owned()));
        }
        let built = self.backend.build(request, self.sessions.clone(), &mut self.progress).await;
        self.progress.end(built.as_ref().err()).await;
        built
    }
}

fn cancelled() -> Error {
    Error::Failed("the build was cancelled".to_owned())
}
