//! Accepts clients' connections, and passes each call to its handler.

use crate::{
    Backend, Error, PruneOptions, Sessions,
    backend::filtered_ids,
    grpc::{self, PING_INTERVAL, PING_TIMEOUT, in_time, read, respond, respond_with},
    job::{Job, Jobs},
    messages::{
        Capability, Data, DiskUsageRequest, DiskUsageResponse, Empty, InfoResponse, Name, Platform,
        Pong, UsageRecord, Version, WorkerRecord, Workers,
    },
    registry::Registry,
    request::HOST_GATEWAY,
    session::Session,
};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, Request, Response};
use hyper::{server::conn::http2, service::service_fn, upgrade::OnUpgrade};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use shoal_common::{Boxed, boxed, spawn};
use std::{
    convert::Infallible,
    io::{self, Cursor},
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy, join, split},
    sync::Semaphore,
};
use tonic::{Status, Streaming, body::Body};

/// Maximum connections to `/grpc`. buildx opens about three for a command.
const MAX_CONNECTIONS: usize = 256;
/// Maximum sessions, and maximum builds. Bake opens one of each for every target.
const MAX_SESSIONS: usize = 256;
/// Maximum calls in progress on a connection. A build has three.
const MAX_CALLS: u32 = 4 * MAX_SESSIONS as u32;
/// Length of the text with which HTTP/2 begins (RFC 9113, 3.4).
const PREFACE: usize = 24;
/// Bytes of a session that one message carries at most.
const PIECE: usize = 32 << 10;
/// The header that tells which build a call of the bridge belongs to.
const BUILD_ID: &str = "buildkit-controlapi-buildid";
/// The worker has no label for a snapshotter. So buildx itself declines attestations and several
/// platforms, and pushes through the ordinary API.
const GATEWAY_LABEL: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";
const BRIDGE_CAPABILITIES: [&str; 8] = [
    "solve.base",
    "return",
    "returnmap",
    "proto.refarray",
    "reference.output",
    "frontend.inputs",
    "gateway.solve.evaluate",
    "gateway.evaluate",
];
/// All but the first two only let a client send the graph of a remote context, and so get
/// [`Error::Graph`]. Otherwise it would fail with the advice to upgrade BuildKit.
const GRAPH_CAPABILITIES: [&str; 15] = [
    "exporter.multiple",
    "gc.freespacefilter",
    "constraints",
    "platform",
    "meta.description",
    "file.base",
    "source.http",
    "source.git",
    "source.git.checksum",
    "source.git.fullurl",
    "source.git.httpauth",
    "source.git.keepgitdir",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.subdir",
];

/// The connections, sessions and builds of all clients. Clones share them.
#[derive(Clone)]
pub struct Endpoint {
    connections: Arc<Semaphore>,
    sessions: Registry<Session>,
    jobs: Registry<Arc<Job>>,
}

/// The endpoint for one user, who reaches only their own sessions and builds.
#[derive(Clone)]
pub struct Client {
    connections: Arc<Semaphore>,
    pub(crate) sessions: Sessions,
    jobs: Jobs,
    backend: Arc<dyn Backend>,
}

impl Default for Endpoint {
    fn default() -> Self {
        Endpoint {
            connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            sessions: Registry::new("session", MAX_SESSIONS),
            jobs: Registry::new("build", MAX_SESSIONS),
        }
    }
}

impl Endpoint {
    /// `owner` names a user whom the caller has authenticated and allowed to build.
    pub fn client(&self, owner: &str, backend: Arc<dyn Backend>) -> Client {
        Client {
            connections: Arc::clone(&self.connections),
            sessions: Sessions::new(self.sessions.clone(), owner),
            jobs: Jobs::new(self.jobs.clone(), owner),
            backend,
        }
    }
}

impl Client {
    /// Starts a task that answers the calls on a connection to `/grpc`.
    ///
    /// # Errors
    /// If the node has too many such connections.
    pub fn serve_calls(self, upgrade: OnUpgrade) -> Result<(), Error> {
        let permit = Arc::clone(&self.connections).try_acquire_owned();
        let permit =
            permit.map_err(|_| Error::TooMany { kind: "connection", limit: MAX_CONNECTIONS })?;
        spawn(async move {
            let ended = self.answer_calls(upgrade).await;
            tracing::debug!(?ended, "a BuildKit client's connection ended");
            drop(permit);
        });
        Ok(())
    }

    async fn answer_calls(self, upgrade: OnUpgrade) -> io::Result<()> {
        let (mut reader, writer) = split(TokioIo::new(upgrade.await.map_err(io::Error::other)?));
        // Pings, which find a stalled client, begin only after the preface.
        let mut preface = [0; PREFACE];
        in_time(reader.read_exact(&mut preface)).await.map_err(io::Error::other)??;
        let connection = TokioIo::new(join(Cursor::new(preface).chain(reader), writer));
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            let call = self.clone().call(request.map(Body::new));
            async move { Ok::<_, Infallible>(call.await) }
        });
        let served = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .max_concurrent_streams(MAX_CALLS)
            .serve_connection(connection, service);
        served.await.map_err(io::Error::other)
    }

    /// Starts a task that offers a connection to `/session` to this user's builds.
    ///
    /// # Errors
    /// If the headers name no new session, or the node has too many.
    #[boxed]
    pub async fn serve_session(
        &self,
        headers: &HeaderMap,
        upgrade: OnUpgrade,
    ) -> Result<(), Error> {
        let (mut from_daemon, mut to_daemon) = split(self.sessions.open(headers).await?);
        spawn(async move {
            let Ok(connection) = upgrade.await else { return };
            let (mut from_client, mut to_client) = split(TokioIo::new(connection));
            let ended = tokio::select! {
                ended = copy(&mut from_client, &mut to_daemon) => ended,
                ended = copy(&mut from_daemon, &mut to_client) => ended,
            };
            tracing::debug!(?ended, "a BuildKit client's session ended");
        });
        Ok(())
    }

    /// Answers one call. Newer clients send it on the API's own socket.
    pub fn answer<B>(self, request: Request<B>) -> Boxed<'static, Response<Body>>
    where
        B: hyper::body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.call(request.map(Body::new))
    }

    fn call(self, request: Request<Body>) -> Boxed<'static, Response<Body>> {
        Box::pin(async move {
            let answered = self.dispatch(request).await;
            answered.unwrap_or_else(|error| Status::from(error).into_http())
        })
    }

    async fn dispatch(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let (head, body) = request.into_parts();
        let build = head.headers.get(BUILD_ID).and_then(|id| id.to_str().ok()).unwrap_or_default();
        let call = head.uri.path().trim_start_matches("/moby.buildkit.v1.");
        tracing::debug!(call, build, "a BuildKit client calls");
        Ok(match call {
            "Control/ListWorkers" => respond(Workers { workers: vec![self.worker()] }),
            "Control/Info" => respond(InfoResponse { version: self.worker().version }),
            "Control/Solve" => {
                let request = read(body).await?;
                respond(self.jobs.run(request, &*self.backend, &self.sessions).await?)
            }
            "Control/Status" => {
                respond_with(self.jobs.follow(&read::<Name>(body).await?.name).await?)
            }
            "Control/Session" => {
                tunnel(grpc::incoming(body), self.sessions.open(&head.headers).await?)
            }
            "Control/DiskUsage" => respond(self.disk_usage(read(body).await?).await?),
            "Control/Prune" => {
                let deleted = self.backend.prune(PruneOptions::read(&read(body).await?)?).await?;
                respond_with(stream::iter(Vec::from_iter(
                    deleted.into_iter().map(UsageRecord::from),
                )))
            }
            "frontend.LLBBridge/Ping" => respond(Pong {
                bridge_capabilities: capabilities(&BRIDGE_CAPABILITIES),
                graph_capabilities: capabilities(&GRAPH_CAPABILITIES),
            }),
            "frontend.LLBBridge/Solve" => respond(self.jobs.build(build, read(body).await?).await?),
            // A result is complete by the time the client gets it.
            "frontend.LLBBridge/Evaluate" => respond(Empty {}),
            "frontend.LLBBridge/Return" => {
                self.jobs.finish(build, read(body).await?).await?;
                respond(Empty {})
            }
            // Clients go on without build history and traces if they get this code.
            other => {
                let error = Error::Unsupported(format!("the call {other}"));
                Status::unimplemented(shoal_common::shortened(&error.to_string())).into_http()
            }
        })
    }

    fn worker(&self) -> WorkerRecord {
        let worker = self.backend.worker();
        WorkerRecord {
            id: worker.id,
            labels: [(GATEWAY_LABEL.to_owned(), HOST_GATEWAY.to_owned())].into(),
            platforms: vec![Platform { architecture: worker.architecture, os: "linux".to_owned() }],
            version: Some(Version { package: "shoal".to_owned(), version: worker.version }),
        }
    }

    async fn disk_usage(&self, request: DiskUsageRequest) -> Result<DiskUsageResponse, Error> {
        let ids = filtered_ids(&request.filter)?;
        let mut entries = self.backend.cache().await?;
        entries.retain(|entry| ids.is_empty() || ids.iter().any(|id| entry.id.starts_with(id)));
        if request.age_limit > 0 {
            let limit = SystemTime::now() - Duration::from_nanos(request.age_limit);
            entries.retain(|entry| entry.last_used < limit);
        }
        Ok(DiskUsageResponse { records: entries.into_iter().map(UsageRecord::from).collect() })
    }
}

fn capabilities(ids: &[&str]) -> Vec<Capability> {
    ids.iter().map(|id| Capability { id: (*id).to_owned(), enabled: true }).collect()
}

/// Carries a session inside a call. Bake does this for a context that several targets share.
fn tunnel(mut incoming: Streaming<Data>, session: DuplexStream) -> Response<Body> {
    let (from_daemon, mut to_daemon) = split(session);
    spawn(async move {
        while let Ok(Some(piece)) = incoming.message().await {
            if to_daemon.write_all(&piece.data).await.is_err() {
                break;
            }
        }
        // It fails if the session has ended first.
        let _ = to_daemon.shutdown().await;
    });
    respond_with(stream::unfold(from_daemon, |mut from_daemon| async move {
        let mut data = Vec::with_capacity(PIECE);
        let length = from_daemon.read_buf(&mut data).await.ok()?;
        (length > 0).then_some((Data { data }, from_daemon))
    }))
}
